//! Notices a source with several rows of one key: it gains more rows than its mirror does.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use futures::TryStreamExt;
use tidegate_change::spec::{SourceFormat, TableMode};
use tidegate_change::{Counters, TableSpec, Warning, WarningCode};
use tidegate_query::Rows;

use crate::events::{REMOVALS, has_type};

/// The rows that a feed added, less those that it removed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Growth(Arc<AtomicI64>);

impl Growth {
    /// None unless the table should have one row for each of the source's.
    pub(crate) fn of_mirror(spec: &TableSpec) -> Option<Self> {
        let is_mirror = spec.mode == TableMode::Cdc
            && spec.source.format == SourceFormat::Delta
            && spec.sequence_by.is_none()
            && spec.apply_as_deletes.is_none()
            && spec.apply_as_truncates.is_none()
            && spec.expectations.is_empty()
            && !spec.keeps_history()
            && !spec.is_soft_delete();
        is_mirror.then(Self::default)
    }

    /// Counts the rows as they are read.
    pub(crate) fn count(&self, rows: Rows) -> Rows {
        let (schema, total) = (Arc::clone(rows.schema()), Arc::clone(&self.0));
        let counted = rows.into_stream().and_then(move |batch| {
            let removals = has_type(&batch, &REMOVALS).map(|is_removal| {
                let net = is_removal.false_count() as i64 - is_removal.true_count() as i64;
                total.fetch_add(net, Ordering::Relaxed);
            });
            std::future::ready(removals.map(|()| batch))
        });
        Rows::new(schema, counted)
    }

    /// A warning if the table's counters, before and after the batch, show less growth.
    pub(crate) fn warning(&self, before: &Counters, after: &Counters) -> Option<Warning> {
        // Quarantined events and ties have warnings of their own.
        let explained = |own: &Counters| {
            (own.inserted + own.quarantined + own.ties).cast_signed() - own.deleted.cast_signed()
        };
        let excess = self.0.load(Ordering::Relaxed) - (explained(after) - explained(before));
        let message = "the source has several rows of one key, and the table keeps the one written last; unless the \
                       source deletes the others, add the columns that distinguish them to `keys`, or set sequence_by";
        (excess > 0).then(|| {
            Warning::new(WarningCode::DuplicateSourceKey, message).times(excess.cast_unsigned())
        })
    }
}
