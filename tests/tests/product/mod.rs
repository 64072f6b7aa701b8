//! The whole product, in this process or by its command line, and the shape of its sources.

mod append;
mod captures;
mod cases;
mod client_example;
mod dependencies;
mod endpoint;
mod floors;
mod foreign;
mod foreign_model;
mod foreign_races;
mod history_captures;
mod interop;
mod invalid_sources;
mod memory;
mod object_stores;
mod readme;
mod splitting;
mod structure;
mod upkeep;
mod worker_faults;
mod workers;
