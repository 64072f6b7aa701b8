//! The changes of a table without a change data feed, derived from the files that its versions add and remove.
//!
//! `files` reads the rows that left or entered the table. A row that a version only copied to another file is no change,
//! and an update is a delete and an insert.

mod files;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanBufferBuilder};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::error::ArrowError;
use delta_kernel::KernelResult;
use serde_json::Value;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::cdc::change_type::{DELETE, INSERT};
use tidegate_query::Rows;

use self::files::Files;
use super::foreign::{Foreign, arrow_schema, as_changes, feed_schema, produce};
use super::origin::sets_metadata;
use super::tally::{Entry, Kind, Tally, row_hashes};

type Output<'a> = &'a dyn Fn(&[ArrayRef]) -> KernelResult<()>;

/// What one commit did to the files.
#[derive(Debug, Default)]
struct Commit {
    version: u64,
    time_ms: i64,
    /// The files whose rows may differ, by their path as the log spells it.
    paths: Vec<String>,
    removes_files: bool,
    /// Whether it does more than append or compact.
    changes_rows: bool,
}

impl Foreign {
    /// The changes of these versions or of their first few, with the last version that is included.
    pub(super) async fn derived(
        &self,
        first: u64,
        last: u64,
        scratch: PathBuf,
    ) -> Result<(Rows, u64)> {
        let mut commits = Vec::new();
        for version in first..=last {
            let expired = || Error::new(Code::Expired, "a log entry has been deleted");
            let bytes = self.commit(version).await?.ok_or_else(expired)?;
            if version > first && sets_metadata(&bytes) {
                break;
            }
            commits.push(self.parse(version, &bytes).await?);
        }
        let end = commits.last().map_or(first, |own| own.version);
        let declared = self.with(move |own| own.at(end)).await?.schema();
        let (own, columns) = (self.clone(), Arc::new(nullable(&arrow_schema(&declared)?)));
        let rows = produce(nullable(&feed_schema(&declared)?), &declared, move |send| {
            // Appends share one replay of the log, at a version that still has all their files.
            for run in
                commits.chunk_by(|a, b| !(a.changes_rows || b.changes_rows || b.removes_files))
            {
                match run {
                    [commit] if commit.changes_rows && commit.version > 0 => {
                        own.send_difference(commit, &columns, &scratch, send)?;
                    }
                    _ => own.send_appends(run, &columns, send)?,
                }
            }
            Ok(())
        })?;
        Ok((rows, end))
    }

    async fn parse(&self, version: u64, bytes: &[u8]) -> Result<Commit> {
        let (mut commit, mut moved, mut time_ms) = (Commit::default(), Vec::new(), None);
        for action in serde_json::Deserializer::from_slice(bytes).into_iter::<Value>() {
            let action = action.map_err(|e| Error::corrupt("invalid log action").with_source(e))?;
            let (is_remove, info) = (action["remove"].is_object(), &action["commitInfo"]);
            let file = &action[if is_remove { "remove" } else { "add" }];
            let path = file["path"].as_str().map(str::to_owned);
            if file["dataChange"] == true {
                commit.paths.extend(path);
                commit.changes_rows |= is_remove || file["deletionVector"].is_object();
            } else {
                moved.extend(path);
            }
            commit.removes_files |= is_remove;
            time_ms = time_ms
                .or_else(|| info["inCommitTimestamp"].as_i64())
                .or_else(|| info["timestamp"].as_i64());
        }
        if commit.changes_rows {
            commit.paths.extend(moved);
            let mut seen = HashSet::new();
            commit.paths.retain(|path| seen.insert(path.clone()));
        }
        let time_ms = match time_ms {
            Some(time_ms) => time_ms,
            None => self.time_ms(version).await?,
        };
        Ok(Commit {
            version,
            time_ms,
            ..commit
        })
    }

    fn send_appends(
        &self,
        run: &[Commit],
        columns: &SchemaRef,
        send: Output<'_>,
    ) -> KernelResult<()> {
        let Some(last) = run.iter().rfind(|own| !own.paths.is_empty()) else {
            return Ok(());
        };
        let paths = run.iter().flat_map(|own| &own.paths);
        let files = Files::find(self, last.version, paths, columns)?;
        for commit in run {
            files.read(&commit.paths, None, |rows| {
                send(&as_changes(rows, INSERT, commit.version, commit.time_ms))
            })?;
        }
        Ok(())
    }

    fn send_difference(
        &self,
        commit: &Commit,
        columns: &SchemaRef,
        scratch: &Path,
        send: Output<'_>,
    ) -> KernelResult<()> {
        let find = |version| Files::find(self, version, commit.paths.iter(), columns);
        let (before, after) = (find(commit.version - 1)?, find(commit.version)?);
        let sides = [(&before, &after), (&after, &before)];
        let are_changed = after
            .may_copy_from(&before)
            .then(|| changed_rows(&commit.paths, sides, scratch));
        let (are_changed, mut start) = (are_changed.transpose()?, 0);
        for ((files, other), change) in sides.into_iter().zip([DELETE, INSERT]) {
            files.read(&commit.paths, Some(other), |mut rows| {
                if let Some(are_changed) = &are_changed {
                    let mask = are_changed.slice(start, rows.num_rows());
                    start += rows.num_rows();
                    rows = filter_record_batch(&rows, &mask.into())?;
                }
                match rows.num_rows() {
                    0 => Ok(()),
                    _ => send(&as_changes(rows, change, commit.version, commit.time_ms)),
                }
            })?;
        }
        Ok(())
    }
}

/// For each removed row and then each added row, whether it is left when equal rows of both sides are paired.
fn changed_rows(
    paths: &[String],
    sides: [(&Files, &Files); 2],
    scratch: &Path,
) -> KernelResult<BooleanBuffer> {
    std::fs::create_dir_all(scratch).map_err(ArrowError::from)?;
    let (mut tally, mut count) = (Tally::new(scratch), 0);
    for (version, (files, other)) in (0..).zip(sides) {
        files.read(paths, Some(other), |rows| {
            for key in row_hashes(rows.columns())? {
                // This is the kind with a row number; `version` is the side.
                let kind = Kind::Removed(count);
                tally
                    .push(Entry { key, version, kind })
                    .map_err(ArrowError::from)?;
                count += 1;
            }
            Ok(())
        })?;
    }
    let mut are_changed = BooleanBufferBuilder::new(count);
    are_changed.append_n(count, true);
    let pair = |equal: &[Entry]| {
        let (removed, added) = equal.split_at(equal.partition_point(|own| own.version == 0));
        for entry in removed.iter().zip(added).flat_map(|(a, b)| [a, b]) {
            if let Kind::Removed(row) = entry.kind {
                are_changed.set_bit(row, false);
            }
        }
    };
    tally.for_each_key(pair).map_err(ArrowError::from)?;
    Ok(are_changed.finish())
}

/// The rows that a version removes have no value in a column that it adds.
fn nullable(schema: &Schema) -> Schema {
    let fields = schema
        .fields()
        .iter()
        .map(|field| field.as_ref().clone().with_nullable(true));
    Schema::new(Vec::from_iter(fields))
}
