//! Iceberg publication concurrently with batches, compaction, restore and vacuum, checked by a reader that shares no
//! code with the writer.

mod interruptions;
mod reader;
mod scenarios;
mod table;
