//! Record batches that are kept until the attempt ends: in memory, and beyond a share of it in a file.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use tidegate_change::{Error, Result};

use crate::resources::allocated::allocated_bytes;
use crate::resources::spill::{SpillDirectory, SpillFile, SpilledBatch, batched};

/// The size up to which small batches are joined.
const JOINED_BYTES: usize = 2 << 20;

/// Record batches of one schema, in order.
#[derive(Debug)]
pub(crate) struct KeptBatches {
    directory: Arc<SpillDirectory>,
    bytes_max: usize,
    held: Vec<RecordBatch>,
    bytes: usize,
    spilled: Vec<SpilledBatch>,
    rows: u64,
}

impl KeptBatches {
    /// None yet; memory holds about these bytes.
    pub(crate) fn new(directory: &Arc<SpillDirectory>, bytes_max: usize) -> Self {
        Self {
            directory: Arc::clone(directory),
            bytes_max,
            held: Vec::new(),
            bytes: 0,
            spilled: Vec::new(),
            rows: 0,
        }
    }

    /// Rows of all batches.
    pub(crate) fn rows(&self) -> u64 {
        self.rows
    }

    /// Bytes of the batches in memory.
    pub(crate) fn held_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a batch.
    ///
    /// # Errors
    /// `STORAGE_FULL` or what else the disk says; `RESOURCE_EXHAUSTED` when memory is exceeded and the
    /// attempt may not spill.
    pub(crate) fn push(&mut self, batch: RecordBatch) -> Result<()> {
        self.extend(vec![batch])
    }

    /// Adds batches, which may be slices of one allocation.
    ///
    /// # Errors
    /// As [`Self::push`].
    pub(crate) fn extend(&mut self, mut batches: Vec<RecordBatch>) -> Result<()> {
        batches.retain(|batch| batch.num_rows() > 0);
        self.rows += batches.iter().map(RecordBatch::num_rows).sum::<usize>() as u64;
        self.bytes += allocated_bytes(batches.iter().flat_map(RecordBatch::columns));
        self.held.append(&mut batches);
        if self.bytes <= self.bytes_max {
            return Ok(());
        }
        self.spill()
    }

    /// Moves the batches in memory to a file.
    ///
    /// # Errors
    /// As [`Self::push`].
    pub(crate) fn spill(&mut self) -> Result<()> {
        self.bytes = 0;
        let file = Arc::new(self.directory.file()?);
        for batch in std::mem::take(&mut self.held) {
            self.spilled.push(SpilledBatch::write(&file, &batch)?);
        }
        Ok(())
    }

    /// Moves the batches in memory to a file that other lists use too, and joins the small ones.
    ///
    /// # Errors
    /// As [`Self::push`].
    pub(crate) fn spill_joined(&mut self, file: &Arc<SpillFile>) -> Result<()> {
        self.bytes = 0;
        for batch in joined(std::mem::take(&mut self.held).into_iter().map(Ok)) {
            self.spilled.push(SpilledBatch::write(file, &batch?)?);
        }
        Ok(())
    }

    /// Takes all rows in order, with small batches joined.
    pub(crate) fn take_joined(&mut self) -> impl Iterator<Item = Result<RecordBatch>> + use<> {
        joined(self.take_each())
    }

    /// All batches, one by one, in order.
    pub(crate) fn each(&self) -> impl Iterator<Item = Result<RecordBatch>> + '_ {
        let held = self.held.iter().map(|batch| Ok(batch.clone()));
        self.spilled.iter().map(SpilledBatch::load).chain(held)
    }

    /// One of the batches by its number; None behind the last.
    ///
    /// # Errors
    /// What the disk says.
    pub(crate) fn get(&self, number: usize) -> Result<Option<RecordBatch>> {
        match self.spilled.get(number) {
            Some(batch) => batch.load().map(Some),
            None => Ok(self.held.get(number - self.spilled.len()).cloned()),
        }
    }

    /// Takes all batches, one by one, in order.
    pub(crate) fn take_each(&mut self) -> impl Iterator<Item = Result<RecordBatch>> + use<> {
        self.rows = 0;
        self.bytes = 0;
        let spilled = std::mem::take(&mut self.spilled).into_iter();
        let held = std::mem::take(&mut self.held).into_iter();
        spilled.map(|batch| batch.load()).chain(held.map(Ok))
    }

    /// Takes all batches, in groups that fit into memory, in order.
    pub(crate) fn take_groups(&mut self) -> Vec<KeptGroup> {
        self.rows = 0;
        self.bytes = 0;
        let spilled = std::mem::take(&mut self.spilled);
        let groups = batched(spilled, |batch| batch.bytes, self.bytes_max);
        let held = std::mem::take(&mut self.held);
        let mut groups: Vec<KeptGroup> = groups.into_iter().map(KeptGroup::Spilled).collect();
        if !held.is_empty() {
            groups.push(KeptGroup::Held(held));
        }
        groups
    }
}

/// Concatenates consecutive batches until they have [`JOINED_BYTES`], because each costs its reader time for each column.
fn joined(
    mut batches: impl Iterator<Item = Result<RecordBatch>>,
) -> impl Iterator<Item = Result<RecordBatch>> {
    let mut next = move || {
        let mut parts = Vec::new();
        let mut bytes = 0;
        while bytes < JOINED_BYTES
            && let Some(batch) = batches.next().transpose()?
        {
            bytes += allocated_bytes(batch.columns());
            parts.push(batch);
        }
        let [first, _, ..] = parts.as_slice() else {
            return Ok(parts.pop());
        };
        concat_batches(first.schema_ref(), &parts)
            .map(Some)
            .map_err(|e| Error::internal("failed to concatenate rows").with_source(e))
    };
    std::iter::from_fn(move || next().transpose())
}

/// Batches that fit into memory together.
#[derive(Debug)]
pub(crate) enum KeptGroup {
    /// In memory.
    Held(Vec<RecordBatch>),
    /// In a file.
    Spilled(Vec<SpilledBatch>),
}

impl KeptGroup {
    /// The batches.
    ///
    /// # Errors
    /// What the disk says.
    pub(crate) fn load(self) -> Result<Vec<RecordBatch>> {
        match self {
            Self::Held(batches) => Ok(batches),
            Self::Spilled(batches) => batches.iter().map(SpilledBatch::load).collect(),
        }
    }
}
