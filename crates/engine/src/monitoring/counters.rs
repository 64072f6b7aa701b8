//! The metrics that accumulate over the life of the process.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tidegate_change::{Counters, ExpectationReport};

use super::table_costs::TableCosts;

type Labels<const N: usize> = [(&'static str, String); N];
type FixedLabel = [(&'static str, &'static str); 1];

/// The metrics of this process. Like the log they are global, and no decision reads them.
pub fn metrics() -> &'static Metrics {
    static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);
    &METRICS
}

#[derive(Debug)]
pub struct Metrics {
    batches: Family<Labels<2>, Counter>,
    events: Family<Labels<2>, Counter>,
    expectation_rows: Family<Labels<3>, Counter>,
    events_read: Family<Labels<1>, Counter>,
    written_bytes: Family<Labels<1>, Counter>,
    phases: Family<FixedLabel, Histogram>,
    rpcs: Family<Labels<2>, Counter>,
    store_requests: Family<FixedLabel, Counter>,
    store_errors: Counter,
    table_requests: TableCosts,
    table_bytes: TableCosts,
    cache_hits: Family<FixedLabel, Counter>,
    cache_misses: Family<FixedLabel, Counter>,
    cache_downloaded_bytes: Family<FixedLabel, Counter>,
    job_retries: Family<FixedLabel, Counter>,
    reload_failed: Family<FixedLabel, Gauge>,
}

impl Metrics {
    fn new() -> Self {
        Self {
            batches: Family::default(),
            events: Family::default(),
            expectation_rows: Family::default(),
            events_read: Family::default(),
            written_bytes: Family::default(),
            phases: Family::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.002, 2.0, 20))
            }),
            rpcs: Family::default(),
            store_requests: Family::default(),
            store_errors: Counter::default(),
            table_requests: TableCosts::by("operation"),
            table_bytes: TableCosts::by("kind"),
            cache_hits: Family::default(),
            cache_misses: Family::default(),
            cache_downloaded_bytes: Family::default(),
            job_retries: Family::default(),
            reload_failed: Family::default(),
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        registry.register("batches", "Batches by outcome", self.batches.clone());
        registry.register("events", "Events by outcome", self.events.clone());
        registry.register(
            "expectation_rows",
            "Rows that passed or failed an expectation",
            self.expectation_rows.clone(),
        );
        registry.register(
            "events_read",
            "Events in committed batches",
            self.events_read.clone(),
        );
        registry.register(
            "written_bytes",
            "Bytes written by batches",
            self.written_bytes.clone(),
        );
        registry.register(
            "batch_phase_seconds",
            "Duration of batch phases",
            self.phases.clone(),
        );
        registry.register("rpc_requests", "Client calls by status", self.rpcs.clone());
        registry.register(
            "store_requests",
            "Store requests",
            self.store_requests.clone(),
        );
        registry.register(
            "store_errors",
            "Store requests that failed after retries",
            self.store_errors.clone(),
        );
        registry.register(
            "table_store_requests",
            "Store requests for a table's files, including maintenance",
            self.table_requests.family.clone(),
        );
        registry.register(
            "table_written_bytes",
            "Bytes sent to the store for a table, including maintenance",
            self.table_bytes.family.clone(),
        );
        registry.register(
            "cache_hits",
            "Reads that found their object in the disk cache",
            self.cache_hits.clone(),
        );
        registry.register(
            "cache_misses",
            "Reads that did not find their object in the disk cache",
            self.cache_misses.clone(),
        );
        registry.register(
            "cache_downloaded_bytes",
            "Bytes downloaded to fill the disk cache",
            self.cache_downloaded_bytes.clone(),
        );
        registry.register(
            "job_retries",
            "Jobs that started again after an error",
            self.job_retries.clone(),
        );
        registry.register(
            "reload_failed",
            "Whether the last reload failed",
            self.reload_failed.clone(),
        );
    }

    /// Starts a table's series at zero, without which `increase()` would miss their first step.
    pub fn declare_table(&self, table: &str) {
        self.count_events(table, &Counters::default());
        for outcome in ["committed", "failed", "cancelled"] {
            drop(self.batches.get_or_create(&by_outcome(table, outcome)));
        }
    }

    pub(super) fn count_batch(&self, table: &str, outcome: &str) {
        self.batches
            .get_or_create(&by_outcome(table, outcome))
            .inc();
    }

    pub(super) fn count_events(&self, table: &str, counters: &Counters) {
        let labels = [("table", table.to_owned())];
        self.events_read
            .get_or_create(&labels)
            .inc_by(counters.events);
        self.written_bytes
            .get_or_create(&labels)
            .inc_by(counters.bytes_written);
        for (outcome, count) in [
            ("inserted", counters.inserted),
            ("updated", counters.updated),
            ("deleted", counters.deleted),
            ("unchanged", counters.unchanged),
            ("late", counters.late),
            ("duplicate", counters.duplicates),
            ("ignored", counters.ignored),
            ("quarantined", counters.quarantined),
        ] {
            self.events
                .get_or_create(&by_outcome(table, outcome))
                .inc_by(count);
        }
    }

    pub(super) fn count_expectations(&self, table: &str, report: &ExpectationReport) {
        for (rule, counts) in report {
            for (outcome, count) in [("passed", counts.passed), ("failed", counts.failed)] {
                let labels = [("table", table), ("rule", rule), ("outcome", outcome)];
                self.expectation_rows
                    .get_or_create(&labels.map(|(name, value)| (name, value.to_owned())))
                    .inc_by(count);
            }
        }
    }

    pub(super) fn observe_phase(&self, phase: &'static str, duration: Duration) {
        self.phases
            .get_or_create(&[("phase", phase)])
            .observe(duration.as_secs_f64());
    }

    pub fn count_job_retry(&self, code: &'static str) {
        self.job_retries.get_or_create(&[("code", code)]).inc();
    }

    pub fn count_rpc(&self, method: &str, code: &str) {
        self.rpcs
            .get_or_create(&[("method", method.to_owned()), ("code", code.to_owned())])
            .inc();
    }

    pub(crate) fn count_store_request(&self, operation: &'static str) {
        self.store_requests
            .get_or_create(&[("operation", operation)])
            .inc();
    }

    pub(crate) fn count_table_request(&self, location: &str, operation: &str) {
        self.table_requests.add(location, operation, 1);
    }

    pub(crate) fn count_table_bytes(&self, location: &str, kind: &str, bytes: usize) {
        self.table_bytes.add(location, kind, bytes as u64);
    }

    /// Removes the cost series of dropped tables, given the locations of all others. A worker does not know those.
    pub fn retain_table_costs(&self, locations: Option<&BTreeSet<&str>>, now_ms: i64) {
        self.table_requests.retain(locations, now_ms);
        self.table_bytes.retain(locations, now_ms);
    }

    pub(crate) fn count_cache_hit(&self, kind: &'static str) {
        self.cache_hits.get_or_create(&[("kind", kind)]).inc();
    }

    pub(crate) fn count_cache_miss(&self, kind: &'static str) {
        self.cache_misses.get_or_create(&[("kind", kind)]).inc();
    }

    pub(crate) fn count_cache_download(&self, kind: &'static str, bytes: usize) {
        self.cache_downloaded_bytes
            .get_or_create(&[("kind", kind)])
            .inc_by(bytes as u64);
    }

    pub(crate) fn count_store_error(&self) {
        self.store_errors.inc();
    }

    pub fn set_reload_failed(&self, setting: &'static str, has_failed: bool) {
        self.reload_failed
            .get_or_create(&[("setting", setting)])
            .set(i64::from(has_failed));
    }
}

fn by_outcome(table: &str, outcome: &str) -> Labels<2> {
    [("table", table.to_owned()), ("outcome", outcome.to_owned())]
}
