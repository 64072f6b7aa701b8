//! The changes of a table without a change data feed. They are known as long as its versions only add files.

use std::collections::HashMap;
use std::sync::Arc;

use delta_kernel::engine::arrow_data::EngineDataArrowExt;
use delta_kernel::scan::Scan;
use delta_kernel::scan::state::{ScanFile, transform_to_logical};
use delta_kernel::{Engine, FileMeta, KernelError, KernelResult};
use serde_json::Value;
use tidegate_change::{Code, Error, Result};
use tidegate_query::Rows;

use super::foreign::{Foreign, as_inserts, failed, feed_schema, produce};
use super::origin::sets_metadata;

/// What one commit did to the files.
#[derive(Debug, Default, PartialEq)]
struct Commit {
    /// The files with new rows, by their path as the log spells it.
    added: Vec<String>,
    removes_files: bool,
    changes_rows: bool,
    time_ms: Option<i64>,
}

impl Commit {
    fn parse(bytes: &[u8]) -> Result<Self> {
        let mut commit = Self::default();
        for action in serde_json::Deserializer::from_slice(bytes).into_iter::<Value>() {
            let action = action.map_err(|e| Error::corrupt("invalid log action").with_source(e))?;
            let (add, remove, info) = (&action["add"], &action["remove"], &action["commitInfo"]);
            if let Some(path) = add["path"].as_str().filter(|_| add["dataChange"] == true) {
                commit.added.push(path.to_owned());
                commit.changes_rows |= add["deletionVector"].is_object();
            }
            commit.removes_files |= remove.is_object();
            commit.changes_rows |= remove["dataChange"] == true;
            let time_ms = info["inCommitTimestamp"].as_i64();
            commit.time_ms = commit
                .time_ms
                .or(time_ms)
                .or_else(|| info["timestamp"].as_i64());
        }
        Ok(commit)
    }
}

impl Foreign {
    /// The inserts of these versions or of their first few, with the last version that is included. None if the first
    /// one updates or deletes rows.
    pub(super) async fn appended(&self, first: u64, last: u64) -> Result<Option<(Rows, u64)>> {
        let (mut files, mut end) = (HashMap::new(), None);
        for version in first..=last {
            let expired = || Error::new(Code::Expired, "a log entry has been deleted");
            let bytes = self.commit(version).await?.ok_or_else(expired)?;
            let commit = Commit::parse(&bytes)?;
            // The last version must still have all files that the earlier ones added.
            let ends_range = commit.removes_files || sets_metadata(&bytes);
            if commit.changes_rows || (ends_range && end.is_some()) {
                break;
            }
            let time_ms = match commit.time_ms {
                Some(time_ms) => time_ms,
                None => self.time_ms(version).await?,
            };
            files.extend(
                commit
                    .added
                    .into_iter()
                    .map(|path| (path, (version, time_ms))),
            );
            end = Some(version);
        }
        let Some(end) = end else {
            return Ok(None);
        };
        let snapshot = self.with(move |own| own.at(end)).await?;
        let (declared, root) = (snapshot.schema(), snapshot.table_root().clone());
        let scan = snapshot.scan_builder().build().map_err(failed)?;
        let engine = Arc::clone(&self.engine);
        let rows = produce(feed_schema(&declared)?, &declared, move |send| {
            for (file, (version, time_ms)) in find(&scan, engine.as_ref(), files)? {
                let meta = FileMeta {
                    location: root.join(&file.path)?,
                    last_modified: file.modification_time,
                    size: file.size.cast_unsigned(),
                };
                let (physical, logical) = (scan.physical_schema(), scan.logical_schema());
                let reader = engine.parquet_handler();
                for data in reader.read_parquet_files(&[meta], Arc::clone(physical), None)? {
                    let transform = file.transform.clone();
                    let data =
                        transform_to_logical(engine.as_ref(), data?, physical, logical, transform)?;
                    send(&as_inserts(data.try_into_record_batch()?, version, time_ms))?;
                }
            }
            Ok(())
        })?;
        Ok(Some((rows, end)))
    }
}

/// The wanted files of a scan, each with its version and time, in the order of their versions.
fn find(
    scan: &Scan,
    engine: &dyn Engine,
    mut wanted: HashMap<String, (u64, i64)>,
) -> KernelResult<Vec<(ScanFile, (u64, i64))>> {
    let mut found = Vec::new();
    for metadata in scan.scan_metadata(engine)? {
        for file in metadata?.visit_scan_files(Vec::new(), Vec::push)? {
            found.extend(wanted.remove(&file.path).map(|commit| (file, commit)));
        }
    }
    found.sort_by_key(|own| own.1);
    match wanted.into_keys().next() {
        Some(path) => Err(KernelError::FileNotFound(path)),
        None => Ok(found),
    }
}
