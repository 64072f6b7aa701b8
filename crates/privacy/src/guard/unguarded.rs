//! Derives the guard's initial state for a table that has had no guarded batch, such as one of an earlier release.

use tidegate_change::spec::{ResolvedSpec, SourceFormat, TableMode};

use crate::masks::Masks;
use crate::row_ids::{RecordIdentity, has_row_ids};

/// A table before its first guarded batch.
#[derive(Debug)]
pub struct UnguardedTable<'a> {
    /// The table's spec.
    pub resolved: &'a ResolvedSpec,
    /// Whether the table has data files.
    pub has_files: bool,
    /// Whether records were erased from this table, and not from one that it replaces.
    pub has_erased_records: bool,
}

impl UnguardedTable<'_> {
    /// Chooses what identifies the table's records. Stored and erased records keep their identity.
    #[must_use]
    pub fn identity(&self) -> RecordIdentity {
        let is_new = !self.has_files && !self.has_erased_records;
        let is_unaffected =
            || is_new || RecordIdentity::NotHidden.omitted(self.resolved).is_empty();
        if self.resolved.spec.guards_rejects() && is_unaffected() {
            RecordIdentity::NotHidden
        } else {
            RecordIdentity::All
        }
    }

    /// Whether the table has defaults, row ids or digests of events that may reveal hidden values.
    #[must_use]
    pub fn may_reveal_values(&self, masks: Option<&Masks>) -> bool {
        let spec = &self.resolved.spec;
        let hidden = self.resolved.hidden();
        let mut names = self.resolved.columns.iter().map(|known| &known.column.name);
        let has_event_digests = !matches!(
            spec.source.format,
            SourceFormat::Flat | SourceFormat::Postgres
        );
        let has_row_digests = has_row_ids(spec)
            || (spec.mode == TableMode::Append && self.identity() == RecordIdentity::All);
        let has_digests = self.has_files && (has_event_digests || has_row_digests);
        has_clear_defaults(self.resolved, masks)
            || (has_digests && names.any(|name| hidden.get(name).is_some()))
    }
}

/// Whether an earlier release recorded the source's default of a hidden column.
fn has_clear_defaults(resolved: &ResolvedSpec, masks: Option<&Masks>) -> bool {
    let mut learned = resolved.clone();
    if resolved.spec.source.format != SourceFormat::Postgres {
        learned.spec.schema = None;
        let declared = resolved.spec.declared_names();
        learned
            .columns
            .retain(|known| !declared.contains(known.column.name.as_str()));
    }
    Masks::hide_defaults(masks, &mut learned)
}
