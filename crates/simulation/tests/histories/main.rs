//! Random histories and chosen faults, against models: in one binary, since linking takes longer than most of these
//! tests.

mod commits_survive;
mod every_point;
mod histories_are_dense;
mod oracle_agrees_with_the_cases;
mod product_agrees_with_the_model;
mod scheduler;
mod toxic_store;
mod vacuum_keeps_what_is_read;
