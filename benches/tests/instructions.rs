//! The hot path takes as many instructions as it did: what a busy machine cannot say of seconds.
//!
//! `hot-path` applies a fixed batch under valgrind. An increase beyond the tolerance fails. The counts are
//! those of the test profile. `tests/run --full instructions` runs this test.
#![cfg(debug_assertions)]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Instructions by form of the batch.
const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/instructions.json");
/// What is let through, percent. Two runs of one build differ by far less; other machines were not measured.
const TOLERANCE_PERCENT: f64 = 5.0;
/// Writes the counts down instead of comparing them.
const RENEW: &str = "TIDEGATE_TEST_RENEW";

#[test]
fn the_hot_path_takes_the_instructions_that_it_did() -> Result<()> {
    let directory = tempfile::tempdir()?;
    output_of(hot_path().arg("prepare").arg(directory.path()))?;
    let mut found = BTreeMap::new();
    for form in ["parquet", "debezium"] {
        found.insert(form.to_owned(), count(directory.path(), form)?);
    }
    println!("instructions: {found:?}");
    if std::env::var_os(RENEW).is_some() {
        fs::write(STORED, serde_json::to_string_pretty(&found)? + "\n")?;
        return Ok(());
    }
    let stored: BTreeMap<String, u64> = serde_json::from_str(&fs::read_to_string(STORED)?)?;
    let mut problems = Vec::new();
    for (form, now) in &found {
        let before = *stored.get(form).context("a form without a stored count")?;
        let percent = change_percent(before, *now);
        if percent > TOLERANCE_PERCENT {
            problems.push(format!("{form}: {before} -> {now}, {percent:+.1} %"));
        }
    }
    ensure!(
        problems.is_empty(),
        "the instructions of the hot path changed:\n{}\nIf that is meant, write them down with the commit that \
         did it:\n{RENEW}=1 tests/run --full instructions",
        problems.join("\n")
    );
    Ok(())
}

fn hot_path() -> Command {
    Command::new(env!("CARGO_BIN_EXE_hot-path"))
}

/// Instructions of one run.
fn count(directory: &Path, form: &str) -> Result<u64> {
    let profile = directory.join(format!("{form}.callgrind"));
    let mut valgrind = Command::new("valgrind");
    valgrind
        .arg("--tool=callgrind")
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(hot_path().get_program())
        .arg("run")
        .args([directory.as_os_str(), form.as_ref()])
        .env("RAYON_NUM_THREADS", "1");
    output_of(&mut valgrind)?;
    let profile = fs::read_to_string(profile)?;
    let totals = profile
        .lines()
        .find_map(|line| line.strip_prefix("totals:"));
    Ok(totals
        .context("the profile has no totals")?
        .trim()
        .parse()?)
}

fn output_of(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| {
        format!("{command:?} cannot be started; tests/run --full installs valgrind")
    })?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {errors}");
    Ok(())
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a percentage needs three digits"
)]
fn change_percent(before: u64, now: u64) -> f64 {
    (now as f64 / before as f64 - 1.0) * 100.0
}
