//! The events of Debezium's MongoDB connector, as rows of a [table of documents](tidegate_change::spec::documents).
//!
//! An event has the document as text in `after`, and its id as text in the record's key. `extended_json` reads those
//! texts, and `id` gives equal ids one spelling. The row then takes the path of any other Debezium row.
//!
//! # Order
//!
//! The `source` block has no usable position. Its `ord` counts within a second of cluster time that the event lacks, its
//! `ts_ms` is the wall clock of a primary, the changes of a transaction share both, and snapshot rows have neither. What
//! the connector guarantees is its own order: it notes a position, sends the snapshot, and then sends every change after
//! that position, some of them again after a crash. Applied in that order, the last event of each id is right.
//!
//! So events are ordered by the envelope's `ts_ms`, when the connector sent them, and then by their offset. The offset
//! alone would not do, because `1` and `1.0` are one id but two Kafka keys, which can be in two partitions.
//!
//! # Shards
//!
//! A document that moves to another shard is inserted there and deleted here, in one transaction but in any order. Only the
//! table knows whether an inserted id already had a document. So a transaction's insert is marked as a key change to its own
//! id, which makes the merge check that (R-K10).

mod extended_json;
mod id;

use std::borrow::Cow;
use std::collections::HashMap;

use tidegate_change::source::{Place, SourceOperation};
use tidegate_change::spec::documents::{DOCUMENT, ID, ID_TYPE, SHARD_KEY};
use tidegate_change::{Result, WarningCode};

use super::decoder::Decoder;
use super::image::unwrapped;
use super::key_change::OLD_KEY;
use super::record::{Record, RowFields};
use super::source_block::{plain, whole};
use crate::order::{LogEntry, Member, PositionKind, Role};
use crate::scan::{Kind, Malformed, Raw, Scanned, Scanner};
use extended_json::Bson;

/// The Connect schema of an envelope whose rows have these columns, all of them text.
macro_rules! envelope_schema {
    ($first:literal $(, $column:literal)*) => {
        concat!(
            r#"{"fields":[{"field":"after","type":"struct","fields":[{"type":"string","field":""#, $first, r#""}"#,
            $(r#",{"type":"string","field":""#, $column, r#""}"#,)*
            "]}]}"
        )
    };
}
const SCHEMA: &str = envelope_schema!("_id", "_id_type", "doc");
const SHARDED_SCHEMA: &str = envelope_schema!("_id", "_id_type", "_shard_key", "doc");

const NO_FULL_DOCUMENT: &str = "the event lacks its full document; set the connector's capture.mode to \
    change_streams_update_full, and capture.mode.full.update.type to post_image, because a lookup misses a document \
    that was deleted meanwhile";
const NO_PRE_IMAGE: &str = "the event lacks the earlier document, which has its shard key; set the connector's \
    capture.mode to change_streams_update_full_with_pre_image, and enable changeStreamPreAndPostImages";
const REPEATED_ID: &str = "an _id was inserted or copied twice without a delete; if the collection is sharded by other \
    fields, its documents overwrite each other, so load a new table with source.shard_key; if the collection was dropped \
    or the connector restarted its snapshot, deleted documents can remain";

/// The field at fault, and what is wrong with it.
type Refusal = (&'static str, &'static str);

/// The columns of a row, with their values as JSON.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
struct Columns(Vec<(&'static str, String)>);

impl Columns {
    fn add(&mut self, name: &'static str, text: &str) {
        self.0
            .push((name, serde_json::Value::from(text).to_string()));
    }

    fn of_id(id: &Bson<'_>) -> Self {
        let (text, kind) = id::canonical(id);
        let mut columns = Self::default();
        columns.add(ID, &text);
        columns.add(ID_TYPE, kind);
        columns
    }

    fn to_object(&self) -> String {
        let members = self
            .0
            .iter()
            .map(|(name, value)| format!("\"{name}\":{value}"));
        format!("{{{}}}", Vec::from_iter(members).join(","))
    }
}

/// An event in the columns of its table.
struct DocumentRows {
    /// The id, as a record's key.
    key: String,
    before: Option<Columns>,
    after: Option<Columns>,
}

impl DocumentRows {
    fn of(
        record: &Record<'_>,
        operation: SourceOperation,
        shard_key: Option<&[String]>,
    ) -> Result<Self, Refusal> {
        // Protobuf without optional fields has an empty string for NULL.
        let texts = [record.before_text, record.after_text]
            .map(|raw| raw.and_then(Raw::string).filter(|text| !text.is_empty()));
        let before = parse("before", texts[0].as_deref())?;
        let after = parse("after", texts[1].as_deref())?;
        let is_delete = operation == SourceOperation::Delete;
        if after.is_none() && !is_delete {
            return Err(("after", NO_FULL_DOCUMENT));
        }
        let replaces = is_delete || operation == SourceOperation::Update;
        if shard_key.is_some() && replaces && before.is_none() {
            return Err(("before", NO_PRE_IMAGE));
        }

        // The key comes first, because the connector can exclude `_id` from documents.
        let in_document = || after.iter().chain(&before).find_map(|own| own.member(ID));
        let id = id_in_key(record).or_else(|| in_document().map(Columns::of_id));
        let id = id.ok_or((
            "key",
            "the event has no _id; keep the key of each Kafka record",
        ))?;

        let row = |document: &Bson<'_>| {
            let mut columns = id.clone();
            if let Some(fields) = shard_key {
                columns.add(SHARD_KEY, &id::shard_key(document, fields));
            }
            columns.add(DOCUMENT, &document.to_relaxed());
            columns
        };
        // The order of a key's changes is tracked through its row, so a delete needs one too.
        let before = before.filter(|_| is_delete || shard_key.is_some());
        let before = before
            .as_ref()
            .map(row)
            .or_else(|| is_delete.then(|| id.clone()));
        Ok(Self {
            key: id.to_object(),
            before,
            after: after.as_ref().map(row),
        })
    }
}

fn parse<'a>(field: &'static str, text: Option<&'a str>) -> Result<Option<Bson<'a>>, Refusal> {
    match text.map(Bson::parse) {
        None => Ok(None),
        Some(Ok(document @ Bson::Document(_))) => Ok(Some(document)),
        Some(_) => Err((field, "expected a document in MongoDB's Extended JSON")),
    }
}

/// The id in a record's key, which is `{"id": TEXT}` with or without a schema.
fn id_in_key(record: &Record<'_>) -> Option<Columns> {
    fn find<'a>(object: Raw<'a>, found: &mut Option<Cow<'a, str>>) -> Scanned<()> {
        object.members(|name, value| match name.plain() {
            Some("payload") if value.kind() == Kind::Object => find(value, found),
            Some("id") => {
                *found = value.string();
                Ok(())
            }
            _ => Ok(()),
        })
    }
    let key = unwrapped(record.key?);
    let mut text = None;
    find(Raw(&key), &mut text).ok()?;
    Some(Columns::of_id(&Bson::parse(&text?).ok()?))
}

/// The ids that a chunk has inserted and not deleted, each with the time and number of its insert. A copy has neither.
#[derive(Debug, Default)]
pub(super) struct Inserts(HashMap<(String, bool), [Option<i64>; 2]>);

impl Inserts {
    /// Whether an id is inserted a second time, or copied a second time. A resent insert has the same position.
    fn is_repeated(&mut self, key: &str, record: &Record<'_>, role: Role) -> bool {
        let position = record
            .source
            .as_ref()
            .map(|own| [own.ts_ms, own.ord].map(whole));
        let position = position.unwrap_or_default();
        match (plain(record.op), role) {
            (Some("c"), _) => {
                let earlier = self.0.insert((key.to_owned(), false), position);
                earlier.is_some_and(|earlier| earlier != position)
            }
            (Some("d"), _) => {
                self.0.remove(&(key.to_owned(), false));
                false
            }
            (_, Role::Initial { .. }) => {
                // A duplicate of one record has the same time, and a second document has the same or a later one.
                let sent = [whole(record.ts_ms), whole(record.offset)];
                let earlier = self.0.insert((key.to_owned(), true), sent);
                earlier.is_some_and(|earlier| earlier != sent)
            }
            _ => false,
        }
    }
}

fn entry_of(record: &Record<'_>, operation: SourceOperation) -> LogEntry<'static> {
    let sent_ms = whole(record.ts_ms);
    let source = record.source.as_ref();
    let mut entry = LogEntry::new(PositionKind::Counter, &[Member::from(sent_ms)]);
    entry.is_clock = true;
    entry.processed_ms = sent_ms;
    // Snapshot rows have no time of their own.
    let commit_micros = source
        .and_then(|own| own.commit_micros())
        .filter(|micros| *micros > 0);
    entry.commit_micros = commit_micros.or_else(|| sent_ms?.checked_mul(1000));
    // A converter that keeps NULL does not write the field's default, "false".
    let is_incremental = source.and_then(|own| own.snapshot).is_some_and(|marker| {
        marker.is_null() || matches!(plain(Some(marker)), Some("incremental" | "false"))
    });
    if operation == SourceOperation::Copy && !is_incremental {
        entry.role = Role::Initial { is_last: false };
        entry.copy_start = copy_start(record);
    }
    entry
}

/// The second of the oplog at which a row's snapshot began, or 0 if the connector had seen no change by then.
fn copy_start(record: &Record<'_>) -> Option<i64> {
    let source = record.source.as_ref()?;
    if whole(source.ord)? < 0 {
        return Some(0);
    }
    // Any other time is that of reading the row.
    whole(source.ts_ms).filter(|ms| ms % 1000 == 0)
}

impl Decoder<'_> {
    /// Adds an event of MongoDB's connector.
    pub(super) fn add_document(
        &mut self,
        mut record: Record<'_>,
        operation: SourceOperation,
        place: Place,
    ) -> Result<()> {
        let change = &self.plan.change;
        if !self
            .tables
            .select(record.source.get_or_insert_default())
            .is_taken()
        {
            return self.add_change(&mut record, operation, None, place);
        }
        if let Some(refusal) = &change.documents_refusal {
            return Err(refusal
                .duplicate()
                .context(format!("{} {place}", self.rows.source().file)));
        }
        let shard_key = change.source.shard_key.as_deref();
        let rows = match DocumentRows::of(&record, operation, shard_key) {
            Ok(rows) => rows,
            Err((field, detail)) => {
                self.rows.refuse_field(place, Some(field), detail);
                return Ok(());
            }
        };

        let entry = entry_of(&record, operation);
        let is_checked =
            shard_key.is_none() && change.holds_documents && self.plan.source_table.is_none();
        if is_checked && self.inserts.is_repeated(&rows.key, &record, entry.role) {
            self.warn(WarningCode::SharedKey, REPEATED_ID, place);
        }

        // Without a schema, an id that looks like a date would make its column one.
        let schema = shard_key.map_or(SCHEMA, |_| SHARDED_SCHEMA);
        let scanned = self.values.scan(self.plan, &mut Scanner::new(schema));
        scanned
            .map_err(|Malformed| tidegate_change::Error::internal("invalid schema of documents"))?;
        let old_key;
        let mut record = Record {
            key: Some(Raw(&rows.key)),
            before: rows
                .before
                .as_ref()
                .map(|row| self.document_row(row, &rows.key)),
            after: rows
                .after
                .as_ref()
                .map(|row| self.document_row(row, &rows.key)),
            has_schema: true,
            ..record
        };
        if self.may_be_move(&record) {
            old_key = format!("{{\"{OLD_KEY}\":{}}}", rows.key);
            record.headers = Some(Raw(&old_key));
        }
        self.add_change(&mut record, operation, Some(entry), place)
    }

    /// Whether an event is a transaction's insert. It must set every column, or it would wait for the old key's values.
    fn may_be_move(&self, record: &Record<'_>) -> bool {
        let sets_all = |row: &RowFields<'_>| {
            let mut columns = self.plan.columns.iter().zip(&row.slots);
            columns.all(|(column, slot)| slot.is_some() || column.metadata.is_some())
        };
        let place = record.transaction_place(self.plan);
        plain(record.op) == Some("c")
            && place.is_some_and(|place| place.id.is_some())
            && record.after.as_ref().is_some_and(sets_all)
    }

    /// Adds a record without a value to a table of documents.
    pub(super) fn add_document_tombstone(
        &mut self,
        record: Record<'_>,
        place: Place,
    ) -> Result<()> {
        let id = id_in_key(&record).map(|id| id.to_object());
        let key = id.as_deref().map(Raw).or(record.key);
        self.add_null(&Record { key, ..record }, place)
    }

    fn document_row<'a>(&self, row: &'a Columns, key: &'a str) -> RowFields<'a> {
        let mut fields = RowFields::new(self.plan.columns.len());
        fields.text = Raw(key);
        let columns = self
            .plan
            .names
            .bind(&Vec::from_iter(row.0.iter().map(|(name, _)| *name)));
        for ((name, value), column) in row.0.iter().zip(columns) {
            match column.and_then(|column| fields.slots.get_mut(column)) {
                Some(slot) => *slot = Some(Raw(value)),
                None => fields.unknown.push(((*name).into(), Raw(value))),
            }
        }
        fields
    }
}
