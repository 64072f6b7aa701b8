//! The version to restore.

use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::spec::TableMode;
use tidegate_change::{Code, Error, Kind, Result, TableVersion};
use tidegate_delta::actions::CommitInfo;
use tidegate_delta::{DeltaLog, TableDefinition, TableSnapshot};

use super::OPERATION;
use super::actions::only_in;
use crate::coordinator::Reconciler;
use crate::coordinator::log::presence;
use crate::coordinator::log::references::files_of_version;
use crate::coordinator::log::resolved_spec;
use crate::coordinator::reconcile::foreign::{self, Tail};
use crate::metadata::{TableId, TableState};

/// Files whose existence is checked concurrently.
const CONCURRENT_CHECKS: usize = 16;

impl Reconciler {
    /// Reads a version and checks that it can be restored.
    pub(crate) async fn restore_target(
        &self,
        id: &TableId,
        table: &TableState,
        version: TableVersion,
    ) -> Result<TableSnapshot> {
        let log = self.cluster.log(table)?;
        let current = self.cluster.head_snapshot(id, table).await?;
        crate::format::check_table(&table.name, &current)?;
        let head = current.version;
        if version > head {
            return Err(Error::new(
                Code::InvalidVersion,
                format!("version {version} does not exist; the latest is {head}"),
            ));
        }
        let erasures = tidegate_apply::erasure::Erasures::of(&current)?;
        if erasures.file.is_some() && erasures.start.is_none_or(|start| version.0 < start.version) {
            return Err(Error::new(
                Code::Expired,
                format!("version {version} is older than the last erasure"),
            ));
        }
        // A vacuum that has started may still be deleting the files of older versions.
        let oldest = self.cluster.table(id).await?.oldest_kept;
        if version < oldest {
            return Err(Error::new(
                Code::Expired,
                format!(
                    "version {version} was vacuumed; the oldest version that can be restored is {oldest}"
                ),
            ));
        }
        let target = log.snapshot(Some(version)).await?;
        require_reconciled(id, &table.name, &log, &target).await?;
        require_files(&log, &target).await?;
        Ok(target)
    }

    /// The version to which another engine restored the table after `before`, if `after` still equals it.
    ///
    /// Such a restore brings back the rows but not Tidegate's domains, so a restore of our own completes it.
    pub(crate) async fn foreign_restore(
        &self,
        id: &TableId,
        table: &TableState,
        before: &TableSnapshot,
        after: &TableSnapshot,
    ) -> Result<Option<TableVersion>> {
        let log = self.cluster.log(table)?;
        let Some(info) = last_restore(&log, before.version, after.version).await? else {
            return Ok(None);
        };
        let named = info
            .operation_parameters
            .get("version")
            .and_then(|text| text.parse().ok())
            .map(TableVersion);
        let version = match named {
            Some(version) => Some(version),
            None => last_equal(&log, before.version, after).await?,
        };
        let Some(version) = version else {
            return Ok(None);
        };
        match self.restore_target(id, table, version).await {
            Ok(target) => Ok(is_equal(&target, after).then_some(version)),
            Err(error) if error.kind() == Kind::Unavailable => Err(error),
            Err(error) => {
                tracing::warn!(table = table.name, %error, "another engine's restore is reconciled row by row");
                Ok(None)
            }
        }
    }
}

/// Rejects a version whose hidden state does not describe its rows.
async fn require_reconciled(
    id: &TableId,
    name: &str,
    log: &DeltaLog,
    target: &TableSnapshot,
) -> Result<()> {
    let Tail::Foreign(own, change) = foreign::tail(log, target.version).await? else {
        return Ok(());
    };
    let base = log.snapshot(Some(own)).await?;
    let is_append = resolved_spec(name, &base)?.spec.mode == TableMode::Append;
    let keeps_rows = only_in(&base, target).next().is_none()
        && (is_append || base.files.len() == target.files.len());
    if keeps_rows && foreign::check_declared(id, &base, target).is_ok() {
        return Ok(());
    }
    let message = format!(
        "version {} has changes by another engine ({change})",
        target.version
    );
    Err(Error::new(Code::InvalidVersion, message).with_hint(format!(
        "restore version {own}, or the INTEGRATE version that follows those changes"
    )))
}

async fn require_files(log: &DeltaLog, target: &TableSnapshot) -> Result<()> {
    let mut paths = files_of_version(target)?;
    // Missing runs of the key index and of the batch id archive are rebuilt.
    paths.retain(|path| !path.ends_with(".run"));
    let checks: Vec<_> = paths
        .iter()
        .map(|path| require_file(log, target.version, path))
        .collect();
    stream::iter(checks)
        .buffer_unordered(CONCURRENT_CHECKS)
        .try_collect()
        .await
}

async fn require_file(log: &DeltaLog, version: TableVersion, path: &str) -> Result<()> {
    if presence::is_there(log, path).await? {
        return Ok(());
    }
    Err(Error::new(
        Code::Expired,
        format!("version {version} cannot be restored: file {path} was deleted"),
    ))
}

async fn last_restore(
    log: &DeltaLog,
    own: TableVersion,
    head: TableVersion,
) -> Result<Option<CommitInfo>> {
    for version in (own.next().0..=head.0).rev().map(TableVersion) {
        let commit = log.read_commit(version).await?;
        if let Some(info) = commit
            .info()
            .filter(|info| info.operation.as_deref() == Some(OPERATION))
        {
            return Ok(Some(info.clone()));
        }
    }
    Ok(None)
}

/// The latest version up to `last` that equals `wanted`: a restore by timestamp does not record its version.
async fn last_equal(
    log: &DeltaLog,
    last: TableVersion,
    wanted: &TableSnapshot,
) -> Result<Option<TableVersion>> {
    let mut checkpoints = log.contents().await?.checkpoints_after_gaps;
    let first = checkpoints.pop().unwrap_or_default();
    let mut snapshot = log.snapshot(Some(first)).await?;
    let mut found = None;
    while snapshot.version <= last {
        if is_equal(&snapshot, wanted) {
            found = Some(snapshot.version);
        }
        let commit = log.read_commit(snapshot.version.next()).await?;
        snapshot = snapshot.advance(commit.version, &commit.actions)?;
    }
    Ok(found)
}

fn is_equal(earlier: &TableSnapshot, later: &TableSnapshot) -> bool {
    earlier.files.len() == later.files.len()
        && only_in(earlier, later).next().is_none()
        && TableDefinition::conflict(earlier, later).is_none()
}
