//! Lets stopped pipelines and flows skip an erasure's deletes, because the cascade erases those rows in their tables.

use std::collections::BTreeSet;

use arrow::array::AsArray;
use futures::{StreamExt, TryStreamExt};
use tidegate_apply::erasure::{Erasures, RowTest};
use tidegate_change::row_digest::row_digests;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::actions::Action;
use tidegate_delta::cdc::{CHANGE_TYPE, change_type};
use tidegate_delta::feed::{self, VersionRange};
use tidegate_delta::{DeltaLog, TableSnapshot};

use super::Cascade;
use super::values::Carried;
use crate::lineage::changes_rows;
use crate::privacy::cascaded::{Cascaded, is_erasure};

impl Cascade<'_, '_> {
    /// Records the versions before the start of a table's history that its readers do not need.
    pub(super) async fn skip_deletes(&self, table: &str) -> Result<()> {
        let snapshot = self.eraser.tables.cluster().snapshot(table).await?;
        let erasures = Erasures::of(&snapshot)?;
        let step_of = |name: &str| self.steps.iter().find(|step| step.table == name);
        let mut readers = self.eraser.pipelines()?.feed_readers(table)?;
        readers.retain(|name| step_of(name).is_some_and(|step| step.untraced_input.is_none()));
        let Some(start) = erasures.start.filter(|_| !readers.is_empty()) else {
            return Ok(());
        };
        let values = &self.request.values;
        let identifying = BTreeSet::from([values.names()]);
        let erased = Carried {
            values,
            carriers: step_of(table).map_or(&identifying, |step| &step.carriers),
        };
        let log = self.eraser.tables.current_reader().await?.log(table)?;
        let mut first = start.version;
        while first > 0 && is_needless(&log, &snapshot, TableVersion(first - 1), &erased).await? {
            first -= 1;
        }
        // The previous erasure has deleted versions that changed nothing.
        if let Some(earlier) = erasures
            .earlier_start
            .filter(|earlier| earlier.version >= first)
        {
            first = first.min(earlier.unchanged_from);
        }
        let allow = |record: &mut Cascaded| {
            record.skipped.retain(|name, _| step_of(name).is_some());
            for reader in &readers {
                record.skip(reader, first..start.version + 1);
            }
        };
        self.record(table, &allow).await
    }
}

/// Whether a version changes only erased rows. Another request's unfinished erasure deletes others.
async fn is_needless(
    log: &DeltaLog,
    latest: &TableSnapshot,
    version: TableVersion,
    erased: &Carried<'_>,
) -> Result<bool> {
    let Some(commit) = log.read_commit_if_there(version).await? else {
        return Ok(false);
    };
    if commit
        .actions
        .iter()
        .any(|action| matches!(action, Action::Metadata(_)))
    {
        return Ok(false);
    }
    if !commit.actions.iter().any(changes_rows) {
        return Ok(true);
    }
    if !is_erasure(&commit.actions) {
        return Ok(false);
    }
    match Box::pin(changes_only_erased_rows(log, latest, version, erased)).await {
        // A former owner of the job may delete the version's files while they are read.
        Err(error)
            if matches!(
                error.code(),
                Code::Expired | Code::NotFound | Code::NotRecorded
            ) =>
        {
            Ok(false)
        }
        answer => answer,
    }
}

async fn changes_only_erased_rows(
    log: &DeltaLog,
    latest: &TableSnapshot,
    version: TableVersion,
    erased: &Carried<'_>,
) -> Result<bool> {
    let range = VersionRange {
        first: version,
        last: version,
    };
    let mut changes = Box::pin(feed::changes(log, latest, range))
        .await?
        .into_stream()
        .boxed();
    // Without a key, the feed also deletes and inserts the other rows of each rewritten file. Their digests cancel.
    let mut balance = 0_i128;
    while let Some(rows) = changes.try_next().await? {
        let is_erased = erased.matches(&rows)?;
        let types = rows
            .column_by_name(CHANGE_TYPE)
            .and_then(|types| types.as_string_opt::<i32>());
        let types = types.ok_or_else(|| Error::internal("the feed has no change type"))?;
        let names = rows
            .schema_ref()
            .fields()
            .iter()
            .map(|field| field.name().as_str());
        let values = names
            .zip(rows.columns())
            .filter(|(name, _)| *name != CHANGE_TYPE);
        for (row, digest) in row_digests(values, rows.num_rows(), 0)?
            .into_iter()
            .enumerate()
        {
            match types.value(row) {
                _ if is_erased.value(row) => {}
                change_type::INSERT => balance += i128::from(digest),
                change_type::DELETE => balance -= i128::from(digest),
                _ => return Ok(false),
            }
        }
    }
    Ok(balance == 0)
}
