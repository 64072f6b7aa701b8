//! Whether a version of a table is what its log says: files, deletion vectors, and the key index.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use object_store::path::Path;
use serde::Serialize;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Code, Error, Result, TableVersion, WriterId};
use tidegate_delta::actions::{AddFile, DeletionVectorDescriptor};
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_delta::dv::DeletionVector;
use tidegate_delta::{TableRoot, TableSnapshot, dv};
use tidegate_index::{Difference, OpenIndexes, Position};

use crate::maintenance::index_rebuild;
use crate::maintenance::references::hidden_files;
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::table::{Attempt, TableView, state_files};

/// Differences that a report lists.
const LISTED_MAX: usize = 100;
/// Deletion vectors that are read at once.
const VECTORS_AT_ONCE: usize = 16;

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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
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

    fn differ(&mut self, difference: String) {
        self.differences_count += 1;
        if self.differences.len() < LISTED_MAX {
            self.differences.push(difference);
        }
    }
}

/// Looks whether all files of a version are there with their sizes, whether deletion vectors are what the log
/// says, and, where it is asked for, whether the index has exactly one place for every key (invariant 4).
///
/// # Errors
/// What keeps it from looking; what it finds is in the report.
pub async fn verify(work: &VerifyWork) -> Result<TableCheck> {
    let mut check = TableCheck {
        version: work.snapshot.version,
        ..TableCheck::default()
    };
    let table = view(work)?;
    let faulty = check_files(work, &mut check).await?;
    check_vectors(work, &faulty, &mut check).await?;
    if check.differences_count == 0 {
        check_rows(work, &mut check).await?;
    }
    // Rows of a file that is not whole cannot be compared.
    if work.with_index && check.differences_count == 0 {
        check_index(work, &table, &mut check).await?;
    }
    Ok(check)
}

/// Reads every row, since a file of the right size can still be damaged.
async fn check_rows(work: &VerifyWork, check: &mut TableCheck) -> Result<()> {
    let schema = work.snapshot.schema();
    let options = ReadOptions::live(Arc::clone(schema.arrow()));
    for file in work.snapshot.files.iter() {
        let read = async {
            let mut rows = read_file(&work.root, schema, file, &options).await?;
            while rows.next_batch().await?.is_some() {}
            Ok::<_, Error>(())
        };
        match read.await {
            Err(error) if error.code() == Code::Corrupt => check.differ(error.to_string()),
            read => read?,
        }
    }
    Ok(())
}

/// The table as an attempt sees it that writes nothing.
pub(crate) fn view(work: &VerifyWork) -> Result<TableView> {
    let attempt = Attempt {
        id: no_attempt(),
        now_ms: 0,
        sources: Vec::new(),
        first_file: 0,
        indexes: OpenIndexes::default(),
    };
    let spec = (work.resolved.clone(), work.resolved.layout()?);
    let schema = work.snapshot.schema().clone();
    TableView::open(&work.root, &work.snapshot, schema, spec, attempt)
}

/// An attempt that no log issued, and whose temporary files are those of this process alone.
fn no_attempt() -> AttemptId {
    AttemptId {
        writer: WriterId(0),
        index: u64::from(std::process::id()),
    }
}

/// Files that a version names, by where they lie.
type Expected = HashMap<Path, Bytes>;

/// How long a file is.
#[derive(Clone, Copy, Debug)]
enum Bytes {
    Exactly(u64),
    /// Of a file with several parts of which only some are known.
    AtLeast(u64),
}

impl Bytes {
    fn agrees_with(self, found: u64) -> bool {
        match self {
            Self::Exactly(bytes) => found == bytes,
            Self::AtLeast(bytes) => found >= bytes,
        }
    }

    fn number(self) -> u64 {
        match self {
            Self::Exactly(bytes) | Self::AtLeast(bytes) => bytes,
        }
    }
}

fn expected_files(work: &VerifyWork, check: &mut TableCheck) -> Result<Expected> {
    let (root, mut expected) = (&work.root, Expected::new());
    for file in work.snapshot.files.iter() {
        let bytes = u64::try_from(file.size).unwrap_or_default();
        check.files += 1;
        check.bytes += bytes;
        let location = root.location(&file.relative_path()?)?;
        expected.insert(location, Bytes::Exactly(bytes));
        if let Some(vector) = &file.deletion_vector
            && let Some(path) = vector.relative_path()
        {
            let end = i64::from(vector.offset.unwrap_or(1)) + i64::from(vector.size_in_bytes);
            let end = u64::try_from(end).unwrap_or_default();
            let known = expected.entry(root.location(&path)?);
            let known = known.or_insert(Bytes::AtLeast(end));
            *known = Bytes::AtLeast(known.number().max(end));
        }
        if let Some(part) = file.floors()? {
            expected.insert(root.location(&part.path)?, Bytes::AtLeast(1));
        }
    }
    for (path, bytes) in hidden_files(&work.snapshot)? {
        check.hidden_files += 1;
        let bytes = bytes.map_or(Bytes::AtLeast(0), Bytes::Exactly);
        expected.insert(root.location(&path)?, bytes);
    }
    Ok(expected)
}

/// Compares what the version names with a listing; returns the files that are not as they should be.
async fn check_files(work: &VerifyWork, check: &mut TableCheck) -> Result<BTreeSet<Path>> {
    let mut expected = expected_files(work, check)?;
    let mut faulty = BTreeSet::new();
    let root = &work.root;
    let mut objects = root.store().list(Some(root.path()));
    let failed = |e| Error::new(Code::Io, format!("failed to list {}", root.path())).with_source(e);
    while let Some(object) = objects.try_next().await.map_err(failed)? {
        if let Some(bytes) = expected.remove(&object.location)
            && !bytes.agrees_with(object.size)
        {
            let (path, found, known) = (&object.location, object.size, bytes.number());
            check.differ(format!(
                "file {path}: expected {known} bytes, found {found}"
            ));
            faulty.insert(object.location);
        }
    }
    let missing: BTreeSet<Path> = expected.into_keys().collect();
    for path in &missing {
        check.differ(format!("file {path}: missing"));
    }
    faulty.extend(missing);
    Ok(faulty)
}

/// Reads all deletion vectors that lie in whole files; reading compares them with what the log says of them.
async fn check_vectors(
    work: &VerifyWork,
    faulty: &BTreeSet<Path>,
    check: &mut TableCheck,
) -> Result<()> {
    let is_readable = |file: &&Arc<AddFile>| {
        let vector = file.deletion_vector.as_ref();
        let path = vector.and_then(DeletionVectorDescriptor::relative_path);
        let location = path.and_then(|path| work.root.location(&path).ok());
        vector.is_some() && !location.is_some_and(|location| faulty.contains(&location))
    };
    let files = work.snapshot.files.iter().filter(is_readable);
    let files: Vec<Arc<AddFile>> = files.cloned().collect();
    let mut read = stream::iter(files)
        .map(|file| {
            let root = work.root.clone();
            async move { (dv::of_file(&root, &file).await, file) }
        })
        .buffered(VECTORS_AT_ONCE);
    while let Some((vector, file)) = read.next().await {
        match vector {
            Ok(vector) => {
                check.deleted_rows += vector.len();
                let rows = file.num_records()?;
                if vector.count_between(rows, u64::MAX) > 0 {
                    let path = &file.path;
                    check.differ(format!(
                        "file {path}: its deletion vector has a row beyond the end of the file"
                    ));
                }
            }
            Err(error) if is_finding(&error) => check.differ(sentence(&error)),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn check_index(work: &VerifyWork, table: &TableView, check: &mut TableCheck) -> Result<()> {
    let directory = SpillDirectory::new(&work.limits, no_attempt());
    let spill = index_rebuild::sorting_place(&work.limits, &directory)?;
    let rows = index_rebuild::rows_of(table);
    let (presence, purged) = (table.presence_of(), purged_places(table).await?);
    let is_purged = |place: &Position| {
        let rows = purged.get(&place.file.path);
        rows.is_some_and(|rows| rows.contains(u64::from(place.row)))
    };
    match tidegate_index::verify(&table.index, rows, spill, &presence, &is_purged).await {
        Ok(report) => {
            check.rows = Some(report.live);
            check.tombstones = Some(report.tombstones);
            let listed = report.differences.len() as u64;
            report
                .differences
                .iter()
                .for_each(|d| check.differ(said(d)));
            check.differences_count += report.difference_count.saturating_sub(listed);
            Ok(())
        }
        Err(error) if is_finding(&error) => {
            check.differ(sentence(&error));
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Purged tombstones in files that hold others too (R-G2), by file.
async fn purged_places(table: &TableView) -> Result<HashMap<Arc<str>, DeletionVector>> {
    let mut purged = HashMap::new();
    let Some(before) = table.progress.purged_before_ms else {
        return Ok(purged);
    };
    let files = table.states.files.iter();
    for file in files.filter(|file| file.arrived_min_ms < before) {
        let arrived = state_files::read_arrivals(&table.root, &file.path).await?;
        let arrived = (0u32..).zip(arrived.as_primitive::<Int64Type>().values());
        let gone = arrived.filter(|(_, ms)| **ms < before).map(|(row, _)| row);
        let gone = DeletionVector::from_positions(gone);
        purged.insert(Arc::from(file.path.as_str()), gone);
    }
    Ok(purged)
}

/// Whether a failure says something of the table, and not of the way to it.
fn is_finding(error: &Error) -> bool {
    matches!(error.code(), Code::Corrupt | Code::NotFound)
}

fn sentence(error: &Error) -> String {
    error.to_string()
}

fn said(difference: &Difference) -> String {
    let place = |position: &Option<Position>| match position {
        Some(position) => format!("row {} of {}", position.row, position.file.path),
        None => "nowhere".to_owned(),
    };
    let (table, index) = (place(&difference.table), place(&difference.index));
    format!("index mismatch for a key: table: {table}; index: {index}")
}
