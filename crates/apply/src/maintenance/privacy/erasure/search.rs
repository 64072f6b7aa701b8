//! Searches all files in a table's directory for its erased keys, whether or not a version names them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, Error, Result};
use tidegate_delta::names;
use tidegate_privacy::hashes::ErasedHash;

use super::files::{File, Listing, file_name};
use super::finder::{Found, ScanTask, Scanner};
use super::ranks;
use crate::read::privacy::ledger::{Erasures, Ledger};
use crate::table::{TableView, progress};

const LISTED_MAX: usize = 100;

/// The outcome of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Search {
    /// The erased keys, without those that are new records.
    pub keys: u64,
    /// The files in the table's directory.
    pub files: u64,
    /// Those that hold a key, or that are too old to be free of them.
    pub findings_count: u64,
    /// The first of these.
    pub findings: Vec<String>,
    /// Whether an erasure has yet to finish.
    pub is_unfinished: bool,
    /// The erased keys that are new records. The search leaves them out.
    pub returned_count: u64,
    /// The hashes of the first of these, as their receipts have them.
    pub returned: Vec<ErasedHash>,
    /// The rejects that have values but no key to search for.
    pub rejects_without_key: u64,
}

impl Search {
    /// Fails unless the keys are gone.
    ///
    /// # Errors
    /// `CORRUPT`.
    pub fn require_clean(&self, table: &str) -> Result<()> {
        let message = match self.findings.first() {
            Some(first) => format!(
                "table {table}: {} files may hold erased keys, such as {first}",
                self.findings_count
            ),
            None if self.is_unfinished => format!("table {table}: an erasure has not finished"),
            None => return Ok(()),
        };
        Err(Error::corrupt(message).with_hint(
            "delete any such file that Tidegate did not write, and repeat `tidegate erase`",
        ))
    }

    fn add(&mut self, path: &str, finding: &str) {
        self.findings_count += 1;
        let name = file_name(path);
        self.findings
            .extend((self.findings.len() < LISTED_MAX).then(|| format!("{name}, which {finding}")));
    }
}

/// Reads the keys of every Parquet file outside the log, whatever its statistics. The log must be newer than the erasure,
/// and so must each index run that the erasure has not checked.
pub(crate) async fn search(table: &TableView, scanner: &dyn Scanner) -> Result<Search> {
    let erasures = Erasures::of(&table.snapshot)?;
    let ledger = Ledger::load(&table.root, &table.snapshot).await?;
    let listing = Listing::of(table).await?;
    let mut search = Search {
        files: listing.0.len() as u64,
        is_unfinished: erasures.unfinished.is_some(),
        ..Search::default()
    };
    let mut hashes = BTreeSet::new();
    // Keys with another hasher were erased in other tables, before this one had rows.
    for (hash, entry) in ledger
        .entries()
        .filter(|(_, entry)| entry.hash_id.is_none())
    {
        if entry.has_returned {
            search.returned_count += 1;
            search.returned.push(hash);
        } else {
            search.keys += u64::from(!entry.is_alias);
            hashes.insert(hash);
        }
    }
    search.returned.truncate(LISTED_MAX);
    if ranks::have_hash(table, table.ranges.boundaries().ranks(), &hashes)? {
        search.add(
            names::LOG_DIRECTORY,
            "has one of them as the boundary of a key range",
        );
    }
    let mut task = ScanTask::new(hashes, None)?;
    for (path, size) in &listing.0 {
        if is_outdated(path, &erasures) {
            search.add(path, "is older than the erasure");
        } else if Some(path) != erasures.file.as_ref() && !task.hashes.is_empty() {
            task.files.extend(File::at(&table.snapshot, path, *size));
        }
    }
    let mut results: BTreeMap<String, Found> = BTreeMap::new();
    scanner.scan(task, &mut |more| results.extend(more)).await?;
    for file in progress::rejects_files(&table.snapshot)? {
        search.rejects_without_key += results
            .get(&file.path)
            .map_or(0, |found| found.rejects_without_key);
    }
    for (path, found) in results
        .iter()
        .filter(|(_, found)| !found.positions.is_empty())
    {
        search.add(path, &format!("has {} rows of them", found.positions.len()));
    }
    Ok(search)
}

/// Whether a file of the log or the index, or a staged commit, predates the last erasure.
fn is_outdated(path: &str, erasures: &Erasures) -> bool {
    if let Some(name) = path.strip_prefix(names::LOG_DIRECTORY) {
        let version = name
            .get(1..21)
            .and_then(|digits| digits.parse::<u64>().ok());
        return version
            .is_some_and(|version| erasures.start.is_none_or(|start| version < start.version));
    }
    let attempts: Option<(AttemptId, AttemptId)> =
        names::attempt_of(path).zip(names::parse_attempt(&erasures.attempt));
    (path.ends_with(".run") || path.starts_with(names::STAGED_DIRECTORY))
        && !erasures.kept_runs.contains(path)
        && attempts
            .is_some_and(|(own, erasure)| own.writer == erasure.writer && own.index < erasure.index)
}
