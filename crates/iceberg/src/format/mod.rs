//! The files of an Iceberg table, without I/O. Source: Iceberg table spec, versions 2 and 3, and Puffin spec.

pub(crate) mod avro;
pub(crate) mod bounds;
pub(crate) mod manifest;
pub(crate) mod metadata;
pub(crate) mod positions;
pub(crate) mod puffin;
pub(crate) mod schema;
