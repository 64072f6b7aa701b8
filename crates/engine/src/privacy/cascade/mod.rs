//! Erases rows in a table and then in each table that is derived from it, inputs first.
//!
//! The `request`, stored in `request_files`, has the `values` that identify the rows. The [`plan`] finds the columns that
//! carry them. `unfollowed` finds what a condition misses, and `feeds` keeps stopped flows working. Each step is an
//! erasure of its own, so a repeated cascade continues an interrupted one.
//!
//! An order without a cascade takes the same steps, but changes only materialized views. It lists the other tables that
//! have the rows as `untouched` decides. So does an order that hides columns.

mod feeds;
mod request;
mod request_files;
mod unfollowed;
mod untouched;
mod values;

use std::collections::BTreeMap;
use std::sync::Weak;

use tidegate_apply::VerifyWork;
use tidegate_apply::erasure::{Erasures, HistoryStart, Selection};
use tidegate_change::spec::HideRequest;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::actions::DomainMetadata;
use tidegate_delta::{SidePath, TableSnapshot};
use tidegate_privacy::erasure::outcome::{CascadeOutcome, NotReached, TableOutcome};
use tidegate_privacy::erasure::plan::{self, CascadeAction, CascadeStep, StepFindings};

pub(super) use self::request::Request;
use self::request_files::RequestFiles;
pub use self::values::ErasedValues;
use super::{HideOrder, KeyOrder, Report, is_missing_match};
use crate::monitoring::redacted_message;
use crate::privacy::Eraser;
use crate::privacy::cascaded::{self, Cascaded};

/// The tries of a step. It can lose a race, for example to the drop of a view's state.
const STEP_TRIES: u32 = 3;

struct Cascade<'a, 'files> {
    eraser: &'a Eraser,
    root: &'a str,
    order: &'a KeyOrder,
    request: &'a Request,
    /// Set if columns are hidden instead of rows erased.
    hidden: Option<&'a HideRequest>,
    is_dry_run: bool,
    /// None if no request is stored.
    files: Option<&'a mut RequestFiles<'files>>,
    /// Whether this run or an earlier one has found the rows in some table.
    has_match: bool,
    /// The tables that this run has changed, or would change.
    changed: Vec<String>,
    steps: Vec<CascadeStep>,
    outcome: CascadeOutcome,
}

impl Eraser {
    /// Runs an erasure, and its steps in the derived tables. A repeated request or a full refresh finds it at `path`.
    pub(super) async fn run_request(
        &self,
        table: &str,
        order: &KeyOrder,
        path: &str,
    ) -> Result<Report> {
        let mut request = self.request_of(order).await?;
        let mut files = RequestFiles::start(self, path, order, &mut request).await?;
        // An order that fails for lack of a match must leave the earlier requests as they are.
        if !order.requires_match || order.selection.has_match {
            files.supersede_earlier_orders().await?;
        }
        let receipt = Box::pin(self.cascade(table, order, &request, Some(&mut files))).await;
        if receipt.as_ref().is_err_and(is_missing_match) {
            files.withdraw().await?;
        }
        let receipt = receipt?;
        files.supersede_earlier_orders().await?;
        request.is_complete = receipt.has_reached_all();
        if request.is_complete && request.outlives_table {
            files.store(&request).await?;
        } else if request.is_complete {
            files.withdraw().await?;
        }
        Ok(receipt)
    }

    /// The cost of a cascade, which changes nothing.
    pub(super) async fn cascade_cost(
        &self,
        table: &str,
        order: &KeyOrder,
        request: &Request,
    ) -> Result<Report> {
        self.cascade(table, order, request, None).await
    }

    /// Returns the first table's receipt, or without `files` its cost, with the outcome for the other tables.
    async fn cascade(
        &self,
        table: &str,
        order: &KeyOrder,
        request: &Request,
        files: Option<&mut RequestFiles<'_>>,
    ) -> Result<Report> {
        let is_dry_run = files.is_none();
        let mut cascade = Cascade {
            eraser: self,
            root: table,
            order,
            request,
            hidden: None,
            is_dry_run,
            files,
            has_match: request.has_derived_match || request.omits_returned_keys,
            changed: Vec::new(),
            steps: Vec::new(),
            outcome: CascadeOutcome::new(table, &request.values.names()),
        };
        cascade.plan().await?;
        let report = Box::pin(cascade.erase(table, order)).await?;
        let unmatched = report.outcome.keys_unmatched;
        cascade.has_match |= request.values.hashes.len() > unmatched + order.selection.alternatives;
        Box::pin(cascade.run_steps()).await?;
        let mut outcome = cascade.outcome;
        // After a match, a view is refreshed without recognizing any row.
        let needs_values = cascade
            .steps
            .iter()
            .any(|step| !(step.is_refreshed && cascade.has_match));
        let missing_values = request.warning().filter(|_| needs_values);
        outcome.warnings.extend(missing_values);
        outcome
            .warnings
            .extend_from_slice(&request.unfollowed.warnings);
        self.add_outcome(table, report, outcome, request, is_dry_run)
            .await
    }

    /// Continues in the derived tables after columns were hidden, and adds the outcome to the receipt or the cost.
    pub(super) async fn follow_hiding(
        &self,
        table: &str,
        order: &HideOrder,
        report: Report,
        is_dry_run: bool,
    ) -> Result<Report> {
        // A repeated order finds nothing to do in its own table, but the derived tables may still have the values.
        let work = self.latest(table).await?;
        let mut names = order.request.columns.keys();
        let is_repeated = names.any(|name| work.resolved.has_had(name))
            && Erasures::of(&work.snapshot)?.last_start().is_some();
        if !report.outcome.matched && !is_repeated {
            return Ok(report);
        }
        let request = Request::default();
        let mut cascade = Cascade {
            eraser: self,
            root: table,
            order: &KeyOrder::history_only(&order.terms),
            request: &request,
            hidden: Some(&order.request),
            is_dry_run,
            files: None,
            has_match: true,
            changed: Vec::from_iter(report.outcome.matched.then(|| table.to_owned())),
            steps: Vec::new(),
            outcome: CascadeOutcome::new(table, &[]),
        };
        Box::pin(cascade.run_steps()).await?;
        let outcome = cascade.outcome;
        self.add_outcome(table, report, outcome, &request, is_dry_run)
            .await
    }

    /// Adds the outcome for the derived tables to a report, and stores the result if it tells more than the table's receipt.
    async fn add_outcome(
        &self,
        table: &str,
        mut report: Report,
        outcome: CascadeOutcome,
        request: &Request,
        is_dry_run: bool,
    ) -> Result<Report> {
        let is_stored = !is_dry_run && (outcome.has_actions() || !outcome.not_reached.is_empty());
        report.add_cascade(outcome, &request.unfollowed.untested_tables);
        if is_stored {
            let reader = self.tables.current_reader().await?;
            let now_ms = self.tables.options.clock.now_ms();
            let path = format!("{}/cascade-{now_ms}.json", SidePath::Erasures);
            let location = self.tables.lake().shown(&reader.location(table)?);
            report.note_cascade_receipt(format!("{location}/{path}"));
            reader
                .root(table)?
                .write(&path, report.to_string().into_bytes())
                .await?;
        }
        Ok(report)
    }
}

impl Cascade<'_, '_> {
    /// Reads the lineage. Returns the tables for which that failed, each with the error.
    async fn plan(&mut self) -> Result<Vec<(String, String)>> {
        let downstream = self.eraser.downstream(self.root).await?;
        self.steps = plan::steps(self.root, &self.request.values.fields()?, &downstream);
        Ok(downstream.unreadable)
    }

    /// A table can get its first rows from one that is not erased yet, so the lineage is read until nothing is new.
    async fn run_steps(&mut self) -> Result<()> {
        let mut visited = BTreeMap::new();
        loop {
            let unreadable = self.plan().await?;
            let mut steps = self.steps.clone();
            steps.retain(|step| visited.get(&step.table) != Some(&step.inputs));
            if steps.is_empty() {
                let missed = unreadable.into_iter().map(|(table, error)| NotReached {
                    command: format!("tidegate verify {table}"),
                    reason: format!("its lineage cannot be read: {error}"),
                    table,
                });
                self.outcome.not_reached.extend(missed);
                return Ok(());
            }
            for step in steps {
                let result = if self.order.cascades || step.is_view {
                    let done = self.retry_step(&step).await;
                    done.map(|()| self.outcome.unreached_rows(&step))
                } else {
                    Box::pin(self.check_untouched(&step)).await
                };
                let missed = match result {
                    Ok(missed) => missed,
                    Err(error) if ends_run(&error) => return Err(error),
                    Err(error) => Some(self.failure(&step, &error)),
                };
                self.outcome.not_reached.extend(missed);
                visited.insert(step.table, step.inputs);
            }
        }
    }

    fn failure(&self, step: &CascadeStep, error: &Error) -> NotReached {
        let hint = error
            .hint()
            .map(|hint| format!("; {hint}"))
            .unwrap_or_default();
        NotReached {
            table: step.table.clone(),
            reason: format!(
                "{}: {}{hint}",
                error.code().as_str(),
                redacted_message(error)
            ),
            command: self.repetition(),
        }
    }

    /// The command that continues in a table that was not reached.
    fn repetition(&self) -> String {
        match self.hidden {
            Some(_) => format!("tidegate table hide {} SAME_OPTIONS", self.root),
            None => format!("tidegate erase {} SAME_SELECTION --cascade", self.root),
        }
    }

    async fn retry_step(&mut self, step: &CascadeStep) -> Result<()> {
        for _ in 1..STEP_TRIES {
            match Box::pin(self.run_step(step)).await {
                Err(error) if may_be_race(&error) => {
                    tracing::info!(table = step.table, code = %error.code(), "failed to erase a derived table; retrying");
                }
                result => return result,
            }
        }
        Box::pin(self.run_step(step)).await
    }

    async fn matches(&self, table: &str, work: &VerifyWork, selection: &Selection) -> Result<bool> {
        if selection.has_match || selection.has_no_hashes() {
            return Ok(selection.has_match);
        }
        Ok(self
            .eraser
            .estimate(table, work, selection)
            .await?
            .has_match)
    }

    /// Stores that a derived table has the rows, before they are erased there.
    async fn note_derived_match(&mut self) -> Result<()> {
        if let Some(files) = &mut self.files {
            let request = Request {
                has_derived_match: true,
                ..self.request.clone()
            };
            files.store(&request).await?;
        }
        self.has_match = true;
        Ok(())
    }

    async fn run_step(&mut self, step: &CascadeStep) -> Result<()> {
        let table = step.table.as_str();
        let work = self.eraser.latest(table).await?;
        let (starts, is_outdated) = self.erasures_of_inputs(step, &work.snapshot).await?;
        let mut selection = Selection::default();
        let keys = self.request.selections.get(&step.id);
        // Keys that are still in memory let the erasure skip files.
        let has_all_keys = step.carriers.len() == 1
            && self.order.request.is_some()
            && keys.is_some_and(|keys| keys.hashes.len() == self.request.values.hashes.len());
        if !(has_all_keys || (step.is_refreshed && is_outdated)) {
            selection = self.request.values.select(&work, &step.carriers).await?;
        }
        if let Some(keys) = keys {
            selection.merge(keys.clone());
        }
        if !self.has_match && self.matches(table, &work, &selection).await? {
            self.note_derived_match().await?;
        }
        let action = step.action(StepFindings {
            has_match: selection.has_match,
            is_outdated,
        });
        let mut order = KeyOrder::history_only(&self.order.terms);
        if action != CascadeAction::Refresh {
            selection.blocks = self.order.selection.blocks;
            selection.has_match |= is_outdated;
            selection.purges_deleted_rows = is_outdated;
            order.selection = selection;
        } else if !self.is_dry_run {
            self.refresh(table, &starts).await?;
        }
        let is_unfinished = Erasures::of(&work.snapshot)?.unfinished.is_some();
        let mut outcome = TableOutcome {
            warnings: order.selection.warnings.clone(),
            ..TableOutcome::default()
        };
        if action != CascadeAction::None || is_unfinished || !order.selection.has_no_hashes() {
            outcome = Box::pin(self.erase(table, &order)).await?.outcome;
        } else if !step.carriers.is_empty() && !self.request.values.hashes.is_empty() {
            // No file has the values, but the statistics of a vacuumed file may.
            let estimate = self.eraser.estimate(table, &work, &order.selection).await?;
            outcome.warnings = estimate.warnings;
        }
        if order.selection.purges_deleted_rows && !self.is_dry_run {
            let note = |record: &mut Cascaded| {
                let versions = starts.iter().map(|(id, start)| (id.clone(), start.version));
                record.followed.extend(versions);
                record.purged_before = work.snapshot.version.0;
            };
            self.record(table, &note).await?;
        }
        self.outcome.add(step, action, outcome);
        Ok(())
    }

    /// The latest erasure of each input whose rows no carrier finds, by table id, and whether the table predates one.
    async fn erasures_of_inputs(
        &self,
        step: &CascadeStep,
        snapshot: &TableSnapshot,
    ) -> Result<(BTreeMap<String, HistoryStart>, bool)> {
        let followed = Cascaded::of(snapshot)?.followed;
        let mut inputs = step.former_inputs.clone();
        if step.is_refreshed {
            inputs.extend(step.inputs.clone());
        }
        let mut starts = BTreeMap::new();
        let mut is_outdated = false;
        for name in &inputs {
            let input = self.eraser.tables.cluster().snapshot(name).await?;
            let id = &input.metadata.id;
            is_outdated |= self.changed.contains(name);
            if let Some(start) = Erasures::of(&input)?.last_start() {
                is_outdated |= start.version > followed.get(id).copied().unwrap_or_default();
                starts.insert(id.clone(), start);
            }
        }
        let is_stale = self.request.unfollowed.stale_views.contains(&step.table);
        Ok((starts, (is_outdated && self.has_match) || is_stale))
    }

    async fn refresh(&self, view: &str, starts: &BTreeMap<String, HistoryStart>) -> Result<()> {
        let refresher = self.eraser.view_refresher.get().and_then(Weak::upgrade);
        let refresher = refresher
            .ok_or_else(|| Error::new(Code::Unsupported, "no SQL engine is configured"))?;
        let versions = starts
            .iter()
            .map(|(id, start)| (id.clone(), start.version))
            .collect();
        refresher.refresh(view, versions).await
    }

    /// Erases one table, or returns the cost.
    async fn erase(&mut self, table: &str, order: &KeyOrder) -> Result<Report> {
        let report = if self.is_dry_run {
            Box::pin(self.eraser.erasure_cost(table, order))
                .await?
                .summary()?
        } else {
            let mut unforced = order.clone();
            unforced.terms.force = false;
            // In a job, an erasure without force would wait for running pipelines.
            let is_job = self.eraser.tables.coordinator.context().run().is_some();
            let first = if is_job || !self.order.cascades {
                order
            } else {
                &unforced
            };
            match self.eraser.erase_table(table, first).await {
                // A reader may skip the deletes only if its own table is erased too.
                Err(error) if error.code() == Code::ConsumerBehind && self.order.cascades => {
                    Box::pin(self.skip_deletes(table)).await?;
                    self.eraser.erase_table(table, order).await?
                }
                receipt => receipt?,
            }
        };
        if report.outcome.matched {
            self.has_match = true;
            self.changed.push(table.to_owned());
        }
        Ok(report)
    }

    async fn record(&self, table: &str, change: &(dyn Fn(&mut Cascaded) + Sync)) -> Result<()> {
        let derive = |snapshot: &TableSnapshot| {
            let mut record = Cascaded::of(snapshot)?;
            change(&mut record);
            DomainMetadata::of(cascaded::DOMAIN, &record)
        };
        self.eraser
            .tables
            .coordinator
            .privacy
            .record_cascade(table, &derive)
            .await?;
        self.eraser.tables.after_commit(table).await;
        Ok(())
    }
}

/// Whether a concurrent commit, cleanup or drop can cause an error.
fn may_be_race(error: &Error) -> bool {
    matches!(
        error.code(),
        Code::CommitConflict
            | Code::Expired
            | Code::NotFound
            | Code::TableNotFound
            | Code::LogBehindRaft
    )
}

/// Whether an error concerns the whole job, which is then retried, taken over or cancelled.
fn ends_run(error: &Error) -> bool {
    let code = error.code();
    code.is_interruption() || code.is_unconfirmed() || code.is_outage()
}
