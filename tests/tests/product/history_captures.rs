//! Real change streams kept as SCD 2: the current versions equal the source, for every reader.

use anyhow::{Context, Result};
use serde_json::Value;
use tidegate_simulation::tier::by_tier;
use tidegate_tests::capture::{Capture, LARGE_PG, PG_DEFAULT, PG_STRING};
use tidegate_tests::embedded::InProcess;
use tidegate_tests::harness::{EventFile, Harness};
use tidegate_tests::{difference, readers, workspace};

const HISTORY: &str = "
stored_as_scd_type: 2
history_columns: {start_time: __from, end_time: __to, current: __current}
";

fn as_history(spec: &str) -> String {
    let truncates = if spec.contains("on_truncate") {
        ""
    } else {
        "on_truncate: apply"
    };
    format!("{spec}{HISTORY}{truncates}")
}

/// The differences from the dumps must be those of the SCD 1 tables: the values that the stream lacks.
fn current_versions_equal_the_source(capture: &Capture) -> Result<()> {
    let (tidegate, lines) = (InProcess::new()?, capture.lines()?);
    let mut differences = Vec::new();
    for table in capture.tables()? {
        let name = &table.spec.name;
        tidegate.create(&as_history(&table.text))?;
        let mut applied = 0;
        for stage in capture.stages {
            let until = stage.records.unwrap_or(lines.len());
            let records = capture.records_for(&table, &lines[applied..until]);
            applied = until;
            tidegate
                .apply(
                    name,
                    stage.name,
                    &[EventFile::json_lines("events.jsonl", records)],
                )
                .with_context(|| format!("{name}, {}", stage.name))?;
            let mut rows = tidegate.read(name, None)?;
            rows.retain(|row| row["__current"] == true);
            for row in rows.iter_mut().filter_map(Value::as_object_mut) {
                row.retain(|column, _| !column.starts_with("__"));
            }
            differences.extend(capture.differences(*stage, &table, &rows)?);
            if let Some(spec) = capture.altered_spec(name, *stage)? {
                tidegate.alter(name, &as_history(&spec))?;
            }
        }
    }
    let folder = workspace::tests_dir("captures/expected-differences");
    let expected = difference::expected(&folder.join(format!("{}.csv", capture.name)))?;
    difference::check(&differences, &expected)?;
    readers::check_python(tidegate.local())
}

#[test]
fn captures_kept_as_history_equal_their_sources() -> Result<()> {
    let captures = by_tier(vec![PG_DEFAULT], vec![PG_DEFAULT, PG_STRING, LARGE_PG]);
    captures
        .iter()
        .try_for_each(current_versions_equal_the_source)
}
