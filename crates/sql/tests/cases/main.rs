//! Runs each `.slt` file below this directory on an empty lake of its own. `docs/internals/contributing.md` has the notation.

mod connection;

use std::path::Path;

use sqllogictest::harness::{Arguments, Failed, Trial, glob, run};
use sqllogictest::{Normalizer, Runner};
use tidegate_engine::OpenOptions;
use tidegate_sql::Engine;

use connection::Connection;

/// Relative to the package, which is the working directory of a test.
const CASES: &str = "tests/cases";
const WILDCARD: &str = "<slt:ignore>";

fn main() -> Result<(), Failed> {
    let mut trials = Vec::new();
    for path in glob(&format!("{CASES}/**/*.slt"))? {
        let path = path?;
        let name = path.strip_prefix(CASES)?.display().to_string();
        let path = path.canonicalize()?;
        trials.push(Trial::test(name, move || run_file(&path)));
    }
    if trials.is_empty() {
        return Err(format!("{CASES} has no .slt files").into());
    }
    // A file changes the working directory of the process.
    let mut arguments = Arguments::from_args();
    arguments.test_threads = Some(1);
    run(&arguments, trials).exit()
}

fn run_file(path: &Path) -> Result<(), Failed> {
    let directory = tempfile::tempdir()?;
    std::env::set_current_dir(&directory)?;
    let options = OpenOptions {
        stop_reader: Some(tidegate_pipeline::table_stop),
        checkpoint_reader: Some(tidegate_pipeline::table_inputs),
        ..OpenOptions::default()
    };
    tokio::runtime::Runtime::new()?.block_on(async {
        let engine = Engine::local(directory.path().join("data"), options)?;
        let connect = || std::future::ready(Ok(Connection::new(engine.clone())));
        let mut runner = Runner::new(connect);
        runner.with_validator(rows_match);
        Ok(runner.run_file_async(path).await?)
    })
}

/// Keeps a wildcard within its line, unless it is the whole last line. With the default validator, any wildcard would
/// also accept further rows and warnings.
fn rows_match(normalize: Normalizer, found: &[Vec<String>], expected: &[String]) -> bool {
    let mut rows = found.iter().map(|row| normalize(&row.join(" ")));
    for (number, pattern) in expected.iter().enumerate() {
        if pattern == WILDCARD && number + 1 == expected.len() {
            return true;
        }
        if !rows
            .next()
            .is_some_and(|row| line_matches(&row, &normalize(pattern)))
        {
            return false;
        }
    }
    rows.next().is_none()
}

fn line_matches(line: &str, pattern: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once(WILDCARD) else {
        return line == pattern;
    };
    line.strip_prefix(prefix).is_some_and(|rest| {
        let mut suffixes = (0..=rest.len()).filter_map(|start| rest.get(start..));
        suffixes.any(|suffix| line_matches(suffix, pattern))
    })
}
