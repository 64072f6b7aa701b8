//! Erases keys from a table and from the nodes, and proves it.
//!
//! An [`Eraser`] selects the keys and drives the coordinator's steps, of which `history` has the later ones. `consumers` finds who
//! reads the table, `mirror` and `staged` deal with its writers, and `report` has the results, with what `remains`.
//! `hide` removes columns instead of keys. `cascade` continues in the tables that are `downstream`, and `resume` lets a
//! job run again.
//!
//! Ordinary writers use the rest: `erased_keys` passes erased keys on to new tables, `secrets` keys stored digests, and
//! `scrub` cleans a node's disk. [`tidegate_privacy::erasure`] plans a cascade.

mod cascade;
mod cascaded;
mod consumers;
mod downstream;
mod erased_keys;
mod hide;
mod history;
mod mirror;
mod order;
mod remains;
mod report;
mod resume;
mod scrub;
mod sealed_values;
mod secrets;
mod shared_rejects;
mod staged;
mod table_inputs;

use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::Value;
use tidegate_apply::erasure::{self, Erasures, Estimate, Search, Selection};
use tidegate_apply::job::{self, Removal};
use tidegate_apply::{Limits, VerifyWork};
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_cluster::metadata::Passage;
use tidegate_cluster::{JobKind, JobSize, with_pool};
use tidegate_rpc::v1;

pub use self::cascade::ErasedValues;
use self::cascade::Request;
pub use self::cascaded::{Cascaded, ViewRefresher, is_erasure};
pub use self::erased_keys::AnchoredTable;
pub use self::order::Order;
use self::order::{HideOrder, KeyOrder, OrderTerms, is_missing_match};
use self::report::{Cost, Receipt};
pub use self::report::{Report, require_complete};
pub use self::scrub::{WorkerCache, follow};
use self::table_inputs::InputsCache;
use crate::embedded::TableEngine;
use crate::embedded::checkpoints::{CheckpointReader, MirrorProbe};
use crate::reader::Reader;
use crate::reader::description::resolved_spec;
use crate::runtime::within;
pub use sealed_values::SealedValues;

/// How long the files are searched before a job is recorded. From then on, the table's batches wait for the job.
const EARLY_SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a request waits for a paced pipeline's commit before it selects the keys.
const EARLY_COMMIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The selections that a node keeps in memory for jobs that have not started.
const WAITING_SELECTIONS_MAX: usize = 32;

impl Reader {
    async fn latest(&self, table: &str) -> Result<VerifyWork> {
        let snapshot = Arc::new(self.snapshot(table, None).await?);
        let (root, resolved) = (self.root(table)?, resolved_spec(table, &snapshot)?);
        Ok(VerifyWork {
            root,
            snapshot,
            resolved,
            with_index: false,
            limits: Limits::default(),
        })
    }

    /// Searches all files of a table for its erased keys.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage failure.
    pub fn verify_erasures<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<Search>> {
        Box::pin(async move {
            let work = self.latest(table).await?;
            let found = job::search_erased(&work, "", None).await;
            let found = found.map_err(|e| e.context(format!("table {table}")))?;
            self.search_entry_files(table, &work.snapshot, found).await
        })
    }
}

/// A search does not yield to batches, because the keys get no new records until it has ended.
fn scan_of<'a>(table: &'a str, work: &VerifyWork) -> JobSize<'a> {
    JobSize {
        table,
        bytes: work.bytes(),
        kind: JobKind::Foreground,
    }
}

/// Erases keys and hides columns in the tables of one process. Clones share what they remember.
#[derive(Clone, Debug)]
pub struct Eraser {
    tables: Arc<TableEngine>,
    checkpoint_reader: Option<CheckpointReader>,
    mirror_probe: Option<MirrorProbe>,
    /// The SQL engine. It is weak because a node's engine holds the node.
    view_refresher: Arc<OnceLock<Weak<dyn ViewRefresher>>>,
    /// The tables and selections of erasures whose jobs have not started, latest first. No job stores its keys.
    selections: Arc<Mutex<Vec<(String, Selection)>>>,
    /// The lineage that erasures have read.
    table_inputs: Arc<InputsCache>,
}

impl Eraser {
    /// Creates an eraser. It needs the checkpoint reader if the directory has pipelines.
    #[must_use]
    pub fn new(
        tables: Arc<TableEngine>,
        checkpoint_reader: Option<CheckpointReader>,
        mirror_probe: Option<MirrorProbe>,
    ) -> Self {
        Self {
            tables,
            checkpoint_reader,
            mirror_probe,
            view_refresher: Arc::default(),
            selections: Arc::default(),
            table_inputs: Arc::default(),
        }
    }

    /// Makes this clone write through another handle of the same tables, such as that of a job.
    #[must_use]
    pub fn through(self, tables: Arc<TableEngine>) -> Self {
        Self { tables, ..self }
    }

    /// Sets what refreshes the views of a cascading erasure, unless that is set already. The caller keeps it alive.
    pub fn refresh_views_with<R: ViewRefresher + 'static>(&self, refresher: &Arc<R>) {
        let refresher: Weak<R> = Arc::downgrade(refresher);
        self.view_refresher.get_or_init(|| refresher);
    }

    /// Erases keys and returns the receipt, which may [list remains](Report::require_complete). A dry run returns the cost.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an invalid key, `NOT_FOUND` if a required match is missing, `CONSUMER_BEHIND` if a pipeline
    /// has yet to read what would be deleted, and those of a commit or a vacuum. The same call then continues the erasure.
    pub fn erase<'a>(
        &'a self,
        table: &'a str,
        job: &'a v1::ErasureJob,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Report>> {
        Box::pin(async move {
            let order = self.order_erasure(table, job).await?;
            if !dry_run {
                return self.run_erasure(table, &order).await;
            }
            match &order {
                Order::HideColumns(order) => {
                    let cost = Box::pin(self.hiding_cost(table, order)).await?.summary()?;
                    Box::pin(self.follow_hiding(table, order, cost, true)).await
                }
                Order::EraseKeys(order) => match &order.request {
                    Some(request) => Box::pin(self.cascade_cost(table, order, request)).await,
                    None => Box::pin(self.erasure_cost(table, order)).await?.summary(),
                },
            }
        })
    }

    async fn erasure_cost(&self, table: &str, order: &KeyOrder) -> Result<Cost> {
        let work = self.latest(table).await?;
        let estimate = self.estimate(table, &work, &order.selection).await?;
        order.check_match(table, &estimate)?;
        self.cost_of(table, &work, &order.selection, &estimate)
            .await
    }

    async fn cost_of(
        &self,
        table: &str,
        work: &VerifyWork,
        selection: &Selection,
        estimate: &Estimate,
    ) -> Result<Cost> {
        let oldest = self
            .tables
            .reader()
            .log(table)?
            .oldest_version()
            .await?
            .unwrap_or_default();
        let needed = if estimate.has_match {
            work.snapshot.version.0 + 1
        } else {
            0
        };
        let mut cost = Cost::new(work, estimate, oldest, self.consumers(table, needed).await?);
        cost.note_match(selection, estimate);
        Ok(cost)
    }

    async fn latest(&self, table: &str) -> Result<VerifyWork> {
        self.tables.current_reader().await?.latest(table).await
    }

    fn estimate<'a>(
        &'a self,
        table: &'a str,
        work: &'a VerifyWork,
        selection: &'a Selection,
    ) -> BoxFuture<'a, Result<Estimate>> {
        Box::pin(async move {
            let location = self.tables.reader().location(table)?;
            let run = |pool| job::estimate_erasure(work, selection, &location, pool);
            with_pool(&*self.tables.options.workers, scan_of(table, work), run).await
        })
    }

    /// Like [`Reader::verify_erasures`], on the workers.
    fn search<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<Search>> {
        Box::pin(async move {
            let work = self.latest(table).await?;
            let location = self.tables.reader().location(table)?;
            let run = |pool| job::search_erased(&work, &location, pool);
            let found = with_pool(&*self.tables.options.workers, scan_of(table, &work), run).await;
            let found = found.map_err(|e| e.context(format!("table {table}")))?;
            self.tables
                .reader()
                .search_entry_files(table, &work.snapshot, found)
                .await
        })
    }

    /// Resolves a request to the keys that it erases. Changes nothing.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an invalid key or condition, or a storage error.
    pub fn order_erasure<'a>(
        &'a self,
        table: &'a str,
        job: &'a v1::ErasureJob,
    ) -> BoxFuture<'a, Result<Order>> {
        Box::pin(async move {
            self.pipelines()?.check_readable(table)?;
            self.tables.require_sole_writer(table).await?;
            if let Some(columns) = &job.hide {
                return Box::pin(self.order_hiding(table, job, columns)).await;
            }
            let asked = job.erasure.clone().unwrap_or_default();
            let parse = |(key, number): (&String, u64)| {
                key.parse().map_err(|e| {
                    Error::new(
                        Code::InvalidArgument,
                        format!("key {number} is not valid JSON"),
                    )
                    .with_source(e)
                })
            };
            let keys: Vec<Value> = asked
                .keys
                .iter()
                .zip(1..)
                .map(parse)
                .collect::<Result<_>>()?;
            let condition = Some(asked.condition.as_str()).filter(|sql| !sql.is_empty());
            // Spooled rows would escape a condition, and spooled events would count as later than the erasure.
            let late = Box::pin(self.commit_spools(table, EARLY_COMMIT_TIMEOUT)).await?;
            let work = self.latest(table).await?;
            let selection = Box::pin(erasure::select(&work, &keys, condition)).await;
            let mut order = KeyOrder {
                selection: Selection {
                    blocks: asked.block,
                    ..selection.map_err(|e| e.context(format!("table {table}")))?
                },
                terms: OrderTerms::new(job),
                requires_match: job.require_match,
                names_keys: !keys.is_empty(),
                cascades: job.cascade,
                ..KeyOrder::default()
            };
            // A mirror recognizes the earlier changes of known keys by their position.
            let is_dated =
                condition.is_none() && work.resolved.spec.source.format == SourceFormat::Postgres;
            for pipeline in late.iter().filter(|_| !is_dated) {
                let message = format!(
                    "pipeline {pipeline} was still committing earlier events; repeat the erasure when it has caught up"
                );
                order
                    .selection
                    .warnings
                    .push(Warning::new(WarningCode::ErasureIncomplete, message));
            }
            Box::pin(self.trace_order(table, &work, &asked, &mut order)).await?;
            Ok(Order::EraseKeys(Box::new(order)))
        })
    }

    /// Searches the files for an order that is about to become a job, and keeps its keys in memory for that job.
    pub fn prepare_erasure<'a>(&'a self, table: &'a str, order: &'a Order) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Order::EraseKeys(order) = order else {
                return;
            };
            if order.selection.has_no_hashes() {
                return;
            }
            let search = async {
                self.estimate(table, &self.latest(table).await?, &order.selection)
                    .await
            };
            if let Some(Err(error)) = within(EARLY_SEARCH_TIMEOUT, Box::pin(search)).await {
                tracing::info!(table, %error, "failed to search for keys; the erasure's job retries");
            }
            let mut waiting = self
                .selections
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            waiting.insert(0, (table.to_owned(), order.selection.clone()));
            waiting.truncate(WAITING_SELECTIONS_MAX);
        })
    }

    /// An order's selection, with what this node has kept of it.
    fn prepared_selection(&self, table: &str, order: &KeyOrder) -> Selection {
        let mut selection = order.selection.clone();
        let mut waiting = self
            .selections
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut same = waiting.extract_if(.., |(name, kept)| {
            name == table
                && kept.hashes == order.selection.hashes
                && kept.aliases == order.selection.aliases
        });
        if let Some((_, latest)) = same.next() {
            selection.hints = latest.hints;
        }
        same.for_each(drop);
        selection
    }

    /// Runs or continues an erasure, and returns its receipt.
    ///
    /// # Errors
    /// Those of [`Self::erase`].
    pub fn run_erasure<'a>(
        &'a self,
        table: &'a str,
        order: &'a Order,
    ) -> BoxFuture<'a, Result<Report>> {
        match order {
            Order::HideColumns(order) => Box::pin(async move {
                let receipt = Box::pin(self.run_hiding(table, order)).await?;
                Box::pin(self.follow_hiding(table, order, receipt, false)).await
            }),
            Order::EraseKeys(order) => match &order.request_path {
                Some(path) => Box::pin(self.run_request(table, order, path)),
                None => self.erase_table(table, order),
            },
        }
    }

    /// Erases an order's selection in one table.
    fn erase_table<'a>(
        &'a self,
        table: &'a str,
        order: &'a KeyOrder,
    ) -> BoxFuture<'a, Result<Report>> {
        Box::pin(async move {
            self.tables.require_sole_writer(table).await?;
            let terms = &order.terms;
            let mut selection = self.prepared_selection(table, order);
            // An earlier job may still bring the keys, even if they were erased before.
            let latest = Box::pin(self.latest(table));
            let work = self
                .tables
                .in_order(table, Passage::None, |_| latest)
                .await?;
            if let Some(receipt) = resume::earlier_receipt(&work, terms).await? {
                return Ok(receipt);
            }
            let mut receipt = Receipt::new(table, terms);
            receipt.blocked = selection.blocks;
            receipt.started_ms = Some(self.tables.options.clock.now_ms());
            let anchors = self
                .consult_mirror(
                    table,
                    &work.resolved.spec,
                    order.names_keys,
                    &mut selection,
                    &mut receipt,
                )
                .await?;
            let mut estimate = self.estimate(table, &work, &selection).await?;
            order.check_match(table, &estimate)?;

            let sources = self.pipelines()?.sources_of(table)?;
            if !sources.is_empty() && !selection.has_no_hashes() {
                // A mirror has the positions of its database instead.
                selection.erased_ms = receipt
                    .started_ms
                    .filter(|_| selection.source_time.is_none());
                self.tables.save_sources(table, &sources, anchors).await?;
            }
            receipt
                .remains
                .note_erasure(order, &work.resolved.spec, !sources.is_empty());

            let is_unfinished = Erasures::of(&work.snapshot)?.unfinished.is_some();
            let is_removed = estimate.is_recorded && estimate.rewritten.files_rewritten == 0;
            let is_needed = if estimate.has_match {
                !(is_unfinished && is_removed)
            } else {
                // A pipeline's backlog may have grown since the keys were recorded.
                !estimate.is_recorded || selection.source_time.or(selection.erased_ms).is_some()
            };
            let mut version = work.snapshot.version.0;
            if is_needed {
                version = self.remove(table, &selection, &estimate, false).await?;
            }
            // A batch may have brought a key before the table was locked.
            estimate.has_match |= Erasures::of(&*self.tables.cluster().snapshot(table).await?)?
                .unfinished
                .is_some();
            let mut start = None;
            if estimate.has_match {
                start = Some(Box::pin(self.purge_history(table, terms, &mut receipt)).await?);
            } else {
                receipt.search = self.search(table).await?;
            }
            if receipt.search.findings_count > 0 {
                // Only the repetition of an erasure may delete versions for keys that an earlier one recorded.
                let is_repeated = estimate.is_recorded && !selection.has_no_hashes();
                if !estimate.has_match && !is_repeated {
                    receipt.search.require_clean(table)?;
                }
                // A file came back, or its statistics are wrong. This time every file is read.
                selection.hints = Arc::default();
                estimate.has_match = true;
                self.remove(table, &selection, &estimate, true).await?;
                start = Some(Box::pin(self.purge_history(table, terms, &mut receipt)).await?);
            }
            receipt.note_match(order, &estimate);
            match start {
                Some(start) => {
                    Box::pin(self.conclude_erasure(table, start, &mut receipt)).await?;
                    tracing::info!(
                        table,
                        keys = estimate.hashes.len(),
                        version = start.version,
                        "keys erased"
                    );
                }
                None => {
                    let recorded = (!estimate.is_recorded).then_some(version);
                    Box::pin(self.conclude_without_match(table, recorded, &mut receipt)).await?;
                }
            }
            receipt.summary()
        })
    }

    /// Makes the erasure's first commit, and returns its version.
    async fn remove(
        &self,
        table: &str,
        selection: &Selection,
        estimate: &Estimate,
        rebuilds_index: bool,
    ) -> Result<u64> {
        let removal = Removal {
            selection,
            estimate,
            rebuilds_index,
        };
        let version = self
            .tables
            .coordinator
            .privacy
            .remove_keys(table, removal)
            .await?;
        self.tables.after_commit(table).await;
        Ok(version.0)
    }

    /// Completes the receipt of an erasure that keeps every version. It is stored if a version has `recorded` new keys.
    async fn conclude_without_match(
        &self,
        table: &str,
        recorded: Option<u64>,
        receipt: &mut Receipt,
    ) -> Result<()> {
        let oldest = self.tables.reader().log(table)?.oldest_version().await?;
        receipt.oldest_version = oldest.unwrap_or_default().0;
        receipt.note_consumers(self.consumers(table, 0).await?);
        Box::pin(self.clean_staged_files(table, receipt)).await?;
        let Some(version) = recorded else {
            receipt.nodes_pending = self.pending_nodes();
            receipt.workers_absent = self.tables.member().state().absent_workers();
            receipt.conclude(self.tables.options.clock.now_ms());
            return Ok(());
        };
        // They may have rows that the table has vacuumed.
        Box::pin(self.delete_copies(table, receipt)).await?;
        self.store_receipt(table, version, receipt).await
    }
}
