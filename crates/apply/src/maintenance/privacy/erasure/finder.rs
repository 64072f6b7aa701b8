//! Finds the rows of some keys in files of any kind, including rows that a deletion vector hides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tidegate_change::{CanonicalKeys, Code, Error, Result, hidden};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{RowSelection, read_rows};
use tidegate_delta::dv;
use tidegate_privacy::hashes::{ErasedHash, KeyHasher};
use tokio::task::JoinSet;

use super::files::{DataReader, File, converted, key_schema};
use super::rejects::{EVENT, REASON, is_withheld, texts};
use crate::read::privacy::ledger::key_hasher;
use crate::read::privacy::ledger::records::RecordKeys;
use crate::table::TableView;

/// What one file holds of the keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Found {
    /// Ascending.
    pub positions: Vec<u32>,
    pub hashes: BTreeSet<ErasedHash>,
    /// The other rejects that have values but no key.
    pub rejects_without_key: u64,
}

/// The search of some files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ScanTask {
    pub files: Vec<File>,
    /// The keys and aliases.
    pub hashes: Arc<BTreeSet<ErasedHash>>,
    /// The sorted fingerprints of the keys, if they are known. These cost far less to compute than hashes.
    pub fingerprints: Option<Arc<Vec<u64>>>,
    pub skips_deleted_rows: bool,
}

/// Runs a search, in this process or on workers.
#[async_trait]
pub(crate) trait Scanner: Send + Sync {
    /// Reports the results as they arrive, by path. A file that was vacuumed meanwhile has none.
    async fn scan(
        &self,
        task: ScanTask,
        report: &mut (dyn FnMut(BTreeMap<String, Found>) + Send),
    ) -> Result<()>;
}

fn fingerprints(keys: &[ArrayRef]) -> Result<Vec<u64>> {
    let hashes = CanonicalKeys::encode(keys)?.index_hashes(0);
    Ok(hashes
        .into_iter()
        .map(|hash| (hash.0 >> 64) as u64)
        .collect())
}

impl ScanTask {
    /// A search without files.
    pub(crate) fn new(hashes: BTreeSet<ErasedHash>, keys: Option<&RecordBatch>) -> Result<Self> {
        let mut known = keys.map(|keys| fingerprints(keys.columns())).transpose()?;
        if let Some(known) = &mut known {
            known.sort_unstable();
        }
        Ok(Self {
            files: Vec::new(),
            hashes: Arc::new(hashes),
            fingerprints: known.map(Arc::new),
            skips_deleted_rows: false,
        })
    }

    /// The results by path. A file that was vacuumed meanwhile has none.
    pub(crate) async fn run(&self, table: &Arc<TableView>) -> Result<BTreeMap<String, Found>> {
        let hasher = key_hasher(&table.snapshot)?;
        let finder = Arc::new(Finder {
            table: Arc::clone(table),
            task: self.clone(),
            hasher,
            records: RecordKeys::new(&table.resolved, &table.layout, hasher)?,
        });
        let mut waiting = self.files.iter();
        let mut reads = JoinSet::new();
        let mut results = BTreeMap::new();
        loop {
            for file in waiting
                .by_ref()
                .take(2 * rayon::current_num_threads() - reads.len())
            {
                let finder = Arc::clone(&finder);
                let file = file.clone();
                reads.spawn(async move { (Box::pin(finder.search(&file)).await, file) });
            }
            let Some(joined) = reads.join_next().await else {
                return Ok(results);
            };
            match joined
                .map_err(|e| Error::internal("the search of a file panicked").with_source(e))?
            {
                (Ok(found), file) => results.extend([(file.path().to_owned(), found)]),
                (Err(error), _) if error.code() == Code::NotFound && !self.skips_deleted_rows => {}
                (Err(error), _) => return Err(error),
            }
        }
    }
}

struct Finder {
    table: Arc<TableView>,
    task: ScanTask,
    hasher: KeyHasher,
    records: RecordKeys,
}

impl Found {
    fn add(&mut self, position: u32, hash: ErasedHash) {
        self.positions.push(position);
        self.hashes.insert(hash);
    }
}

impl Finder {
    async fn search(&self, file: &File) -> Result<Found> {
        let mut found = Found::default();
        match file {
            File::Data(add) => self.search_data(add, true, &mut found).await?,
            File::Earlier(add) => self.search_data(add, false, &mut found).await?,
            File::State(path, _) => self.search_state(path, &mut found).await?,
            File::Rejects(path) => self.search_rejects(path, &mut found).await?,
        }
        found.positions.sort_unstable();
        found.positions.dedup();
        Ok(found)
    }

    /// The rows that have one of the keys, with its hash.
    fn matches(&self, keys: &[ArrayRef]) -> Result<Vec<(usize, ErasedHash)>> {
        if let Some(wanted) = &self.task.fingerprints
            && keys.iter().all(|column| column.null_count() == 0)
            && fingerprints(keys)?
                .iter()
                .all(|fingerprint| wanted.binary_search(fingerprint).is_err())
        {
            return Ok(Vec::new());
        }
        let hashes = self.hasher.hashes(keys)?.into_iter().enumerate();
        Ok(hashes
            .filter_map(|(row, hash)| Some((row, hash?)))
            .filter(|(_, hash)| self.task.hashes.contains(hash))
            .collect())
    }

    async fn search_data(&self, file: &AddFile, is_current: bool, found: &mut Found) -> Result<()> {
        let table = &*self.table;
        let skipped = if self.task.skips_deleted_rows {
            Some(dv::of_file(&table.root, file).await?)
        } else {
            None
        };
        let mut reader = DataReader::open(table, file, &key_schema(table), is_current).await?;
        while let Some(batch) = reader.next().await? {
            for (row, hash) in self.matches(&table.keys_of(&batch.rows)?)? {
                let position = batch.positions[row];
                if skipped
                    .as_ref()
                    .is_none_or(|dead| !dead.contains(u64::from(position)))
                {
                    found.add(position, hash);
                }
            }
        }
        Ok(())
    }

    async fn search_state(&self, path: &str, found: &mut Found) -> Result<()> {
        let keys = key_schema(&self.table);
        let side = |side: &str| {
            Vec::from_iter((0..keys.fields().len()).map(|at| format!("{side}_key_{at}")))
        };
        // The key's columns in a file of tombstones, and then those of the two sides of a key change.
        let sides = [
            Vec::from_iter(keys.fields().iter().map(|key| key.name().clone())),
            side("old"),
            side("new"),
        ];
        let names = Vec::from_iter(
            sides
                .iter()
                .flatten()
                .map(String::as_str)
                .chain([hidden::ARRIVED]),
        );
        let mut batches =
            read_rows(&self.table.root, path, Some(&names), RowSelection::All).await?;
        while let Some((rows, positions)) = batches.next_batch().await? {
            let has_tombstones = rows.column_by_name(hidden::ARRIVED).is_some();
            let stored_sides = if has_tombstones {
                &sides[..1]
            } else {
                &sides[1..]
            };
            for side in stored_sides {
                let columns = side.iter().zip(keys.fields());
                let columns = columns.map(|(name, key)| {
                    Some(converted(rows.column_by_name(name)?, key.data_type()))
                });
                if let Some(columns) = columns.collect::<Option<Vec<ArrayRef>>>() {
                    for (row, hash) in self.matches(&columns)? {
                        found.add(positions[row], hash);
                    }
                }
            }
        }
        Ok(())
    }

    async fn search_rejects(&self, path: &str, found: &mut Found) -> Result<()> {
        let mut batches = read_rows(
            &self.table.root,
            path,
            Some(&[REASON, EVENT]),
            RowSelection::All,
        )
        .await?;
        while let Some((rows, positions)) = batches.next_batch().await? {
            let records = texts(&rows, EVENT)?;
            let reasons = texts(&rows, REASON)?;
            for (row, position) in positions.into_iter().enumerate() {
                let record = records.value(row);
                let mut hashes = self.records.of(record)?;
                let lacks_key = hashes.is_empty() || reasons.value(row) == Code::NullKey.as_str();
                hashes.extend(self.hasher.of_record(record));
                hashes.retain(|hash| self.task.hashes.contains(hash));
                found.rejects_without_key +=
                    u64::from(lacks_key && hashes.is_empty() && !is_withheld(record));
                for hash in hashes {
                    found.add(position, hash);
                }
            }
        }
        Ok(())
    }
}
