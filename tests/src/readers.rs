//! The other readers against Tidegate: all versions and feeds of all tables of a directory.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use arrow::datatypes::{DataType, Schema};
use serde_json::Value;
use tidegate_change::TableVersion;
use tidegate_change::spec::FeedMode;
use tidegate_server::Reader;
use tokio::runtime::Builder;

use crate::embedded::{changes_of, rows_of};
use crate::harness::FeedRequest;
use crate::{kernel, value, workspace};

/// Compares with deltalake, DuckDB and Polars, by `interop/check.py`.
///
/// # Errors
/// What they read otherwise.
pub fn check_python(local: &Path) -> Result<()> {
    let output = Command::new(workspace::python()?)
        .arg(workspace::tests_dir("interop/check.py"))
        .arg(workspace::binary()?)
        .arg(local)
        .output()?;
    println!("{}", String::from_utf8_lossy(&output.stdout));
    let problems = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the readers differ:\n{problems}");
    Ok(())
}

/// Compares with delta_kernel.
///
/// # Errors
/// What it reads otherwise.
pub fn check_kernel(local: &Path) -> Result<()> {
    let mut problems = Vec::new();
    let mut compared = 0;
    let reader = Reader::open(local)?;
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    for table in runtime.block_on(reader.list())? {
        let (name, location) = (&table.name, Path::new(&table.location));
        let oldest = runtime.block_on(reader.log(name)?.oldest_version())?;
        let oldest = oldest.unwrap_or_default();
        let mut versions = Vec::new();
        for version in oldest.0..=table.version.0 {
            let at = Some(TableVersion(version));
            let types = types_of(
                runtime
                    .block_on(reader.snapshot(name, at))?
                    .schema()
                    .arrow(),
            );
            let own = runtime.block_on(rows_of(&reader, name, at))?;
            let what = format!("{name} version {version}");
            let found = kernel::rows(location, version);
            compare(&types, &what, &own, found, &mut problems);
            versions.push((version, types));
            compared += 1;
        }
        let resolved = runtime.block_on(reader.resolved(name))?;
        if resolved.spec.change_data_feed != FeedMode::True || oldest != TableVersion(0) {
            continue;
        }
        // delta_kernel reads a feed only between versions of one schema, and Tidegate shows the latest.
        let latest = versions.chunk_by(|a, b| a.1 == b.1).next_back();
        let (first, types) = latest.and_then(<[_]>::first).context("no version")?;
        let own = runtime.block_on(own_changes(&reader, name, *first))?;
        let found = kernel::changes(location, *first, table.version.0);
        compare(types, &format!("{name} feed"), &own, found, &mut problems);
    }
    ensure!(compared > 0, "there is no table to compare");
    if !problems.is_empty() {
        bail!("delta_kernel differs:\n{}", problems.join("\n"));
    }
    Ok(())
}

/// The changes from version `first` on, without their times.
async fn own_changes(reader: &Reader, table: &str, first: u64) -> Result<Vec<Value>> {
    let range = FeedRequest::Range {
        from: Some(first.try_into()?),
        to: None,
        allow_out_of_range: false,
    };
    let mut changes = changes_of(reader, table, range).await?;
    for row in &mut changes {
        row.as_object_mut()
            .context("a change is no object")?
            .remove("_commit_timestamp");
    }
    Ok(changes)
}

fn compare(
    types: &BTreeMap<String, DataType>,
    what: &str,
    own: &[Value],
    found: Result<Vec<Value>>,
    problems: &mut Vec<String>,
) {
    let difference = found.and_then(|found| {
        Ok(value::bag_difference(
            &value::bag(types, own)?,
            &value::bag(types, &found)?,
        ))
    });
    match difference {
        Ok(None) => {}
        Ok(Some(difference)) => problems.push(format!("{what}:\n{difference}")),
        Err(error) => problems.push(format!("{what}: {error:#}")),
    }
}

/// Types of all columns that rows and changes of a table have.
fn types_of(schema: &Schema) -> BTreeMap<String, DataType> {
    let mut types: BTreeMap<String, DataType> = schema
        .fields()
        .iter()
        .map(|field| (field.name().clone(), field.data_type().clone()))
        .collect();
    types.insert("_change_type".to_owned(), DataType::Utf8);
    types.insert("_commit_version".to_owned(), DataType::Int64);
    types
}
