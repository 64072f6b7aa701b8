//! Whether the lake still has the commits and the files that the metadata expects.

use object_store::ObjectStoreExt;
use tidegate_change::{Code, Digest, Error, Kind, Result, TableVersion};
use tidegate_delta::DeltaLog;

use crate::metadata::{Pending, TableId, TableState};

/// Whether the Delta log contains the commit that the metadata records as the head.
pub(crate) async fn has_head(table: &TableState, log: &DeltaLog) -> Result<bool> {
    let Some(head) = table.head else {
        return Ok(false);
    };
    let slot = log.read_slot(head).await?;
    Ok(slot.is_some_and(|slot| {
        table
            .head_digest
            .is_none_or(|known| known == Digest::of(&slot))
    }))
}

/// Whether the location holds a table with another id. A corrupt log is no evidence of that.
pub(crate) async fn is_replaced(id: &TableId, log: &DeltaLog) -> Result<bool> {
    match Box::pin(log.snapshot(None)).await {
        Ok(snapshot) => Ok(snapshot.metadata.id != id.0),
        Err(error) if error.kind() == Kind::Unavailable => Err(error),
        Err(_) => Ok(false),
    }
}

/// Whether a prepared commit must not be published: its version has expired, or its table was replaced.
pub(crate) async fn is_obsolete(
    id: &TableId,
    table: &TableState,
    pending: &Pending,
    log: &DeltaLog,
) -> Result<bool> {
    if has_head(table, log).await? {
        return Ok(false);
    }
    // ORDER: a slot that is empty after a later version was listed has been cleaned up.
    let is_passed = log.latest_version().await? > Some(pending.version);
    if is_passed && log.read_slot(pending.version).await?.is_none() {
        return Ok(true);
    }
    is_replaced(id, log).await
}

/// Refuses bytes of a slot that a second look does not show: damage on the way is no evidence.
pub(crate) async fn read_again(log: &DeltaLog, version: TableVersion, seen: &[u8]) -> Result<()> {
    match log.read_slot(version).await? {
        Some(again) if again == seen => Ok(()),
        _ => {
            let message =
                format!("version {version}: two reads of its commit returned different bytes");
            Err(Error::new(Code::Io, message))
        }
    }
}

/// Whether a file of the table is there.
pub(crate) async fn is_there(log: &DeltaLog, relative: &str) -> Result<bool> {
    let location = log.root().location(relative)?;
    match log.root().store().head(&location).await {
        Ok(_) => Ok(true),
        Err(object_store::Error::NotFound { .. }) => Ok(false),
        Err(e) => Err(tidegate_delta::error::failed(
            format!("failed to check {location}"),
            e,
        )),
    }
}
