//! Notes the fields of rows and of record keys, from which `evolve::shape` finds changes of the source.
//!
//! Names are read only where a cheap comparison with the previous record shows that they may have changed.

use tidegate_change::spec::SourceFormat;

use super::decoder::Decoder;
use super::image::unwrapped;
use super::record::{Record, RowFields};
use super::schema::Binding;
use crate::scan::Raw;

/// The outline of the last record whose names were read.
#[derive(Debug, Default)]
pub(super) struct LastOutline {
    /// Which columns its row had, and how many other fields.
    row: Option<(Vec<bool>, usize)>,
    /// The number of commas in its key.
    key: Option<usize>,
}

impl Decoder<'_> {
    #[inline]
    pub(super) fn observe_outline(&mut self, record: &Record<'_>, binding: Option<&Binding>) {
        let Some(row) = &record.after else {
            return;
        };
        if self.outline.row.is_none() || self.plan.lists_all_fields {
            self.observe_row(record, row, binding);
        }
        if let Some(key) = record.key {
            let commas = Some(memchr::memchr_iter(b',', key.0.as_bytes()).count());
            if std::mem::replace(&mut self.outline.key, commas) != commas {
                self.observe_key(key);
            }
        }
    }

    fn observe_row(&mut self, record: &Record<'_>, row: &RowFields<'_>, binding: Option<&Binding>) {
        use SourceFormat::{Canal, Debezium, DebeziumFlat, Flat, Maxwell};
        // The other formats, and Protobuf, may omit what is NULL or unchanged.
        let format = self.plan.change.source.format;
        let is_whole = matches!(format, Debezium | DebeziumFlat | Maxwell | Canal | Flat)
            && !record.is_partial
            && !self.plan.change.holds_documents
            && binding.is_none_or(|own| !own.is_message);
        let columns = || row.slots.iter().map(Option::is_some);
        let is_known = |(last, others): &(Vec<bool>, usize)| {
            *others == row.unknown.len() && columns().eq(last.iter().copied())
        };
        if !is_whole || self.outline.row.as_ref().is_some_and(is_known) {
            return;
        }
        self.outline.row = Some((columns().collect(), row.unknown.len()));
        let mut names = Vec::new();
        let scanned = row.text.members(|name, _| {
            names.push(name.decode()?);
            Ok(())
        });
        if scanned.is_ok() {
            self.fields.observe_fields(&names);
        }
    }

    #[cold]
    fn observe_key(&mut self, key: Raw<'_>) {
        let (plan, text) = (self.plan, unwrapped(key));
        let format = plan.change.source.format;
        // Only Debezium's record key is the primary key.
        if !matches!(format, SourceFormat::Debezium | SourceFormat::DebeziumFlat)
            || plan.change.holds_documents
        {
            return;
        }
        let Ok(image) = self.key_image(Raw(&text), None) else {
            return;
        };
        let has = |column: usize| image.raw(column).is_some();
        if plan.row_keys().next().is_none() || !plan.row_keys().all(has) {
            return;
        }
        let mut columns = plan.columns.iter().enumerate();
        match columns.find(|(at, _)| has(*at) && !plan.keys.contains(at)) {
            Some((_, column)) => {
                let found = (column.name.clone(), self.fields.here());
                self.fields.shape.extra_key.get_or_insert(found);
            }
            None => self.fields.shape.has_equal_key = true,
        }
    }
}
