//! Table keys that are not PostgreSQL's replica identity.
//!
//! A delete carries only the identity's columns. Debezium fills other NOT NULL columns with a zero value, which
//! would delete the wrong key.

use tidegate_change::WarningCode;
use tidegate_change::source::Place;

use super::decoder::Decoder;
use super::image::{Image, unwrapped};
use super::record::Record;
use super::source_block::plain;
use crate::scan::Raw;

fn is_filler(value: Raw<'_>) -> bool {
    let text = value.0.trim_matches('"');
    text.bytes().all(|byte| matches!(byte, b'0' | b'.' | b'-'))
        || matches!(
            text,
            "false" | "AA==" | "[]" | "{}" | "1970-01-01Z" | "00:00:00Z"
        )
        || text.starts_with("1970-01-01T00:00:00")
        || (text.starts_with('{') && text.contains("\"AA==\""))
}

impl Decoder<'_> {
    fn checks_identity(&self, record: &Record<'_>) -> bool {
        self.plan.change.source.check_delete_keys != Some(false)
            && record
                .source
                .as_ref()
                .is_some_and(|source| plain(source.connector) == Some("postgresql"))
    }

    /// The table's key columns that must come from the row, and that `is_identity` does not cover.
    fn keys_outside(&self, is_identity: impl Fn(usize) -> bool) -> impl Iterator<Item = usize> {
        self.plan.keys.iter().copied().filter(move |key| {
            let column = self.plan.columns.get(*key);
            !is_identity(*key)
                && column
                    .is_some_and(|column| column.default.is_none() && column.metadata.is_none())
        })
    }

    /// The key column of a delete that holds a filler instead of the deleted row's value.
    pub(super) fn filler_key(
        &self,
        record: &Record<'_>,
        key: Option<&Image<'_>>,
        before: &Image<'_>,
        before_text: Option<&str>,
    ) -> Option<usize> {
        let has_filler = |column: &usize| before.raw(*column).is_some_and(is_filler);
        if !self.plan.keys.iter().any(has_filler) || !self.checks_identity(record) {
            return None;
        }
        let mut fields = Vec::new();
        let scanned = Raw(before_text?).members(|name, value| {
            let name = name.decode()?;
            if !self.plan.change.is_control(&name) {
                fields.push((self.fields.column(&name), value));
            }
            Ok(())
        });
        scanned.ok()?;
        let is_table_key =
            |column: Option<usize>| column.is_some_and(|column| self.plan.keys.contains(&column));
        let others = fields
            .iter()
            .filter(|(column, value)| !is_table_key(*column) && !value.is_null());
        let key = key.filter(|_| {
            record
                .key
                .is_some_and(|key| unwrapped(key).starts_with('{'))
        });
        let is_identity = |column: usize| key.is_some_and(|key| key.raw(column).is_some());
        let suspect = self.keys_outside(is_identity).find(has_filler)?;
        // A value outside the identity shows REPLICA IDENTITY FULL, unless it is a column default. That is trusted
        // for a key of zero, which is common, but not for an empty one.
        let values = others
            .clone()
            .filter(|(column, value)| !column.is_some_and(is_identity) && !is_filler(*value))
            .count();
        let is_whole =
            values > usize::from(key.is_none()) && before.raw(suspect) != Some(Raw("\"\""));
        // Without a record key, a table key that starts the row is taken to be the primary key.
        let is_primary = key.is_none() && (values == 0 || is_table_key(fields.first()?.0));
        (!is_whole && !is_primary).then_some(suspect)
    }

    /// Warns, once per chunk, if an update without `before` could change the table's key unnoticed.
    pub(super) fn check_update_key(&mut self, record: &Record<'_>, place: Place) {
        if std::mem::replace(&mut self.has_checked_key, true) || !self.checks_identity(record) {
            return;
        }
        if let Some(text) = record
            .key
            .map(unwrapped)
            .filter(|text| text.starts_with('{'))
            && let Ok(key) = self.key_image(Raw(&text), None)
            && self
                .keys_outside(|column| key.raw(column).is_some())
                .next()
                .is_some()
        {
            let message = "`keys` is not the source's replica identity, so an update that changes a key leaves the old \
                row; use the primary key, or set REPLICA IDENTITY FULL";
            self.warn(WarningCode::KeyNotIdentity, message, place);
        }
    }
}
