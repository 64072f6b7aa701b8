//! Upkeep by command: vacuum, and what other readers see after it; verify, and what it finds.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tidegate_tests::binary::Binary;
use tidegate_tests::harness::{EventFile, Harness};
use tidegate_tests::readers;
use tidegate_tests::served::Served;

const BEGIN: i64 = 1_800_000_000;
const DAY: i64 = 86_400;

/// The second version is checkpointed, and is the newest when the retention begins.
const SPEC: &str = "
name: t
keys: [id]
sequence_by: seq
apply_as_deletes: op = 'D'
except_column_list: [op]
partition_by: [part]
change_data_feed: true
checkpoint: {commits: 2}
deleted_file_retention: 1d
log_retention: 1d
schema:
  - {name: id, type: long}
  - {name: part, type: string}
  - {name: op, type: string}
  - {name: seq, type: long}
";

fn apply(tidegate: &impl Harness, seq: i64, op: &str, part: &str) -> Result<()> {
    // The second batch replaces all rows of the first, and with them its file.
    let step = (seq - 1).max(1);
    let lines: Vec<String> = (0..20)
        .map(|n| json!({"id": n * step, "part": part, "op": op, "seq": seq}).to_string())
        .collect();
    let file = EventFile::json_lines("events.jsonl", lines.iter().map(String::as_str));
    tidegate.apply("t", &format!("batch-{seq}"), &[file])?;
    Ok(())
}

/// A table with two versions that are old and two that are not.
fn prepare(tidegate: &impl Harness, table: &Path) -> Result<()> {
    tidegate.set_clock(Some(BEGIN));
    tidegate.create(SPEC)?;
    apply(tidegate, 1, "U", "a")?;
    apply(tidegate, 2, "U", "b")?;
    // A node writes it behind the batch.
    let checkpoint = table.join("_delta_log/_last_checkpoint");
    let mut looks_left = 600;
    while !checkpoint.is_file() {
        ensure!(looks_left > 0, "no checkpoint");
        looks_left -= 1;
        std::thread::sleep(Duration::from_millis(50));
    }
    tidegate.set_clock(Some(BEGIN + 3 * DAY));
    apply(tidegate, 3, "U", "b")?;
    apply(tidegate, 4, "D", "a")
}

fn answer(binary: &Binary, arguments: &[&str]) -> Result<Value> {
    Ok(serde_json::from_slice(&binary.run(arguments)?)?)
}

fn check(tidegate: &impl Harness, binary: &Binary, table: &Path) -> Result<()> {
    prepare(tidegate, table)?;
    let rows = tidegate.read("t", None)?;
    let planned = answer(binary, &["vacuum", "t", "--dry-run", "-o", "json"])?;
    let paths = planned["paths"].as_array().context("no paths")?.len() as u64;
    let done = answer(binary, &["vacuum", "t", "-o", "json"])?;
    let count = |name: &str| done[name].as_u64().unwrap_or_default();
    ensure!(count("files") > 0 && count("log_files") == 2, "{done}");
    ensure!(paths == count("files") + count("log_files"), "{planned}");
    ensure!(done["oldest_version"] == 2, "{done}");
    ensure!(tidegate.read("t", None)? == rows, "other rows");
    ensure!(!tidegate.read("t", Some(2))?.is_empty(), "no old version");
    let refusal = tidegate.read("t", Some(1)).err().context("it is gone")?;
    ensure!(refusal.code == "EXPIRED", "{refusal:?}");
    let again = answer(binary, &["vacuum", "t", "-o", "json"])?;
    ensure!(again["files"] == 0 && again["log_files"] == 0, "{again}");
    let found = answer(binary, &["verify", "t", "--index", "-o", "json"])?;
    ensure!(
        found["rows"] == rows.len() && found["differences_count"] == 0,
        "{found}"
    );
    let described = answer(binary, &["table", "describe", "t", "-o", "json"])?;
    for (member, is_there) in [
        (
            "dead_fraction",
            described["dead_fraction"].as_f64() > Some(0.0),
        ),
        (
            "files_by_level",
            described["files_by_level"]["l0"] == described["files"],
        ),
        ("index_bytes", described["index_bytes"].as_u64() > Some(0)),
        ("tombstones", described["tombstones"].as_u64() > Some(0)),
        ("log_bytes", described["log_bytes"].is_u64()),
    ] {
        ensure!(is_there, "{member}: {described}");
    }
    Ok(())
}

#[test]
fn a_vacuum_leaves_what_retention_keeps_for_all_readers() -> Result<()> {
    let tidegate = Binary::new()?;
    check(&tidegate, &tidegate, &tidegate.local().join("lake/t"))?;
    readers::check_python(tidegate.local())?;
    readers::check_kernel(tidegate.local())
}

#[test]
fn a_node_vacuums_and_verifies_as_the_library_does() -> Result<()> {
    let served = Served::start()?;
    let client = served.client()?;
    check(
        &client,
        client.binary(),
        &served.directory().join("data/lake/t"),
    )
}

fn files(directory: &Path, end: &str) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        files.extend(
            path.to_string_lossy()
                .ends_with(end)
                .then_some(path.clone()),
        );
    }
    ensure!(!files.is_empty(), "{} holds no {end}", directory.display());
    Ok(files)
}

#[test]
fn verify_names_what_is_lost_and_fails() -> Result<()> {
    let tidegate = Binary::new()?;
    prepare(&tidegate, &tidegate.local().join("lake/t"))?;
    let table = tidegate.local().join("lake/t");
    for vector in files(&table, ".bin")? {
        std::fs::write(vector, b"damaged")?;
    }
    for lost in files(&table.join("part=b"), ".parquet")? {
        std::fs::remove_file(lost)?;
    }
    let output = tidegate.output(&["verify", "t", "-o", "json"])?;
    ensure!(output.status.code() == Some(1), "{output:?}");
    let found: Value = serde_json::from_slice(&output.stdout)?;
    let differences = found["differences"].to_string();
    ensure!(differences.contains(".parquet: missing"), "{found}");
    ensure!(differences.contains("deletion_vector"), "{found}");
    let told = String::from_utf8_lossy(&output.stderr);
    ensure!(told.contains("error[CORRUPT]"), "{told}");
    Ok(())
}

/// Rows of a batch whose index run no small batch rewrites.
const LARGE_ROWS: i64 = 132_000;

#[test]
fn large_index_runs_are_merged_behind_a_batch() -> Result<()> {
    // One file a batch: so few that they are no reason to merge anything.
    let one_thread = ("RAYON_NUM_THREADS".to_owned(), "1".to_owned());
    let tidegate = Binary::with_variables(vec![one_thread])?;
    tidegate.create("name: t\nkeys: [id]\nsequence_by: seq\nschema:\n  - {name: id, type: long}\n  - {name: seq, type: long}\n")?;
    let apply = |seq: i64, ids: &mut dyn Iterator<Item = i64>| {
        let mut lines = vec!["id,seq".to_owned()];
        lines.extend(ids.map(|id| format!("{id},{seq}")));
        let file = EventFile::json_lines("events.csv", lines.iter().map(String::as_str));
        tidegate.apply("t", &format!("batch-{seq}"), &[file])
    };
    let operations = || -> Result<Vec<String>> {
        let history = answer(&tidegate, &["table", "history", "t", "-o", "json"])?;
        let versions = history.as_array().context("no versions")?;
        let operation = |version: &Value| version["operation"].to_string();
        Ok(versions.iter().map(operation).collect())
    };
    for seq in 0..9 {
        // Each run is large beside the next one.
        let rows = LARGE_ROWS - seq;
        // Ascending keys would give disjoint shards, which need no merge.
        apply(seq, &mut (seq * LARGE_ROWS..seq * LARGE_ROWS + rows).rev())?;
        let merged = operations()?.iter().any(|name| name.contains("OPTIMIZE"));
        ensure!(merged == (seq == 8), "batch {seq}: {:?}", operations()?);
    }
    apply(9, &mut (0..9).map(|range| range * LARGE_ROWS))?;
    let found = answer(&tidegate, &["verify", "t", "--index", "-o", "json"])?;
    let rows = 9 * LARGE_ROWS - 36;
    ensure!(
        found["rows"] == rows && found["differences_count"] == 0,
        "{found}"
    );
    Ok(())
}
