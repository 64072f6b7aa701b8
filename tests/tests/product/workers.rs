//! The same tables, whoever works on them: cases, captures and histories through one, two and four workers on
//! ports of this machine, and one to 64 buckets.
//!
//! The gate takes a sample in which every number of workers meets some numbers of buckets;
//! `TIDEGATE_WORKERS=all cargo test --test main product::workers -- --nocapture` runs all of them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};
use tidegate_apply::{RANGES_DOMAIN, TableRanges};
use tidegate_server::{Reader, VerifyOptions};
use tidegate_simulation::drivers::check;
use tidegate_simulation::drivers::embedded::EmbeddedDriver;
use tidegate_simulation::histories::{Family, random_history};
use tidegate_tests::capture::{Capture, LARGE_PG, PG_DEFAULT};
use tidegate_tests::case;
use tidegate_tests::difference;
use tidegate_tests::embedded::InProcess;
use tidegate_tests::grid::{Grid, GridOptions};
use tidegate_tests::harness::{EventFile, Harness, WithBuckets};
use tidegate_tests::workspace;
use tokio::runtime::Runtime;

/// Workers and buckets of the gate.
const SAMPLE: [(u32, u32); 6] = [(1, 16), (2, 1), (4, 64), (2, 4), (1, 2), (4, 8)];
/// Memory of a batch where some of its events go to files.
const LITTLE_MEMORY: u64 = 200_000;
/// Memory of a batch otherwise.
const MEMORY: u64 = 256 << 20;

/// Every pair, or what of the sample falls to the case.
fn pairs(case: usize) -> Vec<(u32, u32)> {
    if std::env::var("TIDEGATE_WORKERS").is_ok_and(|all| all == "all") {
        let buckets = [1, 2, 4, 8, 16, 32, 64];
        let of = |workers| buckets.map(|buckets| (workers, buckets));
        return [1, 2, 4].into_iter().flat_map(of).collect();
    }
    SAMPLE.into_iter().cycle().skip(case).take(1).collect()
}

fn on_workers(workers: u32, buckets: u32, memory_bytes: u64) -> Result<WithBuckets<InProcess>> {
    let harness = InProcess::with_workers(memory_bytes, |data| {
        let options = GridOptions {
            workers,
            memory_bytes,
            hook: None,
        };
        Ok(Grid::start(data, &options)?.workers())
    })?;
    Ok(WithBuckets { harness, buckets })
}

/// Runs checks on two threads; names each that fails.
fn all_of(count: usize, one: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
    let (next, failures) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return;
            }
            if let (Err(error), Ok(mut failures)) = (one(number), failures.lock()) {
                failures.push(format!("{number}: {error:#}"));
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        scope.spawn(work);
    });
    let failed = failures
        .into_inner()
        .map_err(|_| anyhow!("a check panicked"))?;
    ensure!(
        failed.is_empty(),
        "{} of {count} fail:\n{}",
        failed.len(),
        failed.join("\n")
    );
    Ok(())
}

#[test]
fn cases_pass_on_workers() -> Result<()> {
    let cases = case::sample("workers")?;
    all_of(cases.len(), |number| {
        let case = cases.get(number).context("no case")?;
        for (workers, buckets) in pairs(number) {
            let memory = if number % 3 == 0 {
                LITTLE_MEMORY
            } else {
                MEMORY
            };
            let harness = on_workers(workers, buckets, memory)?;
            case.run(&harness).with_context(|| {
                format!("{} with {workers} workers and {buckets} buckets", case.id)
            })?;
        }
        Ok(())
    })
}

fn verify_index(tidegate: &InProcess, table: &str) -> Result<()> {
    let reader = Reader::open(tidegate.local())?;
    let options = VerifyOptions {
        with_index: true,
        memory_bytes: MEMORY,
        spill: tidegate.local().join("verify"),
    };
    let found = Runtime::new()?.block_on(reader.verify(table, &options))?;
    ensure!(found.differences.is_empty(), "{found:?}");
    Ok(())
}

/// The action that stores boundaries at and between the keys that the cases use.
fn boundaries_action(spec: &Value) -> Result<Value> {
    let columns = spec["schema"].as_array().context("no schema")?;
    let mut encodings = Vec::new();
    for key in spec["keys"].as_array().context("no keys")? {
        let column = columns.iter().find(|column| column["name"] == *key);
        let is_text = column.context("no key column")?["type"] == "string";
        encodings.push(if is_text { "bytes" } else { "integer" });
    }
    let boundaries = if encodings.first() == Some(&"bytes") {
        // "A", "C102", "C104", "G", "a" and "f".
        ["41", "43313032", "43313034", "47", "61", "66"].map(str::to_owned)
    } else {
        [1_u8, 2, 3, 5, 7, 204].map(|key| format!("80{key:014x}"))
    };
    let ranges = json!({"key": encodings, "boundaries": boundaries}).to_string();
    let domain = json!({"domain": RANGES_DOMAIN.name(), "configuration": ranges, "removed": false});
    Ok(json!({"domainMetadata": domain}))
}

/// Most cases have too few keys for a split, so their tables get boundaries in the first commit.
#[test]
fn cases_pass_with_tiny_ranges() -> Result<()> {
    let cases = case::sample("ranges")?;
    all_of(cases.len(), |number| {
        let case = cases.get(number).context("no case")?;
        let mut spec: Value = serde_json::from_str(&case.table_spec()?)?;
        // Maintenance would join the ranges.
        spec["maintenance"] = "manual".into();
        let creator = InProcess::new()?;
        let created = creator.create(&spec.to_string());
        let is_keyless = spec["keys"].as_array().is_none_or(Vec::is_empty);
        if is_keyless || (created.is_err() && case.expects_refusal()) {
            return Ok(());
        }
        created?;

        let tidegate = match number % 4 {
            0 => on_workers(2, 1, LITTLE_MEMORY)?.harness,
            1 => InProcess::new()?,
            _ => on_workers(3, 1, MEMORY)?.harness,
        };
        let table = case.table();
        let log = format!("lake/{table}/_delta_log");
        let commit = format!("{log}/{:020}.json", 0);
        let actions = std::fs::read_to_string(creator.local().join(&commit))?;
        let actions = format!("{actions}{}\n", boundaries_action(&spec)?);
        std::fs::create_dir_all(tidegate.local().join(log))?;
        std::fs::write(tidegate.local().join(commit), actions)?;
        tidegate.adopt(&table)?;
        let reader = Reader::open(tidegate.local())?;
        let snapshot = Runtime::new()?.block_on(reader.snapshot(&table, None))?;
        let ranges = TableRanges::from_snapshot(&snapshot);
        ensure!(ranges.is_divided(), "{} has no ranges", case.id);

        case.run_batches(&tidegate)
            .and_then(|()| verify_index(&tidegate, &table))
            .with_context(|| case.id.clone())
    })
}

fn replay(capture: &Capture, shift: usize, memory_bytes: u64) -> Result<()> {
    let lines = capture.lines()?;
    let folder = workspace::tests_dir("captures/expected-differences");
    let expected = difference::expected(&folder.join(format!("{}.csv", capture.name)))?;
    for (workers, buckets) in pairs(shift) {
        let tidegate = on_workers(workers, buckets, memory_bytes)?;
        let mut differences = Vec::new();
        for table in capture.tables()? {
            differences.extend(capture.replay(&tidegate, &table, &lines)?);
        }
        difference::check(&differences, &expected)
            .with_context(|| format!("{workers} workers and {buckets} buckets"))?;
    }
    Ok(())
}

/// Key changes that carry values need all their events in one place (R-K6).
#[test]
fn pg_default_equals_its_source_on_workers() -> Result<()> {
    replay(&PG_DEFAULT, 3, MEMORY)
}

#[test]
#[ignore = "slow: run by `tests/run --full seeds`"]
fn large_pg_equals_its_source_on_workers_with_little_memory() -> Result<()> {
    replay(&LARGE_PG, 2, 8 << 20)
}

/// Rows that lie in files by fewer buckets are found by batches that have more.
#[test]
fn buckets_double_under_a_table_with_rows() -> Result<()> {
    let spec = |buckets: u32| {
        format!(
            "name: t\nkeys: [id]\nsequence_by: seq\napply_as_deletes: op = 'D'\nbuckets: {buckets}\nschema:\n  - {{name: id, type: string}}\n  - {{name: op, type: string}}\n  - {{name: seq, type: long}}\n"
        )
    };
    let batch = |seq: u64| {
        let event = |n: u64| {
            let op = ["U", "U", "D"][usize::try_from((n + seq) % 3).unwrap_or_default()];
            json!({"id": format!("k{}", n * seq % 701), "op": op, "seq": seq}).to_string()
        };
        let lines: Vec<String> = (0..500).map(event).collect();
        [EventFile::json_lines(
            "e.jsonl",
            lines.iter().map(String::as_str),
        )]
    };
    let mut expected = None;
    for workers in [1, 2, 4] {
        let tidegate = on_workers(workers, 1, MEMORY)?.harness;
        tidegate.create(&spec(1))?;
        for (seq, buckets) in (1..).zip([1, 2, 8, 8, 64]) {
            tidegate.alter("t", &spec(buckets))?;
            tidegate.apply("t", &format!("b{seq}"), &batch(seq))?;
        }
        let refusal = tidegate.alter("t", &spec(32)).err().context("halved")?;
        ensure!(refusal.code == "INVALID_ALTER", "{refusal:?}");
        let mut rows: Vec<String> = tidegate
            .read("t", None)?
            .iter()
            .map(ToString::to_string)
            .collect();
        rows.sort();
        ensure!(rows.len() > 100, "only {} rows", rows.len());
        let known = expected.get_or_insert_with(|| rows.clone());
        ensure!(*known == rows, "{workers} workers leave other rows");
        verify_index(&tidegate, "t")?;
    }
    Ok(())
}

const FAMILIES: [Family; 5] = [
    Family::Current,
    Family::History,
    Family::Current,
    Family::Snapshots,
    Family::Current,
];

#[test]
fn histories_agree_with_the_model_on_workers() -> Result<()> {
    let histories = match std::env::var("TIDEGATE_WORKERS_HISTORIES") {
        Ok(count) => count.parse()?,
        Err(_) => tidegate_simulation::tier::by_tier(20, 60),
    };
    all_of(usize::try_from(histories)?, |number| {
        let seed = number as u64;
        let history = random_history(FAMILIES[number % FAMILIES.len()].seeds(0).start + seed);
        let workers = 1 + u32::try_from(seed % 4)?;
        let memory = seed.is_multiple_of(3).then_some(LITTLE_MEMORY);
        let driver = EmbeddedDriver::with_workers(&history, 7, memory, |data| {
            let options = GridOptions {
                workers,
                memory_bytes: memory.unwrap_or(MEMORY),
                hook: None,
            };
            let grid = Grid::start(data, &options).map_err(|e| format!("{e:#}"))?;
            Ok(grid.workers())
        });
        let mut driver = driver.map_err(|e| anyhow!("{e}"))?;
        let agreement = check(&history, &mut driver);
        agreement
            .map(drop)
            .map_err(|e| anyhow!("{workers} workers: {e}"))
    })
}
