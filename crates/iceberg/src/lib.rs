//! Iceberg v2 metadata for a Delta table.
