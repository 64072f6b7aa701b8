//! The items of a state that are stored and sent one by one: its tables, and the parts of its pipelines.
//!
//! A table's key is its id. A part's key has three fields, each after a NUL: its kind, its pipeline and its name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::{Error, Result, SharedMap};

use super::frame;
use crate::metadata::{PipelineParts, PipelineRecord, State, TableId, TableState};

const SAVED: &str = "saved";
const STAGED: &str = "staged";

type Pipelines = BTreeMap<String, Arc<PipelineRecord>>;

/// An item of a state.
#[derive(Debug)]
pub(crate) enum Item {
    Table(Arc<TableState>),
    Part(Arc<str>),
}

/// The items that have been read.
#[derive(Debug, Default)]
pub(crate) struct Items {
    pub(super) tables: SharedMap<TableId, Arc<TableState>>,
    /// By pipeline.
    parts: BTreeMap<String, PipelineParts>,
    /// The checksum of each item, by key.
    pub(crate) sums: BTreeMap<String, u64>,
}

impl Item {
    /// The stored form.
    pub(crate) fn encode(&self) -> Result<Vec<u8>> {
        match self {
            Self::Table(table) => frame::encode("a table", table),
            Self::Part(text) => frame::encode("a part of a pipeline", text),
        }
    }
}

impl Items {
    /// Adds an item in its stored form.
    ///
    /// # Errors
    /// `CORRUPT` if it is invalid, or repeats a key.
    pub(crate) fn add(&mut self, key: &str, bytes: &[u8]) -> Result<()> {
        let invalid = || Error::corrupt("the metadata state has an item with an invalid key");
        if self
            .sums
            .insert(key.to_owned(), item_sum(key, bytes))
            .is_some()
        {
            return Err(invalid());
        }
        let ["", kind, pipeline, name] = Vec::from_iter(key.splitn(4, '\0'))[..] else {
            let table = frame::decode("a table", bytes)?;
            self.tables.insert(TableId(key.to_owned()), table);
            return Ok(());
        };
        let parts = self.parts.entry(pipeline.to_owned()).or_default();
        let map = match kind {
            SAVED => &mut parts.saved,
            STAGED => &mut parts.staged,
            _ => return Err(invalid()),
        };
        map.insert(
            name.to_owned(),
            frame::decode("a part of a pipeline", bytes)?,
        );
        Ok(())
    }

    /// The sum of all checksums.
    pub(crate) fn sum(&self) -> u64 {
        self.sums
            .values()
            .fold(0, |sum, own| sum.wrapping_add(*own))
    }

    /// Gives the pipelines of a head their parts.
    pub(super) fn with_parts(&self, mut pipelines: Pipelines) -> Pipelines {
        for (name, record) in &mut pipelines {
            if let Some(PipelineParts { saved, staged, .. }) = self.parts.get(name) {
                let parts = &mut Arc::make_mut(record).parts;
                (parts.saved, parts.staged) = (saved.clone(), staged.clone());
            }
        }
        pipelines
    }
}

/// The pipelines as a head has them.
pub(super) fn without_parts(pipelines: &Pipelines) -> Pipelines {
    let head = |record: &PipelineRecord| PipelineRecord {
        parts: record.parts.head(),
        ..record.clone()
    };
    let heads = pipelines.iter();
    heads
        .map(|(name, own)| (name.clone(), Arc::new(head(own))))
        .collect()
}

/// The items that differ between two states, by key; none for one that was removed.
pub(crate) fn changed_items(old: &State, new: &State) -> Vec<(String, Option<Item>)> {
    let tables = old.tables.diff(&new.tables);
    let mut items: Vec<_> = tables
        .map(|(id, _, table)| (id.0.clone(), table.cloned().map(Item::Table)))
        .collect();
    let none = PipelineParts::default();
    for pipeline in BTreeSet::from_iter(old.pipelines.keys().chain(new.pipelines.keys())) {
        let records = [old, new].map(|state| state.pipelines.get(pipeline));
        let [old, new] = records.map(|record| record.map_or(&none, |own| &own.parts));
        for (kind, old, new) in [
            (SAVED, &old.saved, &new.saved),
            (STAGED, &old.staged, &new.staged),
        ] {
            items.extend(old.diff(new).map(|(name, _, text)| {
                (
                    format!("\0{kind}\0{pipeline}\0{name}"),
                    text.cloned().map(Item::Part),
                )
            }));
        }
    }
    items
}

/// A checksum that binds an item's stored form to its key.
pub(crate) fn item_sum(key: &str, frame: &[u8]) -> u64 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key.as_bytes());
    hasher.update(&[0]);
    hasher.update(frame);
    u64::from(hasher.finalize())
}
