//! Rejects the upserts that would store NULL in a `NOT NULL` column, or in a key through an empty partition value.

use arrow::array::Array;
use arrow::buffer::BooleanBuffer;
use tidegate_change::source::InvalidEvent;
use tidegate_change::spec::TableMode;
use tidegate_change::{Code, Warning};
use tidegate_merge::EventKind;

use super::Classifier;
use super::classes::{Class, Part};
use crate::read::constraints::is_not_null;
use crate::read::empty_partitions::{empty_values, refusal_reason, stored_as_null};

const IS_NULL: &str = "the column is NOT NULL, but the value is NULL or missing; ALTER COLUMN ... DROP NOT NULL allows that";

impl Classifier {
    /// Rejects such upserts. It returns a warning for each other column in which an empty string becomes NULL.
    pub(super) fn check_nulls(
        &self,
        part: &Part<'_>,
        classes: &mut [Class],
        rejects: &mut Vec<InvalidEvent>,
    ) -> Vec<Warning> {
        let keys = self.layout.key_columns().zip(part.keys);
        let payload = self.layout.payload_columns();
        let payload =
            payload.filter_map(|column| Some((column, part.source.columns().get(column.source)?)));
        let mut refused = Vec::new();
        let mut emptied = Vec::new();
        for (column, values) in keys.chain(payload) {
            let name = column.name.as_str();
            if let Some(nulls) = values.nulls().filter(|_| is_not_null(&self.spec, name)) {
                refused.push((name, self.storing(part, name, !nulls.inner()), IS_NULL));
            }
            if let Some(empty) = empty_values(&self.spec, name, values) {
                let rows = self.storing(part, name, empty);
                match refusal_reason(&self.spec, name) {
                    Some(reason) => refused.push((name, rows, reason)),
                    None => emptied.push((name, rows)),
                }
            }
        }

        let upsert = Class::Change(EventKind::Upsert);
        for (name, rows, reason) in refused {
            for row in rows.set_indices() {
                if classes[row] == upsert {
                    classes[row] = Class::Rejected;
                    rejects.push(InvalidEvent {
                        field: Some(name.to_owned()),
                        detail: reason.into(),
                        ..self.reject(Code::InvalidValue, part, row)
                    });
                }
            }
        }

        let origin = &part.batch.origin;
        let warning = |(name, rows): (&str, BooleanBuffer)| {
            let mut rows = rows.set_indices().filter(|row| classes[*row] == upsert);
            let position = format!("{} {}", origin.file, origin.place(rows.next()?));
            Some(
                stored_as_null(name)
                    .at(position)
                    .times(1 + rows.count() as u64),
            )
        };
        emptied.into_iter().filter_map(warning).collect()
    }

    /// Those of `rows` whose value reaches the column. An event that omits it keeps the stored value, or the default.
    fn storing(&self, part: &Part<'_>, column: &str, rows: BooleanBuffer) -> BooleanBuffer {
        let only_inserts = matches!(self.spec.mode, TableMode::Append | TableMode::InsertOnly);
        let is_key = self.spec.keys.iter().any(|key| key == column);
        if is_key || (only_inserts && !self.defaults.contains_key(column)) {
            return rows;
        }
        match self.sets(part.batch, part.source, column) {
            Some(sets) => &rows & &sets,
            None => rows,
        }
    }
}
