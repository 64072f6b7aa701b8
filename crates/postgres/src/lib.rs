//! A PostgreSQL source.
