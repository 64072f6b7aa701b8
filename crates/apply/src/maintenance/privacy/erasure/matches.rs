//! Finds the rows that a test selects in the files of all versions, and decides whose keys are erased.
//!
//! A live row selects its key. So does a former row of a deleted key. If the key has other values now, the row may belong
//! to somebody else, so the key is selected only if the former values identify it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::array::{Array, BooleanArray, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::{Schema, SchemaRef};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tidegate_change::row_digest::row_digests;
use tidegate_change::{Code, Error, Result, Warning, WarningCode, hidden};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{ReadOptions, RowSelection, read_file, read_rows};
use tidegate_delta::dv;
use tidegate_privacy::hashes::{ErasedHash, KeyHasher};

use super::condition::RowTest;
use super::files::{DataReader, File, Listing, converted, failed, key_rows, key_schema};
use super::finder::ScanTask;
use super::selection::{HASHES_MAX, Selection};
use crate::read::privacy::ledger::key_hasher;
use crate::table::TableView;

const CONCURRENT_READS: usize = 8;
/// The live rows that are read to decide whether a column identifies rows.
const SAMPLE_ROWS: usize = 1 << 20;

/// One matching row of each key.
type RowsByKey = BTreeMap<ErasedHash, RecordBatch>;

#[derive(Default)]
struct Matches {
    selected: RowsByKey,
    former: RowsByKey,
    /// For a lookup: the key that has had some values, by their digest; None if several have.
    owners: HashMap<u64, Option<ErasedHash>>,
    /// The data files with a match among their deleted rows.
    files: BTreeSet<String>,
    has_match: bool,
    unreadable_files: u64,
    /// Whether there were too many former rows.
    is_truncated: bool,
}

struct Matcher<'a> {
    table: &'a Arc<TableView>,
    test: &'a dyn RowTest,
    hasher: KeyHasher,
    /// The key columns, and then the test's other columns.
    columns: SchemaRef,
    key_width: usize,
    matches: Mutex<Matches>,
}

pub(super) fn too_many_keys() -> Error {
    let message = format!("expected at most {HASHES_MAX} keys in one erasure, found more");
    Error::new(Code::InvalidArgument, message)
        .with_hint("check the selection, and erase it in parts")
}

fn foreign_rows() -> Error {
    Error::new(
        Code::Unsupported,
        "the condition matches rows that another engine appended",
    )
    .with_hint("remove them with a DELETE statement, and then erase them")
}

/// Adds what a test selects. Returns one row of each of those keys, with the test's columns.
pub(super) async fn add_rows(
    table: &Arc<TableView>,
    listing: &Listing,
    test: &dyn RowTest,
    selection: &mut Selection,
) -> Result<RecordBatch> {
    let matcher = Matcher::new(table, test)?;
    let mut matches = matcher.read_all(listing).await?;
    let mut former = std::mem::take(&mut matches.former);
    former
        .retain(|hash, _| !matches.selected.contains_key(hash) && !selection.hashes.contains(hash));
    let live = matcher.live_keys(&former).await?;
    let is_identifying =
        !live.is_empty() && test.follows_former_values() && matcher.is_identifying().await?;
    let mut skipped = 0;
    for (hash, row) in former {
        let is_only_owner =
            is_identifying && matches.owners.get(&matcher.digest(&row)?) == Some(&Some(hash));
        if live.contains(&hash) && !is_only_owner {
            skipped += 1;
        } else if matches.selected.len() + selection.hashes.len() < HASHES_MAX {
            matches.selected.insert(hash, row);
        } else {
            matches.is_truncated = true;
        }
    }
    if skipped > 0 {
        let message = "some keys matched the condition earlier and have other values now; they may belong to somebody \
            else, so their rows and history records remain; erase them by key";
        selection
            .warnings
            .push(Warning::new(WarningCode::ErasureIncomplete, message).times(skipped));
    }
    if matches.is_truncated {
        let message = format!(
            "more than {HASHES_MAX} keys have matched the condition, so the tombstones of some remain; erase them by key"
        );
        selection
            .warnings
            .push(Warning::new(WarningCode::ErasureIncomplete, message));
    }
    if matches.unreadable_files > 0 {
        let message =
            "some files of earlier versions are corrupt, and were not searched for former values";
        selection.warnings.push(
            Warning::new(WarningCode::ErasureIncomplete, message).times(matches.unreadable_files),
        );
    }
    selection.has_match |= matches.has_match;
    selection.files.extend(matches.files);
    selection.hashes.extend(matches.selected.keys());
    concat_batches(&matcher.columns, matches.selected.values()).map_err(failed)
}

impl<'a> Matcher<'a> {
    fn new(table: &'a Arc<TableView>, test: &'a dyn RowTest) -> Result<Self> {
        let keys = key_schema(table);
        let mut fields = keys.fields().to_vec();
        for name in test
            .columns()
            .iter()
            .filter(|name| keys.index_of(name).is_err())
        {
            let field = table.schema.arrow().field_with_name(name).map_err(failed)?;
            fields.push(Arc::new(field.clone().with_nullable(true)));
        }
        Ok(Self {
            table,
            test,
            hasher: key_hasher(&table.snapshot)?,
            columns: Arc::new(Schema::new(fields)),
            key_width: keys.fields().len(),
            matches: Mutex::default(),
        })
    }

    fn matches(&self) -> MutexGuard<'_, Matches> {
        self.matches.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn read_all(&self, listing: &Listing) -> Result<Matches> {
        let table = self.table;
        let current = File::candidates(table, |files| self.test.candidates(files, &table.schema))?;
        let earlier = listing.earlier_files(table)?;
        let mut reads = Vec::new();
        for file in &current {
            reads.push(self.read(file).boxed());
        }
        for file in &earlier {
            reads.push(self.read_earlier(file).boxed());
        }
        let mut reads = stream::iter(reads)
            .buffer_unordered(CONCURRENT_READS)
            .boxed();
        while reads.try_next().await?.is_some() {}
        Ok(std::mem::take(&mut *self.matches()))
    }

    async fn read_earlier(&self, file: &File) -> Result<()> {
        match self.read(file).await {
            // It was vacuumed meanwhile.
            Err(error) if error.code() == Code::NotFound => Ok(()),
            Err(error) if error.code() == Code::Corrupt => {
                self.matches().unreadable_files += 1;
                Ok(())
            }
            result => result,
        }
    }

    async fn read(&self, file: &File) -> Result<()> {
        match file {
            File::Data(add) | File::Earlier(add) => Box::pin(self.read_data(file, add)).await,
            File::State(path, _) => Box::pin(self.read_state(path)).await,
            File::Rejects(_) => Ok(()),
        }
    }

    async fn read_data(&self, file: &File, add: &AddFile) -> Result<()> {
        let is_current = matches!(file, File::Data(_));
        let is_append = self.table.layout.position.is_some();
        let dead = dv::of_file(&self.table.root, add).await?;
        let mut reader = DataReader::open(self.table, add, &self.columns, is_current).await?;
        while let Some(batch) = reader.next().await? {
            if !is_current {
                self.add(
                    &batch.rows,
                    &self.test.matches_leniently(&batch.rows)?,
                    |_| false,
                )?;
                continue;
            }
            let matching = self.test.matches(&batch.rows)?;
            let is_dead = |row: usize| dead.contains(u64::from(batch.positions[row]));
            if true_rows(&matching).any(is_dead) {
                self.matches().files.insert(file.name().to_owned());
            }
            // The key of an appended row is its record's, so a replay must not bring back a deleted one.
            let is_record =
                |row: usize| is_append && batch.rows.column(self.key_width - 1).is_valid(row);
            self.add(&batch.rows, &matching, |row| {
                !is_dead(row) || is_record(row)
            })?;
        }
        Ok(())
    }

    /// Reads tombstones, which have only the key, and history records.
    async fn read_state(&self, path: &str) -> Result<()> {
        let fields = self.columns.fields();
        let names = Vec::from_iter(
            fields
                .iter()
                .map(|field| field.name().as_str())
                .chain([hidden::ARRIVED]),
        );
        let mut batches =
            read_rows(&self.table.root, path, Some(&names), RowSelection::All).await?;
        while let Some((stored, _)) = batches.next_batch().await? {
            let is_complete = stored.num_columns() == names.len();
            if stored.column_by_name(hidden::ARRIVED).is_none()
                || !(is_complete || self.test.is_lookup())
            {
                break;
            }
            let mut columns = Vec::new();
            for field in fields {
                columns.push(match stored.column_by_name(field.name()) {
                    Some(column) => converted(column, field.data_type()),
                    None => new_null_array(field.data_type(), stored.num_rows()),
                });
            }
            let rows = RecordBatch::try_new(Arc::clone(&self.columns), columns).map_err(failed)?;
            self.add(&rows, &self.test.matches_leniently(&rows)?, |_| false)?;
        }
        Ok(())
    }

    fn add(
        &self,
        rows: &RecordBatch,
        matching: &BooleanArray,
        selects_key: impl Fn(usize) -> bool,
    ) -> Result<()> {
        if matching.true_count() == 0 {
            return Ok(());
        }
        let hashes = self.hasher.hashes(&self.table.keys_of(rows)?)?;
        let copy = |row: usize| {
            take_record_batch(rows, &UInt32Array::from(vec![row as u32])).map_err(failed)
        };
        let mut matches = self.matches();
        matches.has_match = true;
        for row in true_rows(matching) {
            let hash = match hashes[row] {
                Some(hash) => hash,
                None if selects_key(row) => return Err(foreign_rows()),
                None => continue,
            };
            if selects_key(row) {
                matches.selected.insert(hash, copy(row)?);
            } else if self.table.layout.position.is_some() {
                // An append table has no tombstones.
                continue;
            } else if matches.former.len() < HASHES_MAX {
                matches.former.insert(hash, copy(row)?);
            } else {
                matches.is_truncated |= !matches.former.contains_key(&hash);
            }
            if self.test.follows_former_values() && matches.owners.len() < SAMPLE_ROWS {
                let digest = self.digest(&rows.slice(row, 1))?;
                let owner = matches.owners.entry(digest).or_insert(Some(hash));
                *owner = owner.filter(|owner| *owner == hash);
            }
        }
        if matches.selected.len() > HASHES_MAX {
            return Err(too_many_keys());
        }
        Ok(())
    }

    /// The digest of a row's values outside its key.
    fn digest(&self, row: &RecordBatch) -> Result<u64> {
        let names = self
            .columns
            .fields()
            .iter()
            .map(|field| field.name().as_str());
        Ok(row_digests(names.zip(row.columns()).skip(self.key_width), 1, 0)?[0])
    }

    /// Those of some keys that have a live row. The index may not know another engine's latest commit.
    async fn live_keys(&self, rows: &RowsByKey) -> Result<BTreeSet<ErasedHash>> {
        if rows.is_empty() {
            return Ok(BTreeSet::new());
        }
        let keys = key_rows(
            self.table,
            &concat_batches(&self.columns, rows.values()).map_err(failed)?,
        )?;
        let mut files = File::for_keys(self.table, Some(&keys))?;
        files.retain(|file| matches!(file, File::Data(_)));
        let task = ScanTask {
            files,
            skips_deleted_rows: true,
            ..ScanTask::new(rows.keys().copied().collect(), Some(&keys))?
        };
        let found = task.run(self.table).await?;
        Ok(found.into_values().flat_map(|found| found.hashes).collect())
    }

    /// Whether each of the test's other columns is like a second key: most rows have a value, and no two keys share one.
    async fn is_identifying(&self) -> Result<bool> {
        let table = self.table;
        let width = self.columns.fields().len() - self.key_width;
        let mut owners: Vec<HashMap<u64, Option<ErasedHash>>> = vec![HashMap::new(); width];
        let mut nulls = vec![0; width];
        let mut rows = 0;
        let options = ReadOptions::live(Arc::clone(&self.columns));
        'files: for file in Vec::from_iter(table.snapshot.files.iter()) {
            let mut batches = read_file(&table.root, &table.schema, file, &options).await?;
            while let Some(batch) = batches.next_batch().await? {
                let keys = self.hasher.hashes(&table.keys_of(&batch.rows)?)?;
                for (at, column) in batch.rows.columns()[self.key_width..].iter().enumerate() {
                    nulls[at] += column.null_count();
                    let digests = row_digests([("", column)], column.len(), 0)?;
                    for row in (0..column.len()).filter(|row| column.is_valid(*row)) {
                        if *owners[at].entry(digests[row]).or_insert(keys[row]) != keys[row] {
                            return Ok(false);
                        }
                    }
                }
                rows += keys.len();
                if rows >= SAMPLE_ROWS {
                    break 'files;
                }
            }
        }
        Ok(nulls.iter().all(|nulls| 2 * nulls <= rows))
    }
}

fn true_rows(matching: &BooleanArray) -> impl Iterator<Item = usize> + '_ {
    matching
        .values()
        .set_indices()
        .filter(|row| matching.is_valid(*row))
}
