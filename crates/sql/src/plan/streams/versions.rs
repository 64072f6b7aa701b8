//! The earlier and the new rows of streamed tables, for the batch of a flow and for a streaming table whose query spans
//! batches.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, TableScan, cast, ident, lit};
use tidegate_change::spec::ColumnChange;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::actions::Action;
use tidegate_engine::lineage::Lineage;
use tidegate_query::{FeedBounds, Scan};
use tidegate_stream::host::FeedRange;

use super::StreamSource;
use super::lookups::row_count;
use super::new_rows::Progress;
use crate::error::{from_datafusion, unsupported};
use crate::plan::Planner;
use crate::plan::lineage::column_changes;
use crate::plan::relations::Provider;
use crate::sources::{FEED_COLUMNS, StreamedRows, TableRows, inserts_only, scan_of};

/// How a streaming table whose query spans batches is brought up to date.
pub(crate) enum Continuation {
    /// By appending the rows of this plan.
    Append(Box<LogicalPlan>),
    /// Its query does more than add rows, as an aggregate does.
    Update,
    /// Its rows must be computed again, for this reason.
    Restart(String),
}

/// What the versions of a table did after one that was read.
struct Changes {
    /// The last version with the same rows. A compaction and a vacuum may have removed the files of earlier ones.
    unchanged_until: u64,
    removes_rows: bool,
}

impl Planner<'_> {
    /// The plan for one batch of a flow. With `history`, `DISTINCT` also compares the batch with the rows before it.
    pub(crate) async fn for_batch(
        &mut self,
        plan: LogicalPlan,
        history: Option<&FeedRange>,
    ) -> Result<LogicalPlan> {
        let mut earlier = None;
        if let Some(FeedRange {
            source,
            previous: Some(previous),
        }) = history
        {
            let last = self.scan_at(&source.name, source.version).await?;
            // The batch itself rejects an update or a delete.
            let Changes {
                unchanged_until, ..
            } = self
                .changes_after(&source.name, *previous, source.version)
                .await?;
            earlier = Some(self.rows_at(&source.name, unchanged_until, &last).await?);
        }
        let batch = self.streams.batch();
        let streams = Vec::from_iter(batch.map(|batch| Progress::of_batch(batch, earlier)));
        Ok(self.added_rows(&plan, &streams).await?.unwrap_or(plan))
    }

    /// How to continue a streaming table, given the plan of its query over all rows. `recorded` is its lineage, if that
    /// describes its current rows and definition.
    pub(crate) async fn continuation(
        &mut self,
        plan: &LogicalPlan,
        table: &str,
        stored: &Scan,
        recorded: Option<&Lineage>,
    ) -> Result<Continuation> {
        if !self.only_adds_rows(plan)? {
            return Ok(Continuation::Update);
        }
        let streams = match self.progress_of(table, stored, recorded).await {
            Err(error)
                if matches!(
                    error.code(),
                    Code::AppendOnly | Code::Expired | Code::NotRecorded | Code::SourceReset
                ) =>
            {
                return Ok(Continuation::Restart(error.to_string()));
            }
            streams => streams?,
        };
        // Without a record the versions are only inferred, so they must explain the stored rows.
        if recorded.is_none() {
            let earlier = self.earlier_rows(plan, &streams)?;
            let mut rows = self.execute(&earlier).await?;
            let mut count = 0;
            while let Some(batch) = rows.next_batch().await? {
                count += batch.num_rows() as u64;
            }
            if count != row_count(stored)? {
                return Ok(Continuation::Restart(
                    "its rows are not those of this query".to_owned(),
                ));
            }
        }
        let added = self.added_rows(plan, &streams).await?;
        Ok(added.map_or(Continuation::Update, |rows| {
            Continuation::Append(Box::new(rows))
        }))
    }

    async fn progress_of(
        &mut self,
        table: &str,
        stored: &Scan,
        recorded: Option<&Lineage>,
    ) -> Result<Vec<Progress>> {
        let mut streams = Vec::new();
        let opened: Vec<_> = self
            .streams
            .opened
            .iter()
            .cloned()
            .zip(self.streams.sources.clone())
            .collect();
        for (relation, source) in opened {
            let StreamSource::Table(source, _) = source else {
                return Err(unsupported("files in a query that spans batches"));
            };
            let latest = self.latest(&source).await?;
            let last = latest.snapshot.version.0;
            let read = match recorded {
                Some(recorded) => recorded
                    .input(&latest.snapshot.metadata.id)
                    .map(|input| input.version),
                None => self.inferred_version(table, stored, &source).await?,
            };
            if read > Some(last) {
                let message = format!("table {table} has already read a later version of {source}");
                return Err(Error::new(Code::CommitConflict, message));
            }
            let read = read.ok_or_else(|| {
                Error::new(
                    Code::SourceReset,
                    format!("it records no version of table {source}"),
                )
            })?;
            let Changes {
                unchanged_until,
                removes_rows,
            } = self.changes_after(&source, read, last).await?;
            if removes_rows {
                let message =
                    format!("STREAM({source}) expects only inserts, found an update or a delete");
                return Err(Error::new(Code::AppendOnly, message));
            }
            let new = if unchanged_until == last {
                StreamedRows::new(
                    format!("inserts into {source}"),
                    &relation.schema(),
                    Vec::new(),
                )
            } else {
                let bounds = FeedBounds {
                    start_version: Some((unchanged_until + 1).cast_signed()),
                    ..FeedBounds::default()
                };
                inserts_only(&source, &self.feed(&source, bounds).await?)?
            };
            streams.push(Progress {
                relation,
                new: Some(plan_of(Arc::new(new))?),
                earlier: Some(self.rows_at(&source, unchanged_until, &latest).await?),
            });
        }
        Ok(streams)
    }

    /// The version that a source had at a table's last batch. Earlier releases did not record which one they read.
    async fn inferred_version(
        &self,
        table: &str,
        stored: &Scan,
        source: &str,
    ) -> Result<Option<u64>> {
        const VERSIONS_MAX: usize = 100;
        let history = self.reader.history(table, Some(VERSIONS_MAX)).await?;
        let Some(batch) = history
            .iter()
            .find(|line| line.batch_id.is_some() && line.version <= stored.snapshot.version)
        else {
            return Ok(None);
        };
        let version = self
            .reader
            .log(source)?
            .last_version_until(batch.timestamp_ms)
            .await?;
        Ok(version.map(|version| version.0))
    }

    async fn changes_after(&self, table: &str, read: u64, last: u64) -> Result<Changes> {
        let log = self.reader.log(table)?;
        let mut changes = Changes {
            unchanged_until: last,
            removes_rows: false,
        };
        for version in read + 1..=last {
            let commit = log.read_commit_if_there(TableVersion(version)).await?;
            let commit = commit.ok_or_else(|| {
                Error::new(
                    Code::Expired,
                    format!("version {version} of table {table} has expired"),
                )
            })?;
            for action in &commit.actions {
                let adds = matches!(action, Action::Add(file) if file.data_change);
                let removes = matches!(action, Action::Remove(file) if file.data_change);
                if adds || removes {
                    changes.unchanged_until = changes.unchanged_until.min(version - 1);
                }
                changes.removes_rows |= removes;
            }
        }
        Ok(changes)
    }

    async fn scan_at(&self, table: &str, version: u64) -> Result<Scan> {
        if let Some(pinned) = self
            .pinned
            .get(table)
            .filter(|scan| scan.snapshot.version.0 == version)
        {
            return Ok(pinned.clone());
        }
        let snapshot = self
            .reader
            .readable_snapshot(table, Some(TableVersion(version)))
            .await?;
        Ok(Scan::new(self.reader.root(table)?, Arc::new(snapshot)))
    }

    /// The rows of a version, under the names that their columns have in a later one.
    async fn rows_at(&self, table: &str, version: u64, later: &Scan) -> Result<LogicalPlan> {
        let scan = self.scan_at(table, version).await?;
        let known = column_changes(&scan)?;
        let all = column_changes(later)?;
        let changes = all.strip_prefix(known.as_slice());
        let changes = changes
            .ok_or_else(|| Error::new(Code::SourceReset, format!("table {table} was restored")))?;
        let columns = scan
            .snapshot
            .schema()
            .arrow()
            .fields()
            .iter()
            .filter_map(|field| {
                let name = ColumnChange::follow(changes, field.name())?;
                Some(ident(field.name().to_ascii_lowercase()).alias(name.to_ascii_lowercase()))
            });
        let columns: Vec<_> = columns.collect();
        let rows = plan_of(Arc::new(TableRows::visible(table.to_owned(), scan)?))?;
        LogicalPlanBuilder::from(rows)
            .project(columns)
            .and_then(LogicalPlanBuilder::build)
            .map_err(from_datafusion)
    }
}

pub(in crate::plan) fn plan_of(rows: Provider) -> Result<LogicalPlan> {
    scan_of("__tidegate_rows".into(), rows)?
        .build()
        .map_err(from_datafusion)
}

/// Rows that can replace a relation. A column that was added after them is NULL.
pub(in crate::plan) fn conformed(rows: LogicalPlan, relation: &TableScan) -> Result<LogicalPlan> {
    let mut columns = Vec::new();
    for field in relation.projected_schema.fields() {
        let name = field.name();
        let find = |name: &str| rows.schema().field_with_unqualified_name(name).ok();
        let stored_feed_column =
            || find(&format!("source{name}")).filter(|_| FEED_COLUMNS.contains(&name.as_str()));
        let value = match find(name).or_else(stored_feed_column) {
            Some(found) if found.data_type() == field.data_type() => ident(found.name()),
            Some(found) => cast(ident(found.name()), field.data_type().clone()),
            None => lit(ScalarValue::try_from(field.data_type()).map_err(from_datafusion)?),
        };
        columns.push(value.alias(name));
    }
    let rows = LogicalPlanBuilder::from(rows).project(columns);
    rows.and_then(|rows| rows.alias(relation.table_name.clone())?.build())
        .map_err(from_datafusion)
}
