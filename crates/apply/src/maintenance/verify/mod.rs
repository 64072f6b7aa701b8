//! Whether a version of a table is what its log says: files, deletion vectors, and the key index.
//!
//! `listing` compares names and sizes on the coordinator. Tasks then read the data `files`, and compare the `index`.

mod files;
mod index;
mod listing;
mod truncated;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Code, Error, Result, TableVersion, WriterId};
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_index::{Checksum, OpenIndexes};

pub(crate) use self::files::{Depth, FilePiece, FilesTask};
pub(crate) use self::index::IndexShare;
pub(crate) use self::listing::check_listing;
use crate::resources::limits::Limits;
use crate::table::TableView;
use crate::table::context::{COORDINATOR, JobTable};

/// Differences that a report lists.
const LISTED_MAX: usize = 100;

/// A version to look at.
#[derive(Clone, Debug)]
pub struct VerifyWork {
    /// Where the table lies.
    pub root: TableRoot,
    /// The version.
    pub snapshot: Arc<TableSnapshot>,
    /// The spec.
    pub resolved: ResolvedSpec,
    /// Whether to compare the key index with all rows, which reads the keys of the whole table.
    pub with_index: bool,
    /// Memory and temporary space.
    pub limits: Limits,
}

/// What was found of a version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableCheck {
    /// The version.
    pub version: TableVersion,
    /// Live data files.
    pub files: u64,
    /// Bytes that they should have.
    pub bytes: u64,
    /// Rows that deletion vectors take out of them.
    pub deleted_rows: u64,
    /// Files of hidden state, index and rejects.
    pub hidden_files: u64,
    /// Keys with a row, where the index was compared.
    pub rows: Option<u64>,
    /// Keys with a remembered delete and no row, where the index was compared.
    pub tombstones: Option<u64>,
    /// How often log, storage and index disagree.
    pub differences_count: u64,
    /// The first of these differences, as sentences.
    pub differences: Vec<String>,
}

impl TableCheck {
    /// Refuses a version about which log, storage and index disagree.
    ///
    /// # Errors
    /// `CORRUPT`, with how many differences there are.
    pub fn require_agreement(&self, table: &str) -> Result<()> {
        if self.differences_count == 0 {
            return Ok(());
        }
        let message = format!(
            "table {table} version {}: {} differences between its log, its files and its index",
            self.version, self.differences_count
        );
        Err(Error::corrupt(message))
    }

    /// Counts a difference, and lists it if it is among the first.
    pub fn differ(&mut self, difference: String) {
        self.differences_count += 1;
        if self.differences.len() < LISTED_MAX {
            self.differences.push(difference);
        }
    }
}

/// A part of a verification.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerifyTask {
    /// Checks some data files.
    Files(FilesTask),
    /// Sums up a share of the index, and some tombstones.
    Index(IndexShare),
    /// Sums up the index and the tombstones of these key ranges.
    Ranges(Range<usize>),
    /// Compares the whole index key by key, to list the differences that the checksums have shown.
    Differences,
}

/// The result of one task, or of several together.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Findings {
    /// Rows that deletion vectors remove.
    pub deleted_rows: u64,
    /// The first fault of each corrupt data file, by its path.
    pub faults: BTreeMap<Arc<str>, String>,
    /// The positions of keys in the table's files.
    pub stored: Checksum,
    /// Their positions in the index.
    pub indexed: Checksum,
    /// Set if index and table differ, whatever the checksums.
    pub has_mismatch: bool,
    /// The result of [`VerifyTask::Differences`].
    pub compared: Option<TableCheck>,
}

impl Findings {
    pub(crate) fn add(&mut self, other: Self) {
        self.deleted_rows += other.deleted_rows;
        for (path, fault) in other.faults {
            self.faults.entry(path).or_insert(fault);
        }
        self.stored.merge(other.stored);
        self.indexed.merge(other.indexed);
        self.has_mismatch |= other.has_mismatch;
        self.compared = self.compared.take().or(other.compared);
    }

    /// Notes corruption that has interrupted a checksum. The comparison by key meets it again, and reports it.
    fn note_interruption(&mut self, result: Result<()>) -> Result<()> {
        match result {
            Err(error) if is_finding(&error) => {
                self.has_mismatch = true;
                Ok(())
            }
            result => result,
        }
    }
}

impl VerifyTask {
    /// # Errors
    /// Failures of storage. Corruption is a finding.
    pub(crate) async fn run(&self, table: &JobTable, limits: &Limits) -> Result<Findings> {
        // The runs that this node has open may have been read before they were corrupted.
        let table = JobTable {
            indexes: OpenIndexes::default(),
            ..table.clone()
        };
        let view = table.view(COORDINATOR)?;
        let mut findings = Findings::default();
        match self {
            Self::Files(task) => Box::pin(task.run(&view, limits, &mut findings)).await?,
            Self::Index(share) => {
                let result = Box::pin(share.run(&view, &mut findings)).await;
                findings.note_interruption(result)?;
            }
            Self::Ranges(ranges) => {
                let result =
                    Box::pin(index::sum_ranges(&view, ranges.clone(), &mut findings)).await;
                findings.note_interruption(result)?;
            }
            Self::Differences => {
                findings.compared = Some(Box::pin(index::compare(&view, limits)).await?);
            }
        }
        Ok(findings)
    }
}

impl VerifyWork {
    /// The size of the version's data files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.snapshot
            .files
            .iter()
            .map(|file| file.size.unsigned_abs())
            .sum()
    }

    /// The version for a job that writes nothing. Only other nodes need its location.
    pub(crate) fn job_table(&self, location: &str) -> JobTable {
        JobTable {
            root: self.root.clone(),
            location: location.to_owned(),
            snapshot: Arc::clone(&self.snapshot),
            resolved: self.resolved.clone(),
            attempt: no_attempt(),
            now_ms: 0,
            sources: Vec::new(),
            indexes: OpenIndexes::default(),
        }
    }
}

/// The table as an attempt sees it that writes nothing.
pub(crate) fn view(work: &VerifyWork) -> Result<TableView> {
    work.job_table("").view(COORDINATOR)
}

/// An attempt that no log issued, and whose temporary files are those of this process alone.
fn no_attempt() -> AttemptId {
    AttemptId {
        writer: WriterId(0),
        index: u64::from(std::process::id()),
    }
}

/// Whether a failure says something of the table, and not of the way to it.
fn is_finding(error: &Error) -> bool {
    matches!(error.code(), Code::Corrupt | Code::NotFound)
}
