//! Notes the fields of rows and of record keys, from which `evolve::shape` finds changes of the source.
//!
//! Names are read only where a cheap comparison with the previous record shows that they may have changed.

use std::collections::HashMap;

use tidegate_change::spec::SourceFormat;

use super::decoder::Decoder;
use super::image::unwrapped;
use super::record::{Record, RowFields};
use super::schema::Binding;
use crate::evolve::outlines::{LogPoint, RowOutline};
use crate::scan::Raw;

/// Which columns a row had, and how many other fields.
type RowColumns = (Vec<bool>, usize);

/// The outline of the last record whose names were read.
#[derive(Debug, Default)]
pub(super) struct LastOutline {
    row: Option<RowColumns>,
    /// The same for each source table of a merged table.
    rows: HashMap<String, RowColumns>,
    /// The number of commas in its key.
    key: Option<usize>,
    /// Whether the chunk spells out a NULL. Some writers omit those fields, so that their absence means nothing.
    has_nulls: Option<bool>,
}

fn is_debezium(format: SourceFormat) -> bool {
    matches!(format, SourceFormat::Debezium | SourceFormat::DebeziumFlat)
}

/// Whether JSON text has a member that is null. Inside a string, the quote before it would be escaped.
fn has_null_member(text: &str) -> bool {
    memchr::memmem::find_iter(text.as_bytes(), "null").any(|at| {
        let name = text[..at]
            .trim_end()
            .strip_suffix(':')
            .and_then(|rest| rest.trim_end().strip_suffix('"'));
        name.is_some_and(|name| !name.ends_with('\\'))
    })
}

impl Decoder<'_> {
    /// `source` is the record's source table, and `point` gives its position.
    #[inline]
    pub(super) fn observe_outline(
        &mut self,
        record: &Record<'_>,
        binding: Option<&Binding>,
        source: Option<&str>,
        point: impl FnOnce() -> Option<LogPoint>,
    ) {
        let Some(row) = &record.after else {
            return;
        };
        let change = &self.plan.change;
        let source = source.filter(|_| change.rules.by_source);
        let last = source.map_or(self.outline.row.as_ref(), |source| {
            self.outline.rows.get(source)
        });
        let is_known = last.is_some_and(|(columns, others)| {
            let is_examined = self.plan.lists_all_fields || is_debezium(change.source.format);
            !is_examined
                || (*others == row.unknown.len()
                    && row
                        .slots
                        .iter()
                        .map(Option::is_some)
                        .eq(columns.iter().copied()))
        });
        // Protobuf omits what is NULL.
        let is_whole = !record.is_partial
            && !change.holds_documents
            && binding.is_none_or(|own| !own.is_message);
        if is_whole && !is_known {
            self.observe_row(row, binding, source, point());
        }
        if let Some(key) = record.key {
            let commas = Some(memchr::memchr_iter(b',', key.0.as_bytes()).count());
            if std::mem::replace(&mut self.outline.key, commas) != commas {
                self.observe_key(key);
            }
        }
    }

    #[cold]
    fn observe_row(
        &mut self,
        row: &RowFields<'_>,
        binding: Option<&Binding>,
        source: Option<&str>,
        at: Option<LogPoint>,
    ) {
        let keeps_nulls = is_debezium(self.plan.change.source.format)
            && *self
                .outline
                .has_nulls
                .get_or_insert_with(|| has_null_member(self.text));
        let columns = (
            row.slots.iter().map(Option::is_some).collect(),
            row.unknown.len(),
        );
        let last = match source {
            Some(source) => self.outline.rows.insert(source.to_owned(), columns),
            None => self.outline.row.replace(columns),
        };
        if last.is_some() && !keeps_nulls && !self.plan.lists_all_fields {
            return;
        }

        let mut names = Vec::new();
        let scanned = row.text.members(|name, _| {
            names.push(name.decode()?);
            Ok(())
        });
        // The decoder reports a malformed row.
        if scanned.is_err() {
            return;
        }
        if source.is_none() {
            self.fields.observe_fields(&names);
        }
        if source.is_some() || keeps_nulls {
            let outline = RowOutline {
                source: source.unwrap_or_default().to_owned(),
                fields: self.fields.column_names(&names),
                at: at.filter(|_| keeps_nulls),
                defaults: binding
                    .filter(|_| source.is_some())
                    .map(|binding| binding.defaults.clone()),
            };
            self.fields.shape.add_outline(outline);
        }
    }

    #[cold]
    fn observe_key(&mut self, key: Raw<'_>) {
        let (plan, text) = (self.plan, unwrapped(key));
        let format = plan.change.source.format;
        // Only Debezium's record key is the primary key.
        if !is_debezium(format) || plan.change.holds_documents {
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
