//! Decides whether a materialized view needs a refresh, and at which versions of its inputs. The module `commit` then
//! computes and writes the rows.
//!
//! Refreshes are triggered often, usually find no new input, and can run on several nodes at once. Each commit of a
//! view therefore records its *lineage*, which includes the version of each input that it has read. A refresh chooses
//! input versions, compares them with the lineage, and plans the query only if something has changed. For example, for
//! a view of `orders`:
//!
//! ```text
//! recorded     chosen       result
//! orders v7    orders v7    "no new input", without planning the query
//! orders v7    orders v9    the query is planned at v9, and the commit records v9
//! orders v7    orders v9    another node first refreshes the view at orders v10, so the retry commits nothing
//! ```
//!
//! `run` retries an attempt for two reasons: a commit conflict, or a value that has outgrown the type of its column
//! (see `RefreshRequest::is_outgrown`).
//!
//! Invariant: the rows of a view are committed together with the input versions from which they were computed. A
//! refresh that continues the recorded lineage never moves an input back to an earlier version.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::{Lineage, LineageInput, RefreshStart, trigger};
use tidegate_query::Scan;
use tracing::Instrument;

use super::commit::{Refresh, no_new_input};
use super::compare::compare;
use super::fingerprint::{fingerprint, has_same_inputs, is_permanent_view};
use super::query::{Planned, ViewQuery, definition_digest, scan_table, stored_spec};
use super::step::continued_lineage;
use crate::context::Context;
use crate::dml::NewTable;
use crate::outcome::Outcome;
use crate::syntax::statement::Name;
use crate::versions::{input_versions, is_modified};

/// The result column that explains why every refresh runs the whole query. It is NULL for an incremental view.
const FULL_REFRESH_REASON: &str = "full_refresh_reason";
/// The maximum number of retries after a conflict with a concurrent refresh, or after a value has outgrown its column.
const RETRIES: usize = 4;

/// The parameters of one refresh, which all its attempts share.
#[derive(Clone, Debug, Default)]
pub(crate) struct RefreshRequest {
    /// The view's table, if it is created or replaced.
    pub(crate) new: Option<NewTable>,
    /// The versions to read, by table id, if the caller has chosen them.
    pub(crate) versions: Option<BTreeMap<String, u64>>,
    /// The digest of the only definition that may run, if the caller has no role to check.
    pub(crate) definition: Option<String>,
    /// Whether the view is recomputed completely, even if its inputs have not changed.
    pub(crate) is_full: bool,
    /// Whether the last attempt failed because a value did not fit the type of its column. Callers leave it `false`.
    ///
    /// The flag is a second result of `attempt`, in addition to its error:
    ///
    /// 1. `Columns::adopt_types` shares the flag with the attempt's `Columns`, if columns keep types that may be too
    ///    narrow.
    /// 2. `Columns::check_values` sets it while the rows are computed, and fails the attempt.
    /// 3. `run` reads it, and retries.
    /// 4. `Columns::adopt_types` clears it in the retry, and replaces the view's table with one that has the new types.
    pub(crate) is_outgrown: Arc<AtomicBool>,
}

/// Runs the statement `REFRESH MATERIALIZED VIEW`.
pub(crate) async fn refresh(context: &Context, name: Name, is_full: bool) -> Result<Outcome> {
    let reader = context.engine.host.reader().await?;
    let table = context.session.namespace.table(&name, &reader);
    context.caller.require(Permission::Write(&table))?;
    run(
        context,
        &table,
        RefreshRequest {
            is_full,
            ..RefreshRequest::default()
        },
    )
    .await
}

/// Refreshes a view, and retries up to `RETRIES` times after a commit conflict or an outgrown column.
pub(crate) fn run<'a>(
    context: &'a Context,
    table: &'a str,
    request: RefreshRequest,
) -> BoxFuture<'a, Result<Outcome>> {
    let refresh = async move {
        let _turn = turn_of(table).lock_owned().await;

        let mut first_wanted = None;
        let mut result = attempt(context, table, &request, &mut first_wanted)
            .boxed()
            .await;
        for _ in 0..RETRIES {
            if result.as_ref().is_err_and(|error| {
                error.code() == Code::CommitConflict || request.is_outgrown.load(Ordering::Relaxed)
            }) {
                result = attempt(context, table, &request, &mut first_wanted)
                    .boxed()
                    .await;
            }
        }

        // If the view does not exist after a failure, as when its creation failed, its state tables must not remain.
        if result.is_err() && context.engine.host.reader().await?.identify(table).is_err() {
            let writer = context.engine.host.writer().await?;
            writer
                .drop_state_tables(&writer.state_tables(table))
                .await?;
        }
        result
    };
    Box::pin(refresh.instrument(tracing::debug_span!("refresh", view = table)))
}

/// Returns the lock of a view, which keeps this process from computing the same refresh twice concurrently.
fn turn_of(view: &str) -> Arc<tokio::sync::Mutex<()>> {
    static TURNS: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>> =
        Mutex::new(BTreeMap::new());
    let mut turns = TURNS.lock().unwrap_or_else(PoisonError::into_inner);
    turns.retain(|_, turn| turn.strong_count() > 0);
    let turn = turns.get(view).and_then(Weak::upgrade).unwrap_or_default();
    turns.insert(view.to_owned(), Arc::downgrade(&turn));
    turn
}

/// Makes one attempt to refresh a view: it chooses the input versions, plans the query if necessary, and commits.
///
/// `first_wanted` keeps the lineage that the first attempt tried to commit. A failing attempt may also set
/// `request.is_outgrown`, which requests a retry.
async fn attempt(
    context: &Context,
    table: &str,
    request: &RefreshRequest,
    first_wanted: &mut Option<Lineage>,
) -> Result<Outcome> {
    // The view is read before its inputs, so that their versions are at least as new as those that it has recorded.
    let (spec, current) = match &request.new {
        Some(new) => (new.spec.clone(), None),
        None => {
            let current = scan_table(context, table, None).await?;
            (stored_spec(table, &current)?, Some(current))
        }
    };
    let mut view = ViewQuery::new(context, spec)?;
    let writer = context.engine.host.writer().await?;
    view.context.refresh_started = Some(RefreshStart::now(&writer.options.clock));
    view.writer = Some(writer);
    let previous = current
        .as_ref()
        .map(|current| Lineage::of(&current.snapshot))
        .transpose()?
        .flatten();
    check_definition(&view, previous.as_ref(), request)?;

    // The inputs come from the recorded lineage if its fingerprint still matches, and otherwise from planning the
    // query.
    let reader = context.engine.host.reader().await?;
    let (found, latest) = match &previous {
        Some(recorded) if has_same_inputs(&view, &reader, recorded).await? => {
            (recorded.clone(), None)
        }
        _ => {
            let latest = view.plan(&[]).await?;
            (latest.lineage.clone(), Some(latest))
        }
    };

    // Each input is read at the version that the caller or `input_versions` chose, and otherwise at its latest one.
    let (versions, notes) = match &request.versions {
        Some(versions) => (versions.clone(), Vec::new()),
        None => input_versions(context, table, &found).boxed().await?,
    };
    let mut chosen = found.inputs.clone();
    for input in &mut chosen {
        if let Some(version) = versions.get(&input.id) {
            input.version = *version;
        } else if latest.is_none() {
            input.version = reader.snapshot(&input.name, None).await?.version.0;
        }
    }

    // There is nothing to do if the view has read these versions, and its rows were not changed since. Only a recorded
    // lineage has `refresh` set, so a lineage that was just planned never returns here.
    if let Some((last, current)) = found.refresh.as_ref().zip(current.as_ref())
        && chosen == found.inputs
        && !request.is_full
        && !is_modified(current, 0).await?
    {
        let outcome = no_new_input(table)?
            .with_notes(notes)
            .with_notes(last.warnings.clone());
        return Ok(outcome.with_column(FULL_REFRESH_REASON, last.obstacle.clone()));
    }

    // A plan of the latest versions is reused if those are the chosen ones.
    let planned = match latest.filter(|_| chosen == found.inputs) {
        Some(latest) => latest,
        None => view.plan(&chosen).await?,
    };

    // Another version of a permanent view may read other tables than those that were found, so the fingerprint is
    // recorded only if every permanent view is read at the version that was found.
    let is_settled = found
        .inputs
        .iter()
        .zip(&chosen)
        .all(|(found, chosen)| !is_permanent_view(found) || found == chosen);
    let prepared = PreparedRefresh {
        fingerprint: fingerprint(&view, &reader, &planned.lineage)?.filter(|_| is_settled),
        view,
        planned,
        current,
        previous,
        notes,
    };
    prepared.finish(request, first_wanted).boxed().await
}

/// Checks that this refresh may run the view's definition, if that has changed since the last refresh.
///
/// Triggered refreshes run without a caller, so an admin must first run a changed definition that has a trigger. A
/// refresh at versions that its caller has chosen never runs a changed definition.
fn check_definition(
    view: &ViewQuery,
    previous: Option<&Lineage>,
    request: &RefreshRequest,
) -> Result<()> {
    let (context, table) = (&view.context, &view.spec.name);
    let last = previous.and_then(|lineage| lineage.refresh.as_ref());
    let is_redefined = last.is_none_or(|last| last.definition != definition_digest(&view.spec));

    if is_redefined && trigger(&view.spec).is_some() {
        context
            .caller
            .require_on(Permission::Admin, table)
            .map_err(|error| {
                error.with_hint(
                    "a new trigger needs the admin role; declare the view again without it",
                )
            })?;
    }

    let is_other = request
        .definition
        .as_ref()
        .is_some_and(|wanted| *wanted != definition_digest(&view.spec));
    if is_other || (is_redefined && request.versions.is_some()) {
        let message = format!("view {table}: its definition has changed since its last refresh");
        return Err(
            Error::new(Code::InvalidSpec, message).with_hint("run REFRESH MATERIALIZED VIEW")
        );
    }
    Ok(())
}

/// A refresh whose query is planned at the chosen versions, and that is ready to commit.
struct PreparedRefresh {
    view: ViewQuery,
    planned: Planned,
    /// The digest that lets the next refresh skip planning. It is `None` if that refresh must plan again.
    fingerprint: Option<String>,
    /// The view's table, unless it is being created or replaced.
    current: Option<Scan>,
    /// The lineage that this table has recorded.
    previous: Option<Lineage>,
    notes: Vec<String>,
}

impl PreparedRefresh {
    /// Commits the refresh, unless a concurrent refresh has already done its work.
    async fn finish(
        mut self,
        request: &RefreshRequest,
        first_wanted: &mut Option<Lineage>,
    ) -> Result<Outcome> {
        let (context, table) = (self.view.context.clone(), self.view.spec.name.clone());

        // This call clears `is_outgrown`, and returns a replacement for the table if its columns need new types.
        let retyped = self.planned.columns.adopt_types(
            &mut self.view,
            request.new.is_none(),
            &request.is_outgrown,
            &mut self.planned.lineage.inexact,
        )?;
        // A refresh that skips planning can repeat only the stored warnings, which are those of `columns`. After any
        // other warning, or a change of types, the next refresh must therefore plan again.
        if retyped.is_some() || !context.warnings.all().is_empty() {
            self.fingerprint = None;
        }

        let lineage = self.lineage()?;
        self.notes.append(&mut self.planned.columns.warnings);
        let obstacle = self.planned.obstacle();
        let appends = self
            .planned
            .stream
            .as_ref()
            .is_some_and(|stream| stream.appends);
        let mut refresh = Refresh::new(self.view, self.planned, request.is_full);

        // If a concurrent refresh has read the versions that the first attempt wanted, this refresh is complete. A
        // retry thus does not have to chase inputs that keep changing.
        let wanted = first_wanted.get_or_insert_with(|| lineage.clone());
        let mut is_current = false;
        if let Some(current) = self
            .current
            .as_ref()
            .filter(|_| !request.is_full && retyped.is_none())
            && let Ok(recorded) = continued_lineage(current, &lineage).await?
        {
            is_current = has_read(&recorded, wanted) || has_read(&recorded, &lineage);
            refresh.has_same_tables = table_versions(&recorded).eq(table_versions(&lineage));
        }

        let outcome = if is_current {
            no_new_input(&table)?
        } else {
            if let Some(current) = self.current.as_ref().filter(|_| !appends)
                && is_modified(current, 0).await?
            {
                // The table was changed outside of a refresh. An erasure that only deleted history leaves its rows
                // correct, so the refresh warns only if a comparison fails to show that.
                let comparison = compare(&context, &table).boxed().await;
                refresh.is_modified = !comparison.is_ok_and(|comparison| comparison.is_equal());
            }
            let new = retyped.or_else(|| request.new.clone());
            refresh.commit(new, self.previous, lineage).boxed().await?
        };
        Ok(outcome
            .with_notes(self.notes)
            .with_column(FULL_REFRESH_REASON, obstacle))
    }

    /// Builds the lineage that the view's commit records.
    fn lineage(&mut self) -> Result<Lineage> {
        if let Some(last) = self
            .previous
            .as_ref()
            .and_then(|lineage| lineage.refresh.as_ref())
        {
            self.planned.keep_view_origins(last);
        }

        let mut record = self
            .view
            .record(&self.planned.strategy.plan, &self.planned)?;
        record.view_origins = self.planned.view_origins.iter().cloned().collect();
        record.reads_files = self.planned.reads_files;
        record.obstacle = self.planned.obstacle();
        record.fingerprint = self.fingerprint.take();
        record.warnings.clone_from(&self.planned.columns.warnings);
        Ok(Lineage {
            refresh: Some(record),
            ..self.planned.lineage.clone()
        })
    }
}

/// Returns the id and version of each input that is a table, as opposed to a permanent view.
fn table_versions(lineage: &Lineage) -> impl Iterator<Item = (&str, u64)> {
    let tables = lineage
        .inputs
        .iter()
        .filter(|input| !is_permanent_view(input));
    tables.map(|table| (table.id.as_str(), table.version))
}

/// Returns whether a view has read exactly the wanted versions, or a later version of any input.
///
/// In the second case, committing the wanted versions would move that input back, which a view never does.
fn has_read(recorded: &Lineage, wanted: &Lineage) -> bool {
    let compare =
        |input: &LineageInput| Some(recorded.input(&input.id)?.version.cmp(&input.version));
    let orders: Option<Vec<_>> = wanted.inputs.iter().map(compare).collect();
    !wanted.has_other_inputs
        && orders.is_some_and(|orders| {
            orders.iter().all(|order| order.is_eq()) || orders.iter().any(|order| order.is_gt())
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lineage(versions: [(&str, u64); 2]) -> Lineage {
        let inputs = versions.map(|(id, version)| LineageInput {
            id: id.to_owned(),
            version,
            ..LineageInput::default()
        });
        Lineage {
            inputs: inputs.into(),
            ..Lineage::default()
        }
    }

    #[test]
    fn a_view_only_moves_forward() {
        let recorded = lineage([("a", 2), ("b", 2)]);
        assert!(has_read(&recorded, &recorded));
        assert!(has_read(&recorded, &lineage([("a", 1), ("b", 3)])));
        assert!(!has_read(&recorded, &lineage([("a", 2), ("b", 3)])));
        assert!(!has_read(&recorded, &lineage([("a", 2), ("recreated", 0)])));
    }
}
