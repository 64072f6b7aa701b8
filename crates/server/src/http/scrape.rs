//! One Prometheus scrape: the counters, and gauges computed from the current state.

mod diagnosis;
mod jobs;
mod key_ranges;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use tidegate_apply::TableRanges;
use tidegate_apply::compaction::{CompactionBounds, CompactionScope, plan};
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_change::{Error, LastingWarning, Result};
use tidegate_cluster::metadata::{State, TableState, TableStatus};
use tidegate_engine::TableDescription;
use tidegate_engine::memory::MemoryUsage;
use tidegate_engine::monitoring::metrics;
use tidegate_engine::runtime::within;

use crate::extension::{PipelineMonitor, PipelineView};
use crate::health::{Health, Readiness};
use crate::services::ClusterApi;
use crate::serving::Serving;

/// A scrape must succeed without a quorum and without the lake, so it waits only this long for either.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_TABLES: usize = 8;

type GaugeFamily = Family<Vec<(&'static str, String)>, Gauge<f64, AtomicU64>>;

/// The metrics in the OpenMetrics text format. A worker has no `serving`.
pub(crate) async fn scrape(
    health: &Health,
    serving: Option<&Serving>,
    pipelines: Option<&dyn PipelineMonitor>,
) -> Result<String> {
    let readiness = health.readiness().await;
    let mut scrape = Scrape {
        registry: Registry::with_prefix("tidegate"),
        families: BTreeMap::new(),
    };
    metrics().register(&mut scrape.registry);
    scrape.process(readiness);
    scrape.diagnosis(&health.diagnosis());
    if let Some(serving) = serving {
        let member = serving.embedded.member();
        scrape.node(serving, readiness);
        scrape.memory(&serving.embedded.memory().usage());
        scrape.tables(&member.state());
        scrape.own_jobs(serving);
        if member.status().leads() && readiness.has_quorum {
            scrape.all_jobs(&member.state(), serving.embedded.options.clock.now_ms());
            scrape.cluster(serving, pipelines).await;
        }
    }
    let state = serving.map(|serving| serving.embedded.member().state());
    let locations = state.as_ref().map(|state| {
        state
            .tables
            .values()
            .map(|table| table.location.as_str())
            .collect()
    });
    metrics().retain_table_costs(locations.as_ref(), SystemClock.now_ms());
    let mut text = String::new();
    encode(&mut text, &scrape.registry)
        .map_err(|e| Error::internal("failed to encode metrics").with_source(e))?;
    Ok(text)
}

struct Scrape {
    registry: Registry,
    families: BTreeMap<&'static str, GaugeFamily>,
}

impl Scrape {
    fn single(&mut self, name: &str, help: &str, value: impl Into<f64>) {
        self.registry
            .register(name, help, ConstGauge::new(value.into()));
    }

    fn gauge(
        &mut self,
        name: &'static str,
        help: &str,
        labels: &[(&'static str, &str)],
        value: impl Into<f64>,
    ) {
        let family = self.families.entry(name).or_insert_with(|| {
            let family = GaugeFamily::default();
            self.registry.register(name, help, family.clone());
            family
        });
        let labels = labels
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        family.get_or_create(&labels).set(value.into());
    }

    /// One series for each code.
    fn warnings(
        &mut self,
        name: &'static str,
        help: &str,
        owner: (&'static str, &str),
        warnings: &[LastingWarning],
    ) {
        let mut counts = BTreeMap::<&str, f64>::new();
        for LastingWarning { warning, .. } in warnings {
            *counts.entry(&warning.code).or_default() += warning.count.max(1) as f64;
        }
        for (code, count) in counts {
            self.gauge(name, help, &[owner, ("code", code)], count);
        }
    }

    fn process(&mut self, readiness: Readiness) {
        self.gauge(
            "build_info",
            "1 for the node's version",
            &[("version", env!("CARGO_PKG_VERSION"))],
            1,
        );
        self.single("ready", "Whether /readyz succeeds", readiness.is_ready());
        self.single(
            "lake_reachable",
            "Whether the last lake check succeeded",
            readiness.reaches_lake,
        );
        if let Some(bytes) = resident_bytes() {
            self.single("memory_resident_bytes", "Resident memory", bytes);
        }
        if let Some(seconds) = cpu_seconds() {
            self.registry.register(
                "process_cpu_seconds",
                "User and system CPU time",
                ConstCounter::new(seconds),
            );
        }
    }

    fn node(&mut self, serving: &Serving, readiness: Readiness) {
        let status = serving.embedded.member().status();
        self.single(
            "raft_has_quorum",
            "Whether a majority confirms the leader",
            readiness.has_quorum,
        );
        self.single(
            "raft_is_leader",
            "Whether this node is the leader",
            status.leads(),
        );
        self.single("raft_term", "Current Raft term", status.term as f64);
        self.single(
            "raft_applied_index",
            "Last applied log index",
            status.applied_index as f64,
        );
        let budget = serving.embedded.options.memory_bytes;
        self.single(
            "memory_batch_budget_bytes",
            "Memory budget of a batch",
            budget as f64,
        );
        let active = serving
            .records()
            .all()
            .iter()
            .filter(|batch| !batch.status().is_final())
            .count();
        self.single(
            "batches_active",
            "Submitted batches that are queued or running",
            active as f64,
        );
    }

    fn memory(&mut self, usage: &MemoryUsage) {
        self.single(
            "memory_limit_bytes",
            "Memory limit of the node",
            usage.limit_bytes as f64,
        );
        for part in &usage.parts {
            let labels = &[("part", part.name)];
            let help = "Share of the memory limit";
            self.gauge(
                "memory_budget_bytes",
                help,
                labels,
                part.budget_bytes as f64,
            );
            if let Some(bytes) = part.reserved_bytes {
                let help = "Reserved part of the share";
                self.gauge("memory_reserved_bytes", help, labels, bytes as f64);
            }
        }
        for (name, help, count) in [
            ("batches_running", "Running batches", usage.batches_running),
            (
                "batches_running_peak",
                "Most batches that have run at once",
                usage.batches_running_peak,
            ),
            (
                "batches_waiting",
                "Batches that wait for their turn or for memory",
                usage.batches_waiting,
            ),
        ] {
            self.single(name, help, count as f64);
        }
    }

    fn tables(&mut self, state: &State) {
        for table in state.tables.values() {
            let Some(version) = table.head else { continue };
            metrics().declare_table(&table.name);
            let labels = &[("table", table.name.as_str())];
            let location = ("location", table.location.as_str());
            self.gauge(
                "table_info",
                "1 for a table's location",
                &[labels[0], location],
                1,
            );
            self.gauge("table_version", "Latest version", labels, version.0 as f64);
            let quarantined = matches!(table.status, TableStatus::Quarantined { .. });
            self.gauge(
                "table_quarantined",
                "Whether the table rejects writes",
                labels,
                quarantined,
            );
            if let Some(seconds) = last_batch_seconds(table) {
                self.gauge(
                    "table_last_batch_timestamp_seconds",
                    "Commit time of the last batch",
                    labels,
                    seconds,
                );
            }
        }
    }

    /// What only the leader reports.
    async fn cluster(&mut self, serving: &Serving, pipelines: Option<&dyn PipelineMonitor>) {
        for node in ClusterApi::new(serving.clone()).status().nodes {
            let id = node.node_id.to_string();
            let labels = &[("node", id.as_str()), ("address", node.endpoint.as_str())];
            let is_up = matches!(node.state.as_str(), "live" | "draining");
            self.gauge(
                "node_up",
                "Whether the leader hears from the node",
                labels,
                is_up,
            );
            if node.roles.iter().any(|role| role == "worker") {
                let help = "Whether tasks fail on the worker that succeed on others";
                self.gauge("worker_failing", help, labels, !node.fault.is_empty());
            }
        }
        let mut is_complete =
            within(COLLECT_TIMEOUT, self.table_sizes(serving)).await == Some(true);
        is_complete &= within(COLLECT_TIMEOUT, self.publication_lags(serving)).await == Some(true);
        is_complete &= within(COLLECT_TIMEOUT, self.views(serving)).await == Some(true);
        if let Some(monitor) = pipelines {
            match within(COLLECT_TIMEOUT, monitor.pipelines()).await {
                Some(Ok(views)) => {
                    let state = serving.embedded.member().state();
                    let tables = state.tables.values();
                    let last_batches = tables
                        .filter_map(|table| Some((table.name.as_str(), last_batch_seconds(table)?)))
                        .collect();
                    for view in &views {
                        self.pipeline(view, &last_batches);
                        self.pipeline_lag(view);
                    }
                }
                Some(Err(_)) | None => is_complete = false,
            }
        }
        self.single(
            "scrape_complete",
            "Whether all tables and pipelines were read",
            is_complete,
        );
    }

    /// Returns whether all tables were read.
    async fn table_sizes(&mut self, serving: &Serving) -> bool {
        let reader = serving.embedded.reader();
        let reads: Vec<_> = reader
            .names_after(None)
            .map(|name| size_and_backlog(serving, name))
            .collect();
        let mut reads = futures::stream::iter(reads).buffer_unordered(CONCURRENT_TABLES);
        let mut is_complete = true;
        while let Some(read) = reads.next().await {
            let Ok((table, ranges, backlog)) = read else {
                is_complete = false;
                continue;
            };
            let labels = &[("table", table.name.as_str())];
            let help = "Occurrences of unacknowledged warnings";
            self.warnings("table_warnings", help, labels[0], &table.warnings);
            self.key_ranges(serving, &table.name, &ranges);
            self.gauge("table_rows", "Live rows", labels, table.rows as f64);
            self.gauge(
                "table_bytes",
                "Size of the data files",
                labels,
                table.bytes as f64,
            );
            self.gauge("table_files", "Data files", labels, table.files as f64);
            self.gauge(
                "compaction_backlog_files",
                "Files due for compaction",
                labels,
                backlog as f64,
            );
        }
        is_complete
    }

    /// Returns whether all tables were read.
    async fn publication_lags(&mut self, serving: &Serving) -> bool {
        let reader = serving.embedded.reader();
        let reads: Vec<_> = reader
            .names_after(None)
            .map(|name| {
                serving
                    .embedded
                    .publications
                    .publication_lags(name)
                    .map(move |lag| (name, lag))
            })
            .collect();
        let mut reads = futures::stream::iter(reads).buffer_unordered(CONCURRENT_TABLES);
        let mut is_complete = true;
        while let Some((name, lag)) = reads.next().await {
            is_complete &= lag.is_ok();
            let gauges = [
                (
                    "iceberg_lag_seconds",
                    "Age of the oldest version that Iceberg readers cannot see",
                ),
                (
                    "catalog_lag_seconds",
                    "Age of the oldest version that a catalog entry does not describe",
                ),
            ];
            for ((gauge, help), seconds) in gauges.into_iter().zip(lag.unwrap_or_default()) {
                if let Some(seconds) = seconds {
                    self.gauge(gauge, help, &[("table", name)], seconds);
                }
            }
        }
        is_complete
    }

    fn pipeline(&mut self, view: &PipelineView, last_batches: &BTreeMap<&str, f64>) {
        let name = ("pipeline", view.name.as_str());
        self.gauge(
            "pipeline_state",
            "1 for a pipeline's current state",
            &[name, ("state", &view.state)],
            1,
        );
        let help = "Occurrences of unacknowledged warnings that belong to no table";
        self.warnings("pipeline_warnings", help, name, &view.warnings);
        let errors = view
            .tables
            .iter()
            .flat_map(|table| &table.error)
            .chain(&view.error)
            .count();
        self.gauge(
            "pipeline_errors",
            "Current errors of the pipeline and its tables",
            &[name],
            errors as f64,
        );
        let mut counts = BTreeMap::<&str, u32>::new();
        for source in &view.source_tables {
            *counts.entry(&source.state).or_default() += 1;
        }
        for (state, count) in counts {
            let help = "Source tables of a mirror that are in this state";
            self.gauge(
                "pipeline_source_tables",
                help,
                &[name, ("state", state)],
                count,
            );
        }
        if let Some(owner) = view.owner {
            let labels = &[name, ("node", &owner.to_string())];
            self.gauge(
                "pipeline_owner",
                "1 for the node that runs a pipeline",
                labels,
                1,
            );
        }
        let times = view
            .tables
            .iter()
            .filter_map(|table| last_batches.get(table.table.as_str()));
        self.gauge(
            "pipeline_last_batch_timestamp_seconds",
            "Commit time of the last batch in any of its tables, or 0",
            &[name],
            times.copied().fold(0.0, f64::max),
        );
    }

    fn pipeline_lag(&mut self, view: &PipelineView) {
        if let Some(seconds) = view.paced_interval_seconds {
            let help = "Interval that the cost of the latest commits gave a paced pipeline";
            self.gauge(
                "pipeline_paced_interval_seconds",
                help,
                &[("pipeline", &view.name)],
                seconds,
            );
        }
        let slot = [
            (
                "pipeline_retained_wal_bytes",
                "WAL that its replication slot keeps in the source database",
                view.last_retained_wal_bytes,
            ),
            (
                "pipeline_safe_wal_bytes",
                "WAL that the database may write before it invalidates the slot",
                view.last_safe_wal_bytes,
            ),
        ];
        for (name, help, bytes) in slot {
            if let Some(bytes) = bytes {
                self.gauge(name, help, &[("pipeline", &view.name)], bytes as f64);
            }
        }
        for table in &view.tables {
            let labels = &[("pipeline", view.name.as_str()), ("table", &table.table)];
            let help = "Offsets, files or versions not yet committed";
            self.gauge("pipeline_pending", help, labels, table.pending as f64);
            if let Some(events) = table.lag_events {
                self.gauge(
                    "pipeline_lag_events",
                    "Events not yet committed",
                    labels,
                    events as f64,
                );
            }
            if let Some(seconds) = table.lag_seconds {
                self.gauge(
                    "pipeline_lag_seconds",
                    "Time behind the source",
                    labels,
                    seconds,
                );
            }
            if let Some(time_ms) = table.verified_ms {
                let help = "When the latest scheduled comparison with the database finished";
                self.gauge(
                    "pipeline_verify_timestamp_seconds",
                    help,
                    labels,
                    time_ms as f64 / 1_000.0,
                );
                let help = "1 if the latest scheduled comparison with the database failed";
                self.gauge(
                    "pipeline_verify_failed",
                    help,
                    labels,
                    u8::from(table.verify_failed),
                );
            }
            if let Some(bytes) = table.verify_bytes_per_day {
                let help = "Bytes that verification read from the database in the last 24 hours";
                self.gauge("pipeline_verify_daily_bytes", help, labels, bytes as f64);
            }
            if let Some(time_ms) = table.equal_ms {
                let help = "When a comparison last found the table equal to its source";
                self.gauge(
                    "pipeline_equal_timestamp_seconds",
                    help,
                    labels,
                    time_ms as f64 / 1_000.0,
                );
            }
            if let Some(keys) = table.differences {
                let help =
                    "Keys that differed from the database in the latest scheduled comparison";
                self.gauge("pipeline_verify_differences", help, labels, keys as f64);
            }
        }
    }
}

fn last_batch_seconds(table: &TableState) -> Option<f64> {
    let time_ms = table.marks.iter().map(|mark| mark.time_ms).max()?;
    Some(time_ms as f64 / 1_000.0)
}

async fn size_and_backlog(
    serving: &Serving,
    name: &str,
) -> Result<(TableDescription, TableRanges, usize)> {
    let snapshot = serving.embedded.cluster().known_snapshot(name).await?;
    let bounds = CompactionBounds::of_memory(serving.embedded.memory().plan().compaction);
    // One job is bounded, so plan jobs until none is due.
    let mut due = BTreeSet::new();
    loop {
        let (job, before) = (
            plan(&snapshot, CompactionScope::Due, bounds, &due)?,
            due.len(),
        );
        due.extend(job.inputs().map(str::to_owned));
        if due.len() == before {
            return Ok((
                TableDescription::of(name, String::new(), &snapshot, 0)?,
                TableRanges::from_snapshot(&snapshot),
                due.len(),
            ));
        }
        tokio::task::yield_now().await;
    }
}

/// Known only on Linux.
fn cpu_seconds() -> Option<f64> {
    /// The unit of times in `/proc`, whatever the kernel's timer frequency.
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The program's name is in parentheses, and may contain spaces.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let user: f64 = fields.nth(11)?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

/// Known only on Linux.
fn resident_bytes() -> Option<f64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.split_whitespace().next()?.parse::<f64>().ok()? * 1_024.0)
}
