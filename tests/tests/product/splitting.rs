//! One large file that several workers read gives the same rows, rejects and digest as one reader.

use std::sync::Arc;

use anyhow::{Result, ensure};
use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;
use serde_json::{Value, json};
use tidegate_tests::embedded::InProcess;
use tidegate_tests::grid::{Grid, GridOptions};
use tidegate_tests::harness::{EventFile, Harness};

const SPEC: &str = "name: t\nkeys: [id]\nsequence_by: seq\non_invalid: quarantine\nschema:\n  - {name: id, type: long}\n  - {name: note, type: string}\n  - {name: seq, type: long}\n";
const ROWS: i64 = 2_000;

/// Every 400th event has no key.
fn id(row: i64) -> Option<i64> {
    (row % 400 != 399).then_some(row)
}

/// Most newlines are inside values, and the text after them looks like a record. One value spans several ranges.
fn note(row: i64) -> String {
    let lines = if row == 1_000 { 3_000 } else { row % 4 };
    let line = |line| format!("\n{},\"forged\",9", ROWS + line);
    format!("n{row}{}", (0..lines).map(line).collect::<String>())
}

fn csv(newline: &str) -> EventFile {
    let record = |row| {
        let id = id(row).map(|id| id.to_string()).unwrap_or_default();
        format!("{id},\"{}\",1", note(row).replace('"', "\"\""))
    };
    let records: Vec<String> = (0..ROWS).map(record).collect();
    EventFile {
        name: "e.csv".into(),
        bytes: format!("\u{feff}id,note,seq{newline}{}", records.join(newline)).into_bytes(),
    }
}

fn json_lines() -> EventFile {
    let line = |row| json!({"id": id(row), "note": note(row), "seq": 1}).to_string();
    let blank = |row| (row % 7 == 0).then(String::new);
    let lines: Vec<String> = (0..ROWS)
        .flat_map(|row| blank(row).into_iter().chain([line(row)]))
        .collect();
    EventFile::json_lines("e.jsonl", lines.iter().map(String::as_str))
}

fn parquet() -> Result<EventFile> {
    let ids: ArrayRef = Arc::new((0..ROWS).map(id).collect::<Int64Array>());
    let notes: ArrayRef = Arc::new(StringArray::from_iter_values((0..ROWS).map(note)));
    let sequences: ArrayRef = Arc::new(Int64Array::from_iter_values((0..ROWS).map(|_| 1)));
    let rows = RecordBatch::try_from_iter([("id", ids), ("note", notes), ("seq", sequences)])?;
    let options = WriterProperties::builder().set_max_row_group_row_count(Some(90));
    let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), Some(options.build()))?;
    writer.write(&rows)?;
    Ok(EventFile {
        name: "e.parquet".into(),
        bytes: writer.into_inner()?,
    })
}

/// Applies a file and checks the rows. Returns the batch's digest and what the rejects say of their records.
fn apply(tidegate: &InProcess, file: &EventFile) -> Result<(String, Vec<Value>)> {
    tidegate.create(SPEC)?;
    tidegate.apply("t", "b", std::slice::from_ref(file))?;
    let mut rows = tidegate.read("t", None)?;
    rows.sort_by_key(|row| row["id"].as_i64());
    let expected = (0..ROWS).filter_map(id);
    let expected = expected.map(|id| json!({"id": id, "note": note(id), "seq": 1}));
    ensure!(rows.into_iter().eq(expected), "{}: wrong rows", file.name);
    let mut rejects = tidegate.rejects("t")?;
    ensure!(rejects.len() == 5, "{}: {rejects:?}", file.name);
    for reject in rejects.iter_mut().filter_map(Value::as_object_mut) {
        // These name the directory or the time.
        reject.retain(|_, value| !value.as_str().is_some_and(|text| text.contains(['/', 'Z'])));
    }
    let commit = tidegate
        .local()
        .join("lake/t/_delta_log/00000000000000000001.json");
    let commit = std::fs::read_to_string(commit)?;
    let info: Value = serde_json::from_str(commit.lines().next().unwrap_or_default())?;
    let digest = info.pointer("/commitInfo/tidegate/batches/0/digest");
    ensure!(digest.is_some(), "{info}");
    Ok((json!(digest).to_string(), rejects))
}

#[test]
fn a_split_file_reads_like_a_whole_one() -> Result<()> {
    for file in [csv("\n"), csv("\r\n"), json_lines(), parquet()?] {
        let options = GridOptions {
            workers: 3,
            memory_bytes: 256 << 20,
            hook: None,
        };
        let cluster = InProcess::with_workers(options.memory_bytes, |data| {
            Ok(Grid::start(data, &options)?.workers())
        })?;
        let (split, whole) = (apply(&cluster, &file)?, apply(&InProcess::new()?, &file)?);
        ensure!(split == whole, "{}: {split:?}, not {whole:?}", file.name);
    }
    Ok(())
}
