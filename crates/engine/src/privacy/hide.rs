//! Hides columns of an existing table: one commit rewrites its files, and the later steps are those of an erasure.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use tidegate_apply::erasure::{Erasures, Estimate, Selection};
use tidegate_apply::{HidePlan, HideStep, VerifyWork};
use tidegate_change::spec::{HideRequest, Hiding, Mask, ResolvedSpec};
use tidegate_change::{Code, Error, Result, SecretPlace, Warning, WarningCode};
use tidegate_cluster::metadata::{BatchMark, JobType, PIPELINE_PREFIX, Passage};
use tidegate_delta::actions::{Action, Metadata};
use tidegate_rpc::v1;

use super::remains::sequence_warning;
use super::report::{Cost, Receipt, Report};
use super::{Eraser, HideOrder, Order, OrderTerms};
use crate::input::DigestKeys;
use crate::input::ledgers::key_ledgers;
use crate::lineage::Lineage;

const CONCURRENT_READS: usize = 32;

fn parse(columns: &v1::HideColumns) -> Result<HideRequest> {
    let secret = Some(columns.mask_secret.as_str()).filter(|place| !place.is_empty());
    let mut request = HideRequest {
        mask_secret: secret.map(SecretPlace::parse).transpose()?,
        ..HideRequest::default()
    };
    for (name, mask) in &columns.masks {
        let mask = match mask.as_str() {
            "hash" => Mask::Hash,
            "null" => Mask::Null,
            _ => {
                let message =
                    format!("mask of column {name}: expected hash or null, found {mask:?}");
                return Err(Error::new(Code::InvalidArgument, message));
            }
        };
        request.columns.insert(name.clone(), Hiding::Masked(mask));
    }
    let excluded = columns
        .excluded
        .iter()
        .map(|name| (name.clone(), Hiding::Excluded));
    request.columns.extend(excluded);
    Ok(request)
}

/// Whether a version's schema has one of the columns.
fn has_any(metadata: &Metadata, names: &[String]) -> Result<bool> {
    let schema: Value = serde_json::from_str(&metadata.schema_string).map_err(|e| {
        Error::corrupt("failed to parse the schema of an earlier version").with_source(e)
    })?;
    let fields = schema["fields"].as_array().into_iter().flatten();
    let mut columns = fields.filter_map(|field| field["name"].as_str());
    Ok(columns.any(|column| names.iter().any(|name| name.eq_ignore_ascii_case(column))))
}

impl Eraser {
    /// Plans a request. Also returns whether only earlier versions have its columns, as after a restore or a
    /// replacement. The plan is then the rewrite that follows the alter.
    async fn plan_hiding(
        &self,
        table: &str,
        work: &VerifyWork,
        request: &HideRequest,
    ) -> Result<(HidePlan, bool)> {
        let mut plan = HidePlan::new(&work.snapshot, &work.resolved, request)?;
        let mut absent = Vec::from_iter(request.columns.keys().cloned());
        absent.retain(|name| work.resolved.column_of_field(name).is_none());
        let is_in_history = plan.step == HideStep::Alter
            && !absent.is_empty()
            && Box::pin(self.history_has(table, &absent)).await?;
        if is_in_history {
            plan = HidePlan::new(&work.snapshot, &work.resolved, &HideRequest::default())?;
        }
        let (_, state) = self.tables.cluster().table_named(table).await?;
        if request.columns.is_empty() {
            plan.warnings
                .extend(Box::pin(self.check_inputs(table, work)).await?);
        } else if state
            .offsets
            .keys()
            .any(|name| name.starts_with(PIPELINE_PREFIX))
        {
            let message = "a pipeline fills this table; unless its file hides the columns too, it stores them again if \
                           the table is dropped";
            plan.warnings
                .push(Warning::new(WarningCode::ColumnChanged, message));
        }
        plan.warnings
            .extend(self.watermark_warning(table, work, request)?);
        plan.warnings.extend(sequence_warning(&work.resolved.spec));
        Ok((plan, is_in_history))
    }

    /// Warns if a request masks the column whose latest value a pipeline's checkpoint keeps.
    fn watermark_warning(
        &self,
        table: &str,
        work: &VerifyWork,
        request: &HideRequest,
    ) -> Result<Option<Warning>> {
        let Some(read) = self.checkpoint_reader else {
            return Ok(None);
        };
        let masks = request.apply_to(&work.resolved)?.masks();
        let state = self.tables.member().state();
        for (pipeline, record) in &state.pipelines {
            let column = read(record, table)?.and_then(|inputs| inputs.watermark_column);
            if let Some(column) = column.filter(|column| masks.contains_key(&column.to_lowercase()))
            {
                let message = format!(
                    "it is poll.column, and the checkpoint of pipeline {pipeline} still has its latest value; let the \
                     pipeline run, and then run `tidegate table hide {table}` without options"
                );
                return Ok(Some(
                    Warning::new(WarningCode::ErasureIncomplete, message).in_column(column),
                ));
            }
        }
        Ok(None)
    }

    /// Whether a version in the table's log has one of the columns.
    async fn history_has(&self, table: &str, names: &[String]) -> Result<bool> {
        let log = &self.tables.reader().log(table)?;
        let contents = log.contents().await?;
        for version in contents.checkpoints_after_gaps {
            if has_any(&log.snapshot(Some(version)).await?.metadata, names)? {
                return Ok(true);
            }
        }
        let reads = contents
            .commits
            .into_iter()
            .map(|version| log.read_commit_if_there(version));
        let mut commits = stream::iter(reads).buffered(CONCURRENT_READS);
        while let Some(commit) = commits.try_next().await? {
            for action in commit.iter().flat_map(|commit| &commit.actions) {
                if let Action::Metadata(metadata) = action
                    && has_any(metadata, names)?
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// A request without columns keeps the current rows. Fails for a view whose rows predate the rewrite of an input,
    /// and warns for another table that hides nothing itself.
    async fn check_inputs(&self, table: &str, work: &VerifyWork) -> Result<Option<Warning>> {
        let lineage = Lineage::of(&work.snapshot)?.unwrap_or_default();
        if lineage.refresh.is_none() {
            let message = "the current rows are unchanged; if they still have clear values, use --mask or --exclude";
            let warning = Warning::new(WarningCode::HiddenValuesStored, message);
            return Ok((!work.resolved.spec.guards_rejects()).then_some(warning));
        }
        let mut pending = lineage.inputs;
        let mut seen = BTreeSet::new();
        while let Some(input) = pending.pop() {
            let snapshot = self.latest(&input.name).await?.snapshot;
            let start = Erasures::of(&snapshot)?.last_start();
            let upstream = Lineage::of(&snapshot)?.unwrap_or_default();
            let needed = match &upstream.refresh {
                Some(refresh) => refresh.version,
                None => start.map_or(0, |start| start.unchanged_from.saturating_sub(1)),
            };
            if input.version < needed {
                let message = format!(
                    "view {table} has rows from an earlier version of {}",
                    input.name
                );
                return Err(Error::new(Code::ConsumerBehind, message).with_hint(
                    "refresh the view and the views that it reads, and repeat the command",
                ));
            }
            if upstream.refresh.is_some() && seen.insert(input.id) {
                pending.extend(upstream.inputs);
            }
        }
        Ok(None)
    }

    /// Checks a request to hide columns. Changes nothing.
    pub(super) async fn order_hiding(
        &self,
        table: &str,
        job: &v1::ErasureJob,
        columns: &v1::HideColumns,
    ) -> Result<Order> {
        let asked = job.erasure.clone().unwrap_or_default();
        if !asked.keys.is_empty()
            || !asked.condition.is_empty()
            || asked.block
            || job.cascade
            || job.require_match
        {
            let message =
                "hide cannot be used with keys, condition, block, cascade or require_match";
            return Err(Error::new(Code::InvalidArgument, message));
        }
        let request = parse(columns)?;
        let work = self.latest(table).await?;
        request.apply_to(&work.resolved)?;
        let terms = OrderTerms::new(job);
        Ok(Order::HideColumns(HideOrder { terms, request }))
    }

    pub(super) async fn hiding_cost(&self, table: &str, order: &HideOrder) -> Result<Cost> {
        let request = &order.request;
        let work = self.latest(table).await?;
        let (plan, _) = Box::pin(self.plan_hiding(table, &work, request)).await?;
        let estimate = Estimate {
            rewritten: plan.rewritten()?,
            has_match: plan.step != HideStep::Alter,
            ..Estimate::default()
        };
        let mut cost = self
            .cost_of(table, &work, &Selection::default(), &estimate)
            .await?;
        cost.columns = Some(request.columns.keys().cloned().collect());
        cost.warnings
            .retain(|warning| !warning.is(WarningCode::ErasureUnmatched));
        cost.warnings.extend(plan.warnings);
        Ok(cost)
    }

    /// Keys the digests in a table's batch marks and finished jobs. Returns whether those were all its jobs. The others
    /// are keyed when they finish.
    async fn key_batches(&self, table: &str, keys: &DigestKeys) -> Result<bool> {
        let key_mark = |mark: &mut BatchMark| keys.key_mark(mark);
        self.tables
            .coordinator
            .privacy
            .edit_marks(table, &key_mark)
            .await?;
        let (finished, queued): (Vec<_>, Vec<_>) = self.tables.member().with_state(|state| {
            let jobs = state.jobs.all().filter(|job| {
                job.request.kind == JobType::Batch && job.request.table_name == table
            });
            jobs.cloned().partition(|job| job.end.is_some())
        });
        self.tables.key_jobs(&finished, keys).await?;
        Ok(queued.is_empty())
    }

    /// Runs or continues the job, and returns its receipt.
    pub(super) async fn run_hiding(&self, table: &str, order: &HideOrder) -> Result<Report> {
        let HideOrder { terms, request } = order;
        // An earlier job may still bring the columns.
        let latest = Box::pin(self.latest(table));
        let work = self
            .tables
            .in_order(table, Passage::None, |_| latest)
            .await?;
        if let Some(receipt) = super::resume::earlier_receipt(&work, terms).await? {
            return Ok(receipt);
        }
        let (HidePlan { step, warnings, .. }, is_in_history) =
            Box::pin(self.plan_hiding(table, &work, request)).await?;
        let mut receipt = Receipt::new(table, terms);
        receipt.started_ms = Some(self.tables.options.clock.now_ms());
        receipt.columns = Some(request.columns.keys().cloned().collect());
        receipt.warnings = warnings;
        if step == HideStep::Alter || is_in_history {
            let derive = |stored: &ResolvedSpec| Ok(request.apply_to(stored)?.spec);
            self.tables.alter_table_with(table, &derive).await?;
        }
        if step == HideStep::Alter {
            receipt.matched = false;
            Box::pin(self.conclude_without_match(table, None, &mut receipt)).await?;
            return receipt.summary();
        }
        let no_columns = HideRequest::default();
        let remaining = if is_in_history { &no_columns } else { request };
        let spec = request.apply_to(&work.resolved)?.spec;
        let keys = if spec.guards_rejects() {
            self.tables.table_keys(&spec).await?
        } else {
            DigestKeys::default()
        };
        self.tables
            .coordinator
            .privacy
            .hide_columns(table, remaining, keys.name_key())
            .await?;
        let has_keyed_all = Box::pin(self.key_batches(table, &keys)).await?;
        self.tables.after_commit(table).await;
        let start = Box::pin(self.purge_history(table, terms, &mut receipt)).await?;
        Box::pin(key_ledgers(&work.root, &keys)).await?;
        let snapshot = self.tables.cluster().snapshot(table).await?;
        let are_keyed = spec.hides_columns() && !keys.is_empty() && has_keyed_all;
        let has_erased_keys = receipt.search.keys + receipt.search.returned_count > 0;
        receipt.remains.note_hiding(are_keyed, has_erased_keys);
        let outdated = HidePlan::outdated_files(&work.root, &snapshot).await?;
        if let Some(first) = outdated.first() {
            let message = format!(
                "table {table}: {} files may hold hidden values, such as {first}",
                outdated.len()
            );
            return Err(Error::corrupt(message)
                .with_hint("delete any such file that Tidegate did not write, and repeat `tidegate table hide`"));
        }
        Box::pin(self.conclude_erasure(table, start, &mut receipt)).await?;
        tracing::info!(table, version = start.version, "columns hidden");
        receipt.summary()
    }
}
