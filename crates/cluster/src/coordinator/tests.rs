//! The coordinator against stores that lie and processes that end.

mod adoption;
mod back_pressure;
mod batch_ids;
mod checkpoints;
mod crashes;
mod drops;
mod emptying;
mod lost_answers;
mod lost_files;
mod overlapping_jobs;
mod passing;
mod progress;
mod races;
mod several_tables;
mod support;
mod take_over;
mod turns;
