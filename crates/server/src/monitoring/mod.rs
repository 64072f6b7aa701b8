//! Observability: readiness, Prometheus metrics, and the log lines for commits and failures.

mod batches;
mod counters;
mod health;
pub(crate) mod probes;
mod scrape;

pub(crate) use batches::{BatchTimer, CommitLog};
pub(crate) use counters::metrics;
pub(crate) use health::{Health, Readiness};
pub(crate) use scrape::scrape;
