//! Ends the special treatment of a seed's column once events have it (R-H15).

use tidegate_change::spec::{AbsentFields, ColumnMark, ResolvedSpec, SourceFormat};

use crate::findings::Findings;

impl Findings {
    /// The spec without the marks that these events disprove; None if it stays.
    #[must_use]
    pub fn without_seed_marks(&self, stored: &ResolvedSpec) -> Option<ResolvedSpec> {
        let spec = &stored.spec;
        let is_partial = !spec.ignore_null_updates.is_off() || spec.columns_to_update.is_some();
        // An event that lists only its changes cannot show that its source lacks a column.
        let lists_changes = spec.absent_fields == AbsentFields::Keep
            || (is_partial && !self.has_fixed_fields)
            || matches!(
                spec.source.format,
                SourceFormat::Envelope | SourceFormat::GoldenGate
            );
        let mut next = None;
        for name in stored.columns.iter().map(|known| &known.column.name) {
            if spec.has_mark(name, ColumnMark::Seeded)
                && (lists_changes || self.unseeded.contains(name))
            {
                let next = next.get_or_insert_with(|| stored.clone());
                next.spec
                    .properties
                    .remove(&ColumnMark::Seeded.property(name));
            }
        }
        next
    }
}
