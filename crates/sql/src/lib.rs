//! SQL statements over Tidegate tables.
