//! Random histories and chosen faults, against models.

mod commits_survive;
mod every_point;
mod histories_are_dense;
mod mutants_are_found;
mod oracle_agrees_with_the_cases;
mod product_agrees_with_the_model;
mod scheduler;
mod toxic_store;
mod vacuum_keeps_what_is_read;
