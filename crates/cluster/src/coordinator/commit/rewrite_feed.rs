//! Keeps the feed of `change_data_feed: true` right for delta-rs when a restore, replacement or alter swaps whole files.
//!
//! If a commit without change files only adds or only removes a file that has a deletion vector, delta-rs 1.6 returns
//! the rows in that vector instead of the others. Such a commit gets change files, or else a warning.

use std::collections::HashMap;

use tidegate_change::spec::{ChangeKind, FeedMode, ResolvedSpec};
use tidegate_change::{AttemptId, Result, Warning, WarningCode, types};
use tidegate_delta::actions::Action;
use tidegate_delta::feed::write_inferred_changes;
use tidegate_delta::{DeltaLog, TableSnapshot, properties};

use crate::coordinator::log::resolved_spec;

/// The most data that is copied to change files. The coordinator copies it alone, while the table's writers wait.
const COPIED_BYTES_MAX: u64 = 1 << 30;

/// The actions and the warning that a commit needs in addition.
#[derive(Default)]
pub(crate) struct RewriteFeed {
    pub(crate) change_files: Vec<Action>,
    pub(crate) warning: Option<Warning>,
}

impl RewriteFeed {
    /// Writes the change files, if any, for the `actions` that turn `before` into `after`.
    pub(crate) async fn write(
        table: &str,
        log: &DeltaLog,
        (before, after): (&TableSnapshot, &TableSnapshot),
        attempt: AttemptId,
        actions: &[Action],
    ) -> Result<Self> {
        let resolved = resolved_spec(table, after)?;
        // delta-rs rejects the feed of a table with column mapping.
        if resolved.spec.change_data_feed != FeedMode::True
            || after.property(properties::MAPPING_MODE) == Some("name")
            || !(has_misread_vector(actions) || narrows_columns(before, after))
        {
            return Ok(Self::default());
        }
        // The removed rows may have values that this commit hides.
        if !resolved.spec.hides_columns()
            && keeps_columns(before, after)
            && resolved_spec(table, before).is_ok_and(|stored| keeps_names(&stored, &resolved))
            && file_bytes(before) + file_bytes(after) <= COPIED_BYTES_MAX
            && let Some(files) = write_inferred_changes(log, after, attempt, actions).await?
        {
            return Ok(Self {
                change_files: files.into_iter().map(Action::Cdc).collect(),
                warning: None,
            });
        }
        let message = format!(
            "version {} has no change files, and delta-rs can return wrong changes for it; reload any consumer that \
             uses load_cdf, and continue after that version",
            before.version.next()
        );
        Ok(Self {
            change_files: Vec::new(),
            warning: Some(Warning::new(WarningCode::FeedNotPortable, message)),
        })
    }
}

fn has_misread_vector(actions: &[Action]) -> bool {
    let mut unpaired = HashMap::new();
    for action in actions {
        let (path, has_vector) = match action {
            Action::Cdc(_) => return false,
            Action::Add(add) if add.data_change => (&add.path, add.deletion_vector.is_some()),
            Action::Remove(remove) if remove.data_change => {
                (&remove.path, remove.deletion_vector.is_some())
            }
            _ => continue,
        };
        if unpaired.remove(path).is_none() {
            unpaired.insert(path, has_vector);
        }
    }
    unpaired.into_values().any(|has_vector| has_vector)
}

/// delta-rs casts earlier values to the latest type, so it reads 5.5 as 5.
fn narrows_columns(before: &TableSnapshot, after: &TableSnapshot) -> bool {
    before.schema().arrow().fields().iter().any(|old| {
        let new = after.schema().arrow().field_with_name(old.name());
        new.is_ok_and(|new| types::is_narrowed(old.data_type(), new.data_type()))
    })
}

fn keeps_columns(before: &TableSnapshot, after: &TableSnapshot) -> bool {
    before.metadata.partition_columns == after.metadata.partition_columns
        && before.schema().arrow().fields().iter().all(|old| {
            let new = after.schema().arrow().field_with_name(old.name());
            new.is_ok_and(|new| types::evolves_to(old.data_type(), new.data_type()))
        })
}

/// After a rename or a drop, a name may belong to another column.
fn keeps_names(before: &ResolvedSpec, after: &ResolvedSpec) -> bool {
    let mut changes = after
        .column_changes
        .iter()
        .skip(before.column_changes.len());
    changes.all(|change| change.kind == ChangeKind::Added)
}

fn file_bytes(snapshot: &TableSnapshot) -> u64 {
    let files = snapshot.files.iter();
    files.map(|file| file.size.unsigned_abs()).sum()
}
