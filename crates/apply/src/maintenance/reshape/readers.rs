//! Rewrites that Tidegate does not need itself, but without which another engine returns wrong rows.
//!
//! Only the coordinator decides on them, and tells the workers in [`ReshapeTask::reader_fix`](super::ReshapeTask). The
//! files of other engines stay as they are.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::spec::{ColumnChange, ResolvedSpec, SchemaEvolution};
use tidegate_change::{Result, types};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{Action, AddFile};

use super::Reshape;

/// What a rewrite removes from the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReaderFix {
    /// The types before a widening for which [`types::refines_to`] holds.
    NarrowTypes,
    /// Parquet column indexes. Trino skips pages with them, and then applies a deletion vector to the wrong rows.
    ColumnIndexes,
}

impl ReaderFix {
    pub(super) fn rewrites(self, file: &AddFile) -> bool {
        file.is_own() && (self == Self::NarrowTypes || file.may_have_column_index())
    }
}

impl Reshape {
    /// Like [`Self::between`], but also rewrites the files whose types the change makes too narrow.
    ///
    /// # Errors
    /// As [`Self::between`].
    pub fn with_wider_types(
        snapshot: &Arc<TableSnapshot>,
        before: &ResolvedSpec,
        after: &ResolvedSpec,
    ) -> Result<Option<Self>> {
        let needed = Self::between(snapshot, before, after)?;
        let fix = ReaderFix::NarrowTypes;
        if needed.as_ref().is_some_and(|own| !own.keeps_files())
            || after.spec.schema_evolution == SchemaEvolution::WidenTypes
            || !refines_column(before, after)?
            || !snapshot.files.iter().any(|file| fix.rewrites(file))
        {
            return Ok(needed);
        }
        Self::planned(snapshot, before, after, false, Some(fix))
    }

    /// The rewrite that must precede a batch's actions, if they give a deletion vector to a file with a column index.
    ///
    /// It takes all such files, because each rewrite builds the key index again.
    ///
    /// # Errors
    /// `CORRUPT` if the version's spec or domains cannot be read.
    pub fn before_vectors(
        snapshot: &Arc<TableSnapshot>,
        resolved: impl FnOnce() -> Result<ResolvedSpec>,
        actions: &[Action],
    ) -> Result<Option<Self>> {
        let fix = ReaderFix::ColumnIndexes;
        let is_misread = |action: &Action| match action {
            Action::Add(add) if add.is_misread_by_trino() => {
                let stored = snapshot.files.get(&add.path);
                stored.is_some_and(|file| fix.rewrites(file))
            }
            _ => false,
        };
        if !actions.iter().any(is_misread) {
            return Ok(None);
        }
        let resolved = resolved()?;
        Self::planned(snapshot, &resolved, &resolved, false, Some(fix))
    }

    /// The operation that the table's history shows.
    #[must_use]
    pub fn operation(&self) -> &'static str {
        match self.reader_fix {
            Some(ReaderFix::ColumnIndexes) => "REWRITE FILES",
            Some(ReaderFix::NarrowTypes) | None => "ALTER TABLE",
        }
    }
}

fn refines_column(before: &ResolvedSpec, after: &ResolvedSpec) -> Result<bool> {
    let changes = after.column_changes.get(before.column_changes.len()..);
    for old in before.columns.iter().map(|known| &known.column) {
        let name = ColumnChange::follow(changes.unwrap_or_default(), &old.name);
        if let Some(new) = name.and_then(|name| after.column(name))
            && new.column.type_name != old.type_name
            && !before.spec.excludes(&old.name)
            && types::has_leaf_change(
                &old.data_type()?,
                &new.column.data_type()?,
                types::refines_to,
            )
        {
            return Ok(true);
        }
    }
    Ok(false)
}
