//! The version of a mirrored table at the latest source transaction that its pipeline has recorded.

use tidegate_change::{Result, TableVersion};
use tidegate_cluster::metadata::{PIPELINE_PREFIX, State};
use tidegate_stream::checkpoint::parts::of_table;
use tidegate_stream::checkpoint::{CompletedTable, StateKind};

use crate::saved::parse_head;

/// Rows that were read from the database are ahead of the changes that the table has applied.
pub(super) const UNREACHED_ROWS: &str = "has rows that the log has not reached";

/// A table that a pipeline copies from a database.
#[derive(Clone, Debug)]
pub struct MirroredTable {
    /// The name of the pipeline.
    pub pipeline: String,
    /// The table at that pipeline's latest recorded transaction.
    pub point: Point,
    /// Why its latest version equals its source at no transaction. Unlike the point, this changes with every batch.
    pub(super) inexactness: Option<&'static str>,
}

/// How a table relates to a source transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Point {
    /// This version has exactly the transactions up to it. Within one [`State`], all tables of a pipeline agree on it.
    Exact(TableVersion),
    /// This version has the changes up to it that are in the log. The reason says which ones are not.
    Partial(TableVersion, String),
    /// No version has them, for this reason.
    NotReady(String),
    /// The table does not follow the database's log.
    Inexact,
    /// The table no longer receives changes, for this reason.
    Frozen(String),
}

/// None unless a pipeline copies the table from a database.
///
/// # Errors
/// `CORRUPT` for an invalid checkpoint.
pub fn mirrored_table(state: &State, table: &str) -> Result<Option<MirroredTable>> {
    let Some((id, stored)) = state.table_named(table) else {
        return Ok(None);
    };
    let mut frozen = None;
    for (pipeline, record) in &state.pipelines {
        let parts = of_table(record.parts.saved(), table);
        let last_batch = stored
            .offsets
            .get(&format!("{PIPELINE_PREFIX}{pipeline}:batch"))
            .copied();
        if parts.is_empty() && last_batch.is_none() {
            continue;
        }
        let checkpoint = parse_head(&record.checkpoint)?.with_parts(&parts)?;
        let progress = checkpoint.tables.get(table).cloned().unwrap_or_default();
        let has_same_name_only =
            last_batch.is_none() && progress.id.as_ref().is_some_and(|known| known != id);
        let kind = checkpoint.state_of(table);
        let status = checkpoint.table_status(table);
        let is_logged = status.is_exact;
        let is_mirrored = is_logged || kind.is_some() || status.source_position.is_some();
        if has_same_name_only || !is_mirrored {
            continue;
        }
        if let Some(kind @ (StateKind::Excluded | StateKind::Retired)) = kind {
            if last_batch.is_some() || progress.id.is_some() {
                let reason = format!("table {table} is {}, and receives no changes", kind.name());
                frozen = Some(MirroredTable {
                    pipeline: pipeline.clone(),
                    point: Point::Frozen(reason),
                    inexactness: None,
                });
            }
            // Another pipeline may have taken the table over.
            continue;
        }
        let recorded = progress
            .ahead
            .or(progress.completed)
            .filter(|recorded| recorded.id == *id);
        let point = match (progress.obstacle, recorded) {
            (Some(obstacle), _) => Point::NotReady(obstacle),
            _ if kind == Some(StateKind::NotFollowed) => {
                Point::NotReady(format!("table {table} is not followed"))
            }
            (None, Some(recorded)) if recorded.is_exact && is_logged => {
                Point::Exact(latest_equivalent(&recorded, last_batch, stored.head))
            }
            (None, Some(recorded)) if status.is_partly_logged && !recorded.is_exact => {
                let reason = format!(
                    "the database's log lacks some changes of table {table}; if it has no key, those are its updates and \
                     deletes, which REPLICA IDENTITY FULL adds"
                );
                Point::Partial(
                    latest_equivalent(&recorded, last_batch, stored.head),
                    reason,
                )
            }
            _ if progress.error.is_some() => Point::NotReady(format!("table {table} has an error")),
            _ if is_logged || kind == Some(StateKind::Copying) => {
                Point::NotReady(format!("table {table} is being copied"))
            }
            _ => Point::Inexact,
        };
        let inexactness = status.log_extent.and_then(|extent| match extent {
            Ok(extent) => (extent.read_position > extent.table_position).then_some(UNREACHED_ROWS),
            Err(reason) => Some(reason),
        });
        return Ok(Some(MirroredTable {
            pipeline: pipeline.clone(),
            point,
            inexactness,
        }));
    }
    Ok(frozen)
}

/// Later versions have the same transactions until the pipeline commits again. The latest of them is preferred, because
/// an erasure or a vacuum may have deleted the recorded one. A batch's number is the version that it was planned as.
pub(super) fn latest_equivalent(
    recorded: &CompletedTable,
    last_batch: Option<i64>,
    head: Option<TableVersion>,
) -> TableVersion {
    let has_later_batch = last_batch > Some(recorded.version.0.cast_signed());
    head.filter(|_| !has_later_batch)
        .unwrap_or(recorded.version)
}

#[cfg(test)]
mod tests {
    use tidegate_cluster::metadata::TableId;

    use super::*;

    #[test]
    fn only_a_later_batch_keeps_a_view_from_the_latest_version() {
        let recorded = CompletedTable {
            id: TableId("t".to_owned()),
            version: TableVersion(5),
            is_exact: true,
        };
        let chosen = |last_batch| latest_equivalent(&recorded, last_batch, Some(TableVersion(8))).0;
        assert_eq!([None, Some(5), Some(6)].map(chosen), [8, 8, 5]);
    }
}
