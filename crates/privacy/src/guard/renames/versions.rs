//! Samples the keys of a batch, each with the digests of its first and last event and of its stored row.
//!
//! This detector is frozen; see the parent module.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use tidegate_change::json::Encoder;
use tidegate_change::key::{IndexHash, KeyRank};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::{Hiding, Mask, ResolvedSpec, TableLayout};
use tidegate_change::{CanonicalKeys, Result, SourceBatch, hidden};
use xxhash_rust::xxh3::xxh3_64;

use super::moves::{Cell, ColumnPair, Evidence, RowVersion, ValueDigest};
use crate::guard::Guard;
use crate::masks::Masks;

/// Most keys in a sample.
const KEYS_MAX: usize = 128;
/// Unrelated columns share shorter values by chance.
const DISTINCTIVE_BYTES_MIN: usize = 6;

/// A hash of a key that is the same in every table, so that the same input gives the same sample.
type KeyId = u64;

/// Orders events by their place in the batch. Updates come last, because their keys have earlier versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Recency {
    is_update: bool,
    source: u32,
    record: u64,
}

/// The known versions of one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SampledKey {
    pub id: KeyId,
    pub rank: KeyRank,
    index_hash: [u8; 16],
    recency: Recency,
    /// At most two, by sequence.
    events: Vec<(Recency, RowVersion)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stored: Option<RowVersion>,
}

impl SampledKey {
    pub fn index_hash(&self) -> IndexHash {
        IndexHash(u128::from_le_bytes(self.index_hash))
    }

    fn merge(&mut self, mut other: Self) {
        self.recency = self.recency.max(other.recency);
        self.events.append(&mut other.events);
        self.events
            .sort_by_cached_key(|(recency, event)| (event.sequence.clone(), *recency));
        while self.events.len() > 2 {
            self.events.remove(1);
        }
    }

    /// The stored row, and then the events. A late event shows the changes of its row in reverse.
    fn versions(&self, includes_late: bool) -> Vec<&RowVersion> {
        let stored = self.stored.as_ref();
        let events = self.events.iter().map(|(_, event)| event);
        let later = events.filter(|event| {
            includes_late || stored.is_none_or(|row| row.sequence <= event.sequence)
        });
        stored.into_iter().chain(later).collect()
    }
}

/// Some keys of a batch. It exists only in memory and in the messages of tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VersionSample {
    /// In the order of their last events.
    pub keys: Vec<SampledKey>,
}

impl VersionSample {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Adds the sample of another part of the batch.
    pub fn merge(&mut self, other: Self) {
        for key in other.keys {
            match self.keys.iter_mut().find(|known| known.id == key.id) {
                Some(known) => known.merge(key),
                None => self.keys.push(key),
            }
        }
        self.keys.sort_by_key(|key| key.recency);
        let chosen = Self::choose(self.keys.iter().map(|key| key.id), KEYS_MAX);
        self.keys.retain(|key| chosen.contains(&key.id));
    }

    /// Chooses up to `count` keys. Half are the latest, because a rename affects all events after it. The others have the
    /// lowest ids, so that all parts of a batch choose the same ones.
    pub fn choose(
        latest_last: impl DoubleEndedIterator<Item = KeyId>,
        count: usize,
    ) -> BTreeSet<KeyId> {
        let mut chosen = BTreeSet::new();
        let mut lowest = BTreeSet::new();
        let mut bound = KeyId::MAX;
        for id in latest_last.rev() {
            if chosen.len() < count / 2 {
                chosen.insert(id);
            } else if id < bound
                && !chosen.contains(&id)
                && lowest.insert(id)
                && lowest.len() > count / 2
            {
                bound = lowest.pop_last().unwrap_or(bound);
            }
        }
        chosen.append(&mut lowest);
        chosen
    }
}

/// The valid changes of a decoded batch.
#[derive(Debug)]
pub struct ValidChanges<'a> {
    pub source: u32,
    pub batch: &'a SourceBatch,
    /// The batch's columns before they were masked.
    pub unmasked: &'a RecordBatch,
    /// The position of each change in the batch.
    pub positions: &'a [u32],
    pub records: &'a [u64],
    pub is_upsert: Vec<bool>,
    pub keys: &'a [ArrayRef],
    pub sequence: &'a ArrayRef,
}

impl ValidChanges<'_> {
    fn recency(&self, change: usize) -> Recency {
        let operation = self.batch.operations.get(self.positions[change] as usize);
        Recency {
            is_update: matches!(operation, Some(SourceOperation::Update)),
            source: self.source,
            record: self.records[change],
        }
    }

    /// The first and the last upsert of each key to sample.
    fn choose(&self) -> Result<BTreeMap<KeyId, [usize; 2]>> {
        let hashes = CanonicalKeys::encode(self.keys)?.index_hashes(0);
        let id = |change: usize| (hashes[change].0 >> 64) as u64;
        let upserts = || (0..self.is_upsert.len()).filter(|change| self.is_upsert[*change]);
        let updates = upserts().filter(|change| self.recency(*change).is_update);
        let inserts = upserts().filter(|change| !self.recency(*change).is_update);
        let chosen = Vec::from_iter(VersionSample::choose(
            inserts.chain(updates).map(id),
            KEYS_MAX,
        ));
        let mut ends = BTreeMap::new();
        for change in upserts().filter(|change| chosen.binary_search(&id(*change)).is_ok()) {
            ends.entry(id(change)).or_insert([change; 2])[1] = change;
        }
        Ok(ends)
    }
}

/// A clear column that has received values of a hidden one.
#[derive(Debug)]
pub struct MovedColumn<'a> {
    pub(crate) hidden: &'a str,
    pub(crate) clear: &'a str,
    pub(crate) evidence: Evidence,
}

/// Digests the events and the stored rows of a table in the same way, and compares them.
#[derive(Debug)]
pub struct VersionSampler {
    columns: Vec<(String, Option<Hiding>)>,
    masks: Option<Masks>,
    encoder: SequenceEncoder,
    /// The cell of an event without a value, which in a partial update may mean that the value stays.
    absent: Cell,
    stores_late_events: bool,
    index_seed: u64,
}

impl VersionSampler {
    /// Chooses the columns to compare.
    ///
    /// # Errors
    /// If the type of the sequence has no order.
    pub fn new(
        resolved: &ResolvedSpec,
        layout: &TableLayout,
        masks: Option<Masks>,
        index_seed: u64,
    ) -> Result<Self> {
        let spec = &resolved.spec;
        let hidden = resolved.hidden();
        let source = || layout.source.iter().zip(&layout.source_types);
        let hidden_columns = source().filter(|(known, _)| hidden.get(&known.column.name).is_some());
        let hidden_types = Vec::from_iter(hidden_columns.map(|(_, data_type)| data_type));
        let mut columns = Vec::new();
        for (known, data_type) in source() {
            let name = &known.column.name;
            let fits_hidden_values = *data_type == DataType::Utf8
                || data_type.is_integer()
                || hidden_types.contains(&data_type);
            // Unrelated columns often hold the same flag, or the time of the same transaction.
            if fits_hidden_values
                && !spec.is_control(name)
                && !matches!(data_type, DataType::Boolean | DataType::Timestamp(..))
            {
                columns.push((name.clone(), hidden.get(name)));
            }
        }
        Ok(Self {
            columns,
            masks,
            encoder: SequenceEncoder::new(
                &layout.sequence_type.clone().unwrap_or(DataType::Int64),
            )?,
            absent: if Guard::has_whole_rows(spec) {
                Cell::Empty
            } else {
                Cell::Unknown
            },
            stores_late_events: spec.keeps_history(),
            index_seed,
        })
    }

    /// Samples the keys of one decoded batch.
    ///
    /// # Errors
    /// `UNSUPPORTED` or `INTERNAL` if a value cannot be encoded.
    pub fn sample(&self, changes: &ValidChanges<'_>) -> Result<VersionSample> {
        let mut sample = VersionSample::default();
        if changes.is_upsert.is_empty() {
            return Ok(sample);
        }
        let schema = changes.unmasked.schema_ref();
        let position = |name: &str| schema.column_with_name(name).map(|(position, _)| position);
        let fields = Vec::from_iter(self.columns.iter().map(|(name, _)| position(name)));
        let mut keys = Vec::new();
        for (id, ends) in changes.choose()? {
            for change in BTreeSet::from(ends) {
                let key = Vec::from_iter(changes.keys.iter().map(|values| values.slice(change, 1)));
                let hashes = CanonicalKeys::encode(&key)?.index_hashes(self.index_seed);
                let recency = changes.recency(change);
                keys.push(SampledKey {
                    id,
                    rank: KeyRank::of(&key)?[0],
                    index_hash: hashes[0].0.to_le_bytes(),
                    recency,
                    events: vec![(recency, self.event_version(changes, &fields, change)?)],
                    stored: None,
                });
            }
        }
        sample.merge(VersionSample { keys });
        Ok(sample)
    }

    /// `fields` has the position of each compared column in the batch.
    fn event_version(
        &self,
        changes: &ValidChanges<'_>,
        fields: &[Option<usize>],
        change: usize,
    ) -> Result<RowVersion> {
        let row = changes.positions[change] as usize;
        let mut version = RowVersion {
            sequence: self.sequence_at(changes.sequence, change)?,
            ..RowVersion::default()
        };
        for field in fields {
            let text = text_at(field.map(|field| changes.unmasked.column(field)), row)?;
            let authored = field.and_then(|field| changes.batch.authored.get(field)?.as_ref());
            version
                .is_distinctive
                .push(text.len() >= DISTINCTIVE_BYTES_MIN);
            version.cells.push(match authored {
                Some(authored) if !authored.value(row) => Cell::Unknown,
                _ if text.is_empty() => self.absent,
                _ => self.cell(&text),
            });
        }
        Ok(version)
    }

    /// Whether [`Self::add_stored`] needs a column of the data files.
    pub fn reads(&self, column: &str) -> bool {
        column == hidden::SEQUENCE || self.columns.iter().any(|(name, _)| name == column)
    }

    /// Gives a key its stored row.
    ///
    /// # Errors
    /// `UNSUPPORTED` or `INTERNAL` if a value cannot be encoded.
    pub fn add_stored(&self, key: &mut SampledKey, rows: &RecordBatch, row: usize) -> Result<()> {
        let mut version = RowVersion::default();
        if let Some(sequences) = rows.column_by_name(hidden::SEQUENCE) {
            version.sequence = self.sequence_at(sequences, row)?;
        }
        for (name, hiding) in &self.columns {
            let text = text_at(rows.column_by_name(name), row)?;
            version.cells.push(match hiding {
                Some(Hiding::Excluded | Hiding::Masked(Mask::Null)) => Cell::Unknown,
                _ if text.is_empty() => Cell::Empty,
                Some(Hiding::Masked(Mask::Hash)) => digest(&text),
                None => self.cell(&text),
            });
        }
        key.stored = Some(version);
        Ok(())
    }

    pub fn moved_columns(&self, sample: &VersionSample) -> Vec<MovedColumn<'_>> {
        let rows = sample
            .keys
            .iter()
            .map(|key| key.versions(self.stores_late_events));
        let rows = Vec::from_iter(rows.filter(|versions| versions.len() > 1));
        let (hidden_columns, clear_columns): (Vec<usize>, Vec<usize>) =
            (0..self.columns.len()).partition(|column| self.columns[*column].1.is_some());
        let mut moved = Vec::new();
        for clear in clear_columns {
            for &hidden in &hidden_columns {
                let evidence = ColumnPair { hidden, clear }.evidence(&rows);
                moved.extend(evidence.map(|evidence| MovedColumn {
                    hidden: &self.columns[hidden].0,
                    clear: &self.columns[clear].0,
                    evidence,
                }));
            }
        }
        moved
    }

    /// A clear text is hashed first, so that it has the digest of its stored hash.
    fn cell(&self, text: &str) -> Cell {
        let hash = self.masks.as_ref().and_then(|masks| masks.hash(text));
        digest(hash.as_deref().unwrap_or(text))
    }

    fn sequence_at(&self, sequences: &ArrayRef, row: usize) -> Result<Vec<u8>> {
        if sequences.is_null(row) {
            return Ok(Vec::new());
        }
        let encoded = self.encoder.encode(&sequences.slice(row, 1))?;
        Ok(encoded.row(0).data().to_vec())
    }
}

fn digest(text: &str) -> Cell {
    Cell::Value(ValueDigest(xxh3_64(text.as_bytes())))
}

/// Empty for NULL or a missing column.
fn text_at(values: Option<&ArrayRef>, row: usize) -> Result<String> {
    let mut text = Vec::new();
    if let Some(values) = values.filter(|values| values.is_valid(row)) {
        Encoder::new(&values.slice(row, 1))?.write_text(0, &mut text);
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}
