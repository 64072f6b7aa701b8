//! The reads, writes and warnings of a pipeline for hidden columns and erased keys.

mod erasures;
mod hiding;
