//! Reads tables and their changes from MySQL.
