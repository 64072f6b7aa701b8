//! What one version of a table says about its refreshes and its inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use arrow::datatypes::DataType;
use futures::future::BoxFuture;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::view::{Obstacles, Progress, ViewFacts};
use tidegate_change::{Code, Result, TableSpec, TableVersion};
use tidegate_cluster::metadata::PIPELINE_PREFIX;
use tidegate_delta::{Domain, TableSnapshot};

use crate::lineage::{Lineage, RefreshRecord, VIEW_DEFINITION, VIEW_PREFIX, column_id, trigger};
use crate::reader::{Reader, resolved_spec};

/// Tells whether a view would now be planned differently from the refresh that recorded a lineage.
pub type PlanCheck = fn(Reader, String, Lineage) -> BoxFuture<'static, Result<bool>>;

/// The property of a view with an active `SCHEDULE EVERY`: its period in seconds.
pub const SCHEDULE: &str = "view.schedule";

/// The period of a view's schedule. It needs a trigger, because that proves an admin's consent.
#[must_use]
pub fn schedule(spec: &TableSpec) -> Option<Duration> {
    let seconds = spec.properties.get(SCHEDULE)?.parse().ok()?;
    (seconds > 0 && trigger(spec).is_some()).then(|| Duration::from_secs(seconds))
}

/// The start of the next period. Periods count from the epoch, so that a view and its inputs become due together.
#[must_use]
pub fn next_period_ms(time_ms: i64, period: Duration) -> i64 {
    let period_ms = i64::try_from(period.as_millis()).unwrap_or(i64::MAX).max(1);
    (time_ms / period_ms + 1).saturating_mul(period_ms)
}

/// The obstacles of a view, without a failure that a later refresh has ended.
///
/// # Errors
/// `CORRUPT` if a domain is invalid.
pub fn obstacles(snapshot: &TableSnapshot) -> Result<Obstacles> {
    let mut stored: Obstacles = snapshot.domain(Domain::ViewObstacles)?;
    if stored.failure.is_some() {
        let refresh = Lineage::of(snapshot)?.and_then(|lineage| lineage.refresh);
        if stored.failed_after != refresh.map(|refresh| refresh.version) {
            stored.failure = None;
            stored.failed_after = None;
        }
    }
    Ok(stored)
}

/// The pipelines that have committed to a table.
#[must_use]
pub fn pipelines_of(snapshot: &TableSnapshot) -> Vec<&str> {
    let prefix = format!("{}/{PIPELINE_PREFIX}", snapshot.metadata.id);
    let positions = snapshot.transactions.keys();
    positions
        .filter_map(|name| name.strip_prefix(&prefix)?.strip_suffix(":batch"))
        .collect()
}

/// The id and the type of each column, by its name. The id tells a column from a later one of the same name.
type Columns = BTreeMap<String, (String, DataType)>;

fn columns_of(resolved: &ResolvedSpec, snapshot: &TableSnapshot) -> Columns {
    let fields = snapshot.schema().arrow().fields().iter();
    let columns = fields.map(|field| {
        let id = column_id(&resolved.column_changes, field.name());
        (field.name().clone(), (id, field.data_type().clone()))
    });
    columns.collect()
}

#[derive(Debug)]
pub(super) struct StoredTable {
    id: String,
    pub(super) version: TableVersion,
    /// The commit time of a logical view's version, or of a scheduled view's last refresh.
    time_ms: i64,
    columns: Columns,
    /// The pipelines that have written it.
    pub(super) pipelines: Vec<String>,
    /// None unless it is a materialized view.
    pub(super) view: Option<ViewFacts>,
    /// The tables that a view or a flow follows.
    pub(super) inputs: Vec<FollowedInput>,
    /// The names of its direct and indirect inputs.
    pub(super) sources: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct FollowedInput {
    pub(super) id: String,
    pub(super) name: String,
    /// A version without unread changes, and what a search has found after it.
    searched: Mutex<(TableVersion, Progress)>,
}

impl StoredTable {
    pub(super) async fn read(
        reader: &Reader,
        name: &str,
        snapshot: &TableSnapshot,
        plan_check: Option<PlanCheck>,
    ) -> Result<Self> {
        let resolved = resolved_spec(name, snapshot)?;
        let columns = columns_of(&resolved, snapshot);
        let spec = resolved.spec;
        let mut lineage = Lineage::of(snapshot)?.unwrap_or_default();
        let has_query = spec.properties.contains_key(VIEW_DEFINITION);
        let is_logical = name.starts_with(VIEW_PREFIX);
        let period = schedule(&spec).filter(|_| lineage.has_other_inputs);
        // A later commit, such as one of a comment, does not postpone a schedule.
        let version = match lineage.refresh.as_ref().filter(|_| period.is_some()) {
            Some(refresh) => TableVersion(refresh.version),
            None => snapshot.version,
        };
        let time_ms = match snapshot.in_commit_timestamp_ms {
            Some(time_ms) if version == snapshot.version => time_ms,
            _ if is_logical || period.is_some() => {
                let log = reader.log(name)?;
                match log.timestamp_of(version).await {
                    Err(error) if error.code() == Code::Expired => {
                        log.timestamp_of(snapshot.version).await?
                    }
                    found => found?,
                }
            }
            _ => 0,
        };
        let has_outdated_plan = match plan_check.filter(|_| has_query && !is_logical) {
            Some(check) => is_outdated(check, reader, name, &lineage).await?,
            None => false,
        };
        let last = lineage.refresh.as_ref();
        let untriggered = ViewFacts {
            has_outdated_plan,
            refresh_ms: last.and_then(|last| last.duration_ms),
            was_recomputed: last.is_some_and(|last| last.recompute_reason.is_some()),
            ..ViewFacts::default()
        };
        let view = match trigger(&spec) {
            _ if is_logical || !has_query => None,
            None => Some(untriggered),
            interval => Some(ViewFacts {
                interval,
                due_ms: period.map(|period| next_period_ms(time_ms, period)),
                obstacles: obstacles(snapshot)?,
                ..untriggered
            }),
        };
        let pipelines = Vec::from_iter(pipelines_of(snapshot).into_iter().map(str::to_owned));
        // A table that a statement filled once does not follow its inputs.
        if !has_query && pipelines.is_empty() {
            lineage.inputs.clear();
        }
        let sources = lineage.sources();
        let followed = lineage
            .inputs
            .into_iter()
            .filter(|input| !(has_query && input.is_fixed));
        let inputs = followed.map(|input| FollowedInput {
            id: input.id,
            name: input.name,
            searched: Mutex::new((TableVersion(input.version), Progress::Complete)),
        });
        Ok(Self {
            id: snapshot.metadata.id.clone(),
            version: snapshot.version,
            time_ms,
            columns,
            pipelines,
            view,
            inputs: inputs.collect(),
            sources,
        })
    }
}

/// Only a view of an earlier release is planned, and only once for each of its versions.
async fn is_outdated(
    check: PlanCheck,
    reader: &Reader,
    name: &str,
    lineage: &Lineage,
) -> Result<bool> {
    let last = lineage.refresh.as_ref();
    if last.is_none_or(RefreshRecord::is_planner_current) {
        return Ok(false);
    }
    match check(reader.clone(), name.to_owned(), lineage.clone()).await {
        Err(error) if error.code().is_io_failure() => Err(error),
        // Its inputs are gone or are files, so nothing shows that its plan was sound. Its next refresh decides.
        Err(error) => {
            tracing::debug!(view = name, %error, "failed to plan a view of an earlier release");
            Ok(true)
        }
        outdated => outdated,
    }
}

impl FollowedInput {
    /// Compares what was read with the table that has the input's name now. Each commit is searched once.
    ///
    /// A flow commits nothing for versions whose rows it filters out, so it also gives the version that it has `passed`.
    pub(super) async fn progress(
        &self,
        reader: &Reader,
        latest: &StoredTable,
        passed: Option<TableVersion>,
    ) -> Result<Progress> {
        if latest.id != self.id {
            return Ok(Progress::Dropped);
        }
        let searched = *self.searched.lock().unwrap_or_else(PoisonError::into_inner);
        let (version, known) = match passed {
            Some(passed) if passed > searched.0 => (passed, Progress::Complete),
            _ => searched,
        };
        if known != Progress::Complete || version >= latest.version {
            return Ok(known);
        }
        let searched = match Box::pin(self.first_change_ms(reader, version, latest)).await? {
            Some(since_ms) => (version, Progress::UnreadSince(since_ms)),
            None => (latest.version, Progress::Complete),
        };
        *self.searched.lock().unwrap_or_else(PoisonError::into_inner) = searched;
        Ok(searched.1)
    }

    /// When rows changed, or else when a column was found renamed, dropped or retyped.
    async fn first_change_ms(
        &self,
        reader: &Reader,
        after: TableVersion,
        latest: &StoredTable,
    ) -> Result<Option<i64>> {
        // A logical view has no rows, and each of its versions may have another query.
        if self.name.starts_with(VIEW_PREFIX) {
            return Ok(Some(latest.time_ms));
        }
        if let Some(time_ms) = reader
            .first_change_ms(&self.name, after, latest.version)
            .await?
        {
            return Ok(Some(time_ms));
        }
        let has_all_columns = match reader.snapshot(&self.name, Some(after)).await {
            Ok(earlier) => columns_of(&resolved_spec(&self.name, &earlier)?, &earlier)
                .iter()
                .all(|(name, column)| latest.columns.get(name) == Some(column)),
            Err(error) if error.code() == Code::Expired => false,
            Err(error) => return Err(error),
        };
        if has_all_columns {
            return Ok(None);
        }
        reader
            .log(&self.name)?
            .timestamp_of(latest.version)
            .await
            .map(Some)
    }
}
