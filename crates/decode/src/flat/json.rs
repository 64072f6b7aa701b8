//! JSON lines: one object a row.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidegate_change::Result;
use tidegate_change::source::{Place, SourceOperation};

use crate::chunk::{Chunk, Content};
use crate::debezium::{flat_obstacle, is_flat_tombstone, unwrapped, wrapped_column};
use crate::findings::{FieldOrder, Findings, Infer};
use crate::plan::{DecodePlan, Decoded};
use crate::records::LineRecords;
use crate::rows::{BATCH_EVENTS, Cell, Event, Rows, Syntax};
use crate::scan::{Malformed, Raw, Scanner};
use crate::syntax::frames::line_ranges;

const WRAPPERS: &str = "the value is wrapped as in Avro's JSON encoding, such as {\"string\": \"a\"}; apply the Avro \
    file itself or read the topic with a pipeline, or declare the column as a struct";

/// The text of one row, and where it came from.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowText<'a> {
    /// Physical line, from 1.
    pub(super) line: u64,
    /// The row; None for a record without value.
    pub(super) bytes: Option<&'a [u8]>,
    /// The key of a record without value.
    pub(super) key: Option<Raw<'a>>,
    pub(super) topic: Option<&'a str>,
    pub(super) partition: Option<i64>,
    pub(super) offset: Option<i64>,
}

/// The lines of a chunk that are not blank, with their numbers.
pub(super) fn lines<'a>(
    chunk: &'a Chunk,
    bytes: &'a [u8],
) -> impl Iterator<Item = (u64, &'a [u8])> {
    let ranges = line_ranges(bytes);
    let lines = chunk
        .lines()
        .zip(ranges.filter_map(|range| bytes.get(range)));
    lines.filter(|(_, bytes)| !bytes.trim_ascii().is_empty())
}

/// Decodes lines that each hold one row.
pub(crate) fn decode_lines(plan: &DecodePlan, chunk: &Chunk, bytes: &Bytes) -> Result<Decoded> {
    let rows = lines(chunk, bytes).map(|(line, bytes)| RowText {
        line,
        bytes: Some(bytes),
        key: None,
        topic: None,
        partition: None,
        offset: None,
    });
    decode_rows(plan, chunk, bytes, rows)
}

/// Decodes the texts of rows.
pub(super) fn decode_rows<'a>(
    plan: &'a DecodePlan,
    chunk: &Chunk,
    bytes: &Bytes,
    texts: impl Iterator<Item = RowText<'a>>,
) -> Result<Decoded> {
    let source = LineRecords::of(chunk, bytes, false);
    let mut fields = FieldOrder::new(plan, &chunk.name);
    let mut batches = Vec::new();
    let new_rows = || {
        let rows = Rows::new(plan, &source)?.with_path(&chunk.path);
        Result::Ok(rows.staging(Syntax::Json, |_| true))
    };
    let mut rows = new_rows()?;
    let mut slots: Vec<Option<Raw<'_>>> = vec![None; plan.columns.len()];
    let mut has_known = false;
    for (row, text) in (chunk.first_row..).zip(texts) {
        fields.at(text.line);
        add_row(&mut rows, &mut fields, &mut slots, row, &text)?;
        has_known = has_known || slots.iter().any(Option::is_some);
        if rows.len() >= BATCH_EVENTS {
            batches.push(fields.take(std::mem::replace(&mut rows, new_rows()?))?);
        }
    }
    batches.push(fields.take(rows)?);
    let is_record = matches!(chunk.content, Content::Records(_));
    fields.require_known(has_known || is_record || !fields.has_unknown(), &chunk.path)?;
    fields.observe_path(&chunk.path);
    let findings = Findings {
        has_fixed_fields: false,
        ..fields.findings()
    };
    Ok(Decoded { batches, findings })
}

fn add_row<'a>(
    rows: &mut Rows<'a>,
    fields: &mut FieldOrder<'_>,
    slots: &mut Vec<Option<Raw<'a>>>,
    row: u64,
    text: &RowText<'a>,
) -> Result<()> {
    let place = Place {
        row,
        line: Some(text.line),
        partition: text.partition,
        offset: text.offset,
    };
    if text.bytes.is_none() && is_flat_tombstone(fields.plan(), place) {
        return add_tombstone(rows, fields.plan(), text, place);
    }
    let Some(bytes) = text.bytes.filter(|bytes| bytes.trim_ascii() != b"null") else {
        rows.other.count("null");
        return Ok(());
    };
    let topic = text.topic;
    let Ok(text) = std::str::from_utf8(bytes) else {
        rows.refuse_encoding(place);
        return Ok(());
    };
    slots.fill(None);
    let mut scanner = Scanner::new(text);
    let scanned = fields.object(&mut scanner, slots, Infer::All);
    if scanned == Err(Malformed) || scanner.peek().is_some() {
        rows.refuse_json(place, text);
        return Ok(());
    }
    if scanned == Ok(true) {
        rows.refuse_unnamed(place);
        return Ok(());
    }
    if let Some(sampler) = &mut fields.sampler {
        sampler.add_json(slots);
    }
    let has_objects = memchr::memrchr(b'{', bytes).is_some_and(|at| at > 0);
    if has_objects && let Some(column) = wrapped_column(fields.plan(), slots) {
        rows.refuse_field(place, Some(column), WRAPPERS);
        return Ok(());
    }
    let event = Event {
        topic,
        ..Event::flat(place)
    };
    let values = slots.iter().map(|slot| slot.map(|raw| raw.0));
    rows.stage(&event, values, |_| Cell::Absent)
}

/// Adds a record without a value as a delete of its key.
fn add_tombstone(
    rows: &mut Rows<'_>,
    plan: &DecodePlan,
    text: &RowText<'_>,
    place: Place,
) -> Result<()> {
    let key = text.key.map(unwrapped).unwrap_or_default();
    let (mut values, mut payload) = (BTreeMap::new(), None);
    let mut scan = |object| {
        let scanned = Raw(object).members(|name, value| {
            let name = name.decode()?;
            match plan.names.get(&name).filter(|own| plan.keys.contains(own)) {
                Some(column) if !value.is_null() => values.extend([(*column, value)]),
                None if name == "payload" => payload = Some(value.0),
                _ => {}
            }
            Ok(())
        });
        scanned.map(|()| payload.take())
    };
    // Kafka Connect may wrap a key with its schema.
    let scanned = scan(&key).and_then(|payload| payload.map_or(Ok(None), scan));
    let has_key = scanned.is_ok() && values.len() == plan.keys.len();
    if let Some(warning) = flat_obstacle(plan, has_key) {
        rows.skip_tombstone(Some(warning), place);
        return Ok(());
    }
    let event = Event {
        topic: text.topic,
        operation: SourceOperation::Delete,
        ..Event::flat(place)
    };
    let cell = |column: usize| {
        values
            .get(&column)
            .copied()
            .map_or(Cell::NotAuthored, Cell::Json)
    };
    rows.push(&event, cell, None)
}
