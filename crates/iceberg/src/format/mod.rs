//! The files of an Iceberg table, without I/O. Source: Iceberg table spec, version 2.

pub(crate) mod avro;
pub(crate) mod bounds;
pub(crate) mod manifest;
pub(crate) mod metadata;
pub(crate) mod positions;
pub(crate) mod schema;
