//! Compares the parsers with `serde_json` and the `csv` crate. Shared by the property tests and the fuzz targets.

use serde::de::IgnoredAny;
use serde_json::Value;

use super::csv::{CsvRecords, Dialect};
use super::frames::{Context, Frames, frame, plain_lines};
use crate::scan::{Kind, Raw, Scanner, is_too_deep};

/// Checks any input as JSON. `split` selects where a read boundary falls.
pub(crate) fn check_json(bytes: &[u8], split: usize) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        check_scanner(text);
    }
    let whole = frame(bytes, Context::Start, true).ok();
    let whole = whole.map(|frames| records_of(&frames, 0));
    assert_eq!(whole, framed_in_two(bytes, split % (bytes.len() + 1)));

    let stream = serde_json::Deserializer::from_slice(bytes).into_iter();
    let Ok(values) = stream.collect::<Result<Vec<Value>, _>>() else {
        return;
    };
    let expected = match values.as_slice() {
        [Value::Array(elements)] => elements,
        _ => &values,
    };
    if expected
        .iter()
        .all(|value| value.is_object() || value.is_null())
    {
        let records = whole.unwrap().into_iter().filter(|(_, text)| text != b"\n");
        let found: Vec<Value> = records
            .map(|(_, text)| serde_json::from_slice(&text).unwrap())
            .collect();
        assert_eq!(&found, expected);
        if let Some((lines, blank)) = plain_lines(bytes) {
            assert_eq!(lines - blank, expected.len() as u64);
        }
    }
}

fn check_scanner(text: &str) {
    let scanned = Scanner::document(text);
    if !is_too_deep(text) && !text.contains("NaN") && !text.contains("Infinity") {
        assert_eq!(
            scanned.is_ok(),
            serde_json::from_str::<IgnoredAny>(text).is_ok()
        );
    }
    if let Ok(expected) = serde_json::from_str::<Value>(text) {
        assert_eq!(value_of(scanned.unwrap()), expected);
    }
}

fn value_of(raw: Raw<'_>) -> Value {
    match raw.kind() {
        Kind::Null => Value::Null,
        Kind::Boolean => Value::Bool(raw.0 == "true"),
        Kind::Number => Value::Number(raw.0.parse().unwrap()),
        Kind::String => raw.string().unwrap().into(),
        Kind::Array => {
            let mut elements = Vec::new();
            let each = |element| {
                elements.push(value_of(element));
                Ok(())
            };
            raw.elements(each).unwrap();
            elements.into()
        }
        Kind::Object => {
            let mut members = serde_json::Map::new();
            let scanned = raw.members(|name, value| {
                members.insert(name.decode()?.into_owned(), value_of(value));
                Ok(())
            });
            scanned.unwrap();
            members.into()
        }
    }
}

fn records_of(frames: &Frames, first_line: u64) -> Vec<(u64, Vec<u8>)> {
    let texts = frames.text.split_inclusive(|b| *b == b'\n');
    assert_eq!(texts.clone().count(), frames.starts.len());
    let lines = frames.starts.iter().map(|start| first_line + start.line);
    lines.zip(texts.map(<[u8]>::to_vec)).collect()
}

fn framed_in_two(bytes: &[u8], split: usize) -> Option<Vec<(u64, Vec<u8>)>> {
    let first = frame(bytes.split_at(split).0, Context::Start, false).ok()?;
    let second = frame(bytes.split_at(first.end.offset).1, first.end.context, true).ok()?;
    Some([records_of(&first, 0), records_of(&second, first.end.line)].concat())
}

/// Each record's line, with its cells unless it is broken.
pub(crate) fn csv_records(
    bytes: &[u8],
    dialect: Dialect,
    first_line: u64,
) -> Vec<(u64, Option<Vec<String>>)> {
    let (mut records, mut cells, mut all) =
        (CsvRecords::new(bytes, dialect), Vec::new(), Vec::new());
    while let Some(record) = records.next(&mut cells) {
        let (Ok(line) | Err((line, _))) = record;
        let texts = cells.iter().map(|cell| cell.text.to_string());
        all.push((first_line + line, record.is_ok().then(|| texts.collect())));
    }
    all
}

/// Checks any input as CSV. `split` selects where a read boundary falls.
pub(crate) fn check_csv(bytes: &[u8], dialect: Dialect, split: usize) {
    let whole = csv_records(bytes, dialect, 0);
    let extent = CsvRecords::extent(bytes, dialect, true);
    assert_eq!(
        (extent.bytes, extent.records),
        (bytes.len(), whole.len() as u64)
    );

    let extent = CsvRecords::extent(bytes.split_at(split % (bytes.len() + 1)).0, dialect, false);
    let (first, second) = bytes.split_at(extent.bytes);
    let first = csv_records(first, dialect, 0);
    assert_eq!(extent.records, first.len() as u64);
    assert_eq!(
        whole,
        [first, csv_records(second, dialect, extent.lines)].concat()
    );

    // The csv crate accepts broken quoting, strips a BOM, and always ends a record at a carriage return.
    let Some(found) = whole
        .into_iter()
        .map(|(_, cells)| cells)
        .collect::<Option<Vec<_>>>()
    else {
        return;
    };
    let has_bare_cr = memchr::memchr_iter(b'\r', bytes).any(|at| bytes.get(at + 1) != Some(&b'\n'));
    if dialect.padded
        || dialect.backslash
        || bytes.starts_with(b"\xef\xbb\xbf")
        || (has_bare_cr && !dialect.bare_cr)
    {
        return;
    }
    let mut builder = csv::ReaderBuilder::new();
    builder
        .has_headers(false)
        .flexible(true)
        .delimiter(dialect.delimiter);
    let records = builder.from_reader(bytes).into_records();
    let expected: Vec<Vec<String>> = records
        .map(|record| record.unwrap().iter().map(str::to_owned).collect())
        .collect();
    assert_eq!(found, expected);
}
