//! Whether a table's rows changed after a version, or a view's rows after its last refresh.

use tidegate_apply::erasure::Erasures;
use tidegate_change::{Result, TableVersion, Warning, WarningCode};
use tidegate_delta::DeltaLog;
use tidegate_engine::lineage::{Lineage, changes_rows};
use tidegate_pipeline::Host;
use tidegate_query::Scan;

use crate::catalog::StoredView;

/// Whether a commit after `version` may have changed the rows of a table.
pub(crate) async fn has_changed_since(table: &Scan, version: u64) -> Result<bool> {
    let log = DeltaLog::new(table.root.clone());
    let first = Erasures::of(&table.snapshot)?.resume_at(version + 1);
    for later in first..=table.snapshot.version.0 {
        let commit = log.read_commit_if_there(TableVersion(later)).await?;
        if commit.is_none_or(|commit| commit.actions.iter().any(changes_rows)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether rows were written, erased or restored after the last refresh, and after the version `checked`.
pub(crate) async fn is_modified(view: &Scan, checked: u64) -> Result<bool> {
    match Lineage::of(&view.snapshot)?.and_then(|lineage| lineage.refresh) {
        Some(last) => has_changed_since(view, last.version.max(checked)).await,
        None => Ok(false),
    }
}

/// The warning for a materialized view whose rows were changed after its last refresh. None for any other table.
///
/// # Errors
/// `TABLE_NOT_FOUND`, or a storage error.
pub async fn modification_warning(host: &Host, table: &str) -> Result<Option<Warning>> {
    let (snapshot, spec) = host.sink.latest(table).await?;
    if StoredView::of(&spec)?.is_none_or(|stored| stored.is_streaming) {
        return Ok(None);
    }
    let root = host.sink.tables().reader().root(table)?;
    let message = format!(
        "view {table} was changed outside of a refresh, and can differ from its query until the next refresh undoes that"
    );
    Ok(is_modified(&Scan::new(root, snapshot), 0)
        .await?
        .then(|| Warning::new(WarningCode::ViewInexact, message)))
}
