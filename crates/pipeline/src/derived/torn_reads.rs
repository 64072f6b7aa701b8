//! Finds out whether the latest versions of some mirrored tables show one transaction of their database.
//!
//! A mirror commits a batch to all tables at once, but a statement opens them one after another, and a table that fails or
//! is being copied falls behind. A table without changes commits nothing, so its rows are right for a range of log
//! positions: from the one that its last batch stored, to the one that the mirror's checkpoint has reached for it.
//!
//! ```text
//! table      last batch   checkpoint
//! orders     200          300
//! customers  100          300          agrees with orders, because it has had no change since 100
//! invoices   100          150          agrees with customers, but may lack a change that orders has
//! ```
//!
//! Invariant: tables show one transaction if their ranges have a position in common.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{Code, Error, Result, TableVersion, Warning, WarningCode};
use tidegate_cluster::metadata::PIPELINE_PREFIX;
use tidegate_engine::Reader;
use tidegate_query::Scan;
use tidegate_stream::checkpoint::parts::{Parts, of_table};
use tidegate_stream::checkpoint::{Checkpoint, StateKind, published};

use super::points::{UNREACHED_ROWS, latest_equivalent};
use crate::saved::parse_head;

/// Tables of one mirror whose versions may show a part of a transaction.
#[derive(Debug)]
pub struct TornRead {
    /// All tables of the mirror that the statement reads.
    pub tables: Vec<String>,
    /// Whether the mirror is about to correct it.
    pub is_brief: bool,
    /// Their versions at the last transaction that all tables of the mirror had, and when that was recorded.
    pub common: Option<(BTreeMap<String, TableVersion>, i64)>,
    pipeline: String,
    reason: String,
}

impl TornRead {
    /// The error of a statement that cannot read an earlier transaction instead.
    #[must_use]
    pub fn error(&self) -> Error {
        let Self {
            pipeline, reason, ..
        } = self;
        let message = format!(
            "pipeline {pipeline}: the tables are not as of one source transaction, because {reason}"
        );
        Error::new(Code::SourceNotReady, message).with_hint(format!(
            "repeat the statement when `tidegate pipeline status {pipeline}` shows that they follow the database; to read each \
             table as it is, SET tidegate.readConsistency = table"
        ))
    }

    /// The warning of a query that reads the common transaction, which has this age.
    #[must_use]
    pub fn warning(&self, age: Duration) -> Warning {
        let Self {
            pipeline, reason, ..
        } = self;
        let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
        let message = format!(
            "the tables of pipeline {pipeline} are read as of their last common transaction, {age} ago, because {reason}; to \
             read the latest version of each, SET tidegate.readConsistency = table"
        );
        Warning::new(WarningCode::ReadInexact, message)
    }
}

/// What a reader knows of a pipeline.
struct SavedPipeline {
    name: String,
    head: String,
    parts: Parts,
    /// Whether a node is to run it.
    is_scheduled: bool,
}

/// The log positions at which a version of a table equals its source.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LogRange {
    Between {
        first: i64,
        last: i64,
    },
    /// The checkpoint describes another batch of the table.
    Unsaved,
    /// The table equals its source nowhere, for this reason.
    Nowhere(&'static str),
}

/// Checks the versions that a statement has opened, by table name. `directory` is the reader's data directory.
///
/// # Errors
/// `IO` or `CORRUPT` if a checkpoint cannot be read.
pub fn find_torn_reads(
    reader: &Reader,
    directory: &Path,
    scans: &HashMap<String, Scan>,
) -> Result<Vec<TornRead>> {
    let mut torn = Vec::new();
    if scans.len() > 1 {
        for pipeline in saved_pipelines(reader, directory)? {
            torn.extend(pipeline.check(directory, scans)?);
        }
    }
    Ok(torn)
}

fn saved_pipelines(reader: &Reader, directory: &Path) -> Result<Vec<SavedPipeline>> {
    if let Some(state) = reader.metadata() {
        let saved = state.pipelines.iter().map(|(name, record)| SavedPipeline {
            name: name.clone(),
            head: record.checkpoint.clone(),
            parts: record.parts.saved().clone(),
            is_scheduled: record.definition.is_some()
                && !record.is_paused
                && record.failure.is_none(),
        });
        return Ok(saved.collect());
    }

    let names = published::names(directory)?.into_iter();
    let saved = names
        .filter(|name| !name.starts_with(tidegate_stream::host::FLOW_PREFIX))
        .map(|name| {
            let (head, parts) = published::read_checkpoint(directory, &name)?;
            Ok(SavedPipeline {
                name,
                head,
                parts,
                is_scheduled: false,
            })
        });
    saved.collect()
}

impl SavedPipeline {
    fn check(&self, directory: &Path, scans: &HashMap<String, Scan>) -> Result<Option<TornRead>> {
        // Only the parts of these tables are parsed, because a mirror can have many thousands.
        let (mut parts, mut candidates) = (Parts::new(), BTreeMap::new());
        for (table, scan) in scans {
            for (name, text) in &of_table(&self.parts, table) {
                parts.insert(name.clone(), Arc::clone(text));
                candidates.insert(table.as_str(), scan);
            }
        }
        if candidates.len() < 2 {
            return Ok(None);
        }
        let checkpoint = parse_head(&self.head)?.with_parts(&parts)?;
        let ranges = candidates
            .iter()
            .filter_map(|(table, scan)| Some((*table, self.range(&checkpoint, table, scan)?)));
        let ranges: BTreeMap<_, _> = ranges.collect();
        let Some((table, reason)) = find_obstacle(&ranges) else {
            return Ok(None);
        };

        // The checkpoint of a stopped mirror may stay behind, and then says nothing about the later batches.
        let is_running = self.is_scheduled || published::is_running(directory, &self.name)?;
        if ranges[table] == LogRange::Unsaved && !is_running {
            return Ok(None);
        }
        let is_working = |table: &&str| {
            checkpoint
                .state_of(table)
                .is_none_or(|state| matches!(state, StateKind::Following | StateKind::Comparing))
        };
        let has_failed = checkpoint
            .tables
            .get(table)
            .is_some_and(|progress| progress.error.is_some());
        let reason = if has_failed { "has an error" } else { reason };

        let recorded = ranges.keys().map(|table| {
            let (scan, completed) = (
                candidates[table],
                checkpoint.tables.get(*table)?.completed.as_ref()?,
            );
            let version = latest_equivalent(
                completed,
                self.offset(scan, "batch"),
                Some(scan.snapshot.version),
            );
            (completed.id.0 == scan.snapshot.metadata.id).then(|| ((*table).to_owned(), version))
        });
        let recorded: Option<BTreeMap<_, _>> = recorded.collect();
        Ok(Some(TornRead {
            tables: ranges.keys().map(|table| (*table).to_owned()).collect(),
            is_brief: is_running
                && !has_failed
                && checkpoint.error.is_none()
                && ranges.keys().all(is_working),
            common: recorded.zip(
                checkpoint
                    .completed
                    .as_ref()
                    .map(|completed| completed.time_ms),
            ),
            pipeline: self.name.clone(),
            reason: format!("table {table} {reason}"),
        }))
    }

    /// None unless the table follows this pipeline's log.
    fn range(&self, checkpoint: &Checkpoint, table: &str, scan: &Scan) -> Option<LogRange> {
        let progress = checkpoint.tables.get(table)?;
        if progress.id.as_ref()?.0 != scan.snapshot.metadata.id {
            return None;
        }
        let extent = match checkpoint.table_status(table).log_extent? {
            Ok(extent) => extent,
            Err(reason) => return Some(LogRange::Nowhere(reason)),
        };
        if self.offset(scan, "batch").unwrap_or(0).max(0) != progress.batch {
            return Some(LogRange::Unsaved);
        }

        // A position beyond the mirror's is left from the log of another server.
        let prefix = self.offset_name(scan, "database/");
        let stored = scan.snapshot.transactions.range(prefix.clone()..);
        let stored = stored.take_while(|(name, _)| name.starts_with(&prefix));
        let first = stored
            .filter(|(name, _)| name.ends_with("/next"))
            .map(|(_, txn)| txn.version)
            .max();
        Some(LogRange::Between {
            first: first
                .unwrap_or(0)
                .min(extent.mirror_position)
                .max(extent.read_position),
            last: extent.table_position,
        })
    }

    fn offset_name(&self, scan: &Scan, name: &str) -> String {
        format!(
            "{}/{PIPELINE_PREFIX}{}:{name}",
            scan.snapshot.metadata.id, self.name
        )
    }

    fn offset(&self, scan: &Scan, name: &str) -> Option<i64> {
        Some(
            scan.snapshot
                .transactions
                .get(&self.offset_name(scan, name))?
                .version,
        )
    }
}

/// A table that keeps several tables from showing one transaction, and why.
fn find_obstacle<'a>(ranges: &BTreeMap<&'a str, LogRange>) -> Option<(&'a str, &'static str)> {
    if ranges.len() < 2 {
        return None;
    }
    let firsts = ranges.values().filter_map(|range| match range {
        LogRange::Between { first, .. } => Some(*first),
        _ => None,
    });
    let needed = firsts.max().unwrap_or(0);

    // The lowest rank is the most lasting cause.
    let obstacles = ranges.iter().filter_map(|(table, range)| match range {
        LogRange::Nowhere(reason) => Some((0, *table, *reason)),
        LogRange::Between { first, last } if last < first => Some((1, *table, UNREACHED_ROWS)),
        LogRange::Between { last, .. } => {
            (*last < needed).then_some((2, *table, "is behind the others"))
        }
        LogRange::Unsaved => Some((3, *table, "has a batch that the mirror has not completed")),
    });
    obstacles.min().map(|(_, table, reason)| (table, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_agree_if_their_ranges_overlap() {
        let between = |first, last| LogRange::Between { first, last };
        let obstacle =
            |a, b| find_obstacle(&BTreeMap::from([("a", a), ("b", b)])).map(|(table, _)| table);
        assert_eq!(obstacle(between(200, 300), between(100, 300)), None);
        assert_eq!(obstacle(between(100, 300), between(100, 150)), None);
        assert_eq!(obstacle(between(200, 300), between(100, 150)), Some("b"));
        assert_eq!(obstacle(between(100, 300), between(350, 300)), Some("b"));
        assert_eq!(obstacle(LogRange::Unsaved, between(100, 300)), Some("a"));
        assert_eq!(
            obstacle(LogRange::Unsaved, LogRange::Nowhere("is being copied")),
            Some("b")
        );
    }

    #[test]
    fn one_table_has_nothing_to_agree_with() {
        let ranges = BTreeMap::from([("a", LogRange::Nowhere("is being copied"))]);
        assert_eq!(find_obstacle(&ranges), None);
    }
}
