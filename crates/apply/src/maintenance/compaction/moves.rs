//! Where the rows of a job's inputs went.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use roaring::RoaringBitmap;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::dv::DeletionVector;

/// Live rows whose moves are packed together: a megabyte before that.
const CHUNK_ROWS: usize = 1 << 18;

/// What consecutive live rows became. Rows of a sorted file keep their order, so a bitmap of a few bits for each suffices.
#[derive(Debug, Default)]
struct MovedChunk {
    /// Rows that have not moved yet.
    missing: usize,
    /// Empty before the first move, and once the chunk is packed.
    listed: Vec<u32>,
    packed: RoaringBitmap,
}

impl MovedChunk {
    fn rows(&self) -> impl Iterator<Item = u32> + '_ {
        self.listed.iter().copied().chain(&self.packed)
    }
}

/// A file that is read, as it was then.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) file: Arc<AddFile>,
    /// Rows that were dead.
    pub(super) dead: Arc<DeletionVector>,
    /// By live row: which row of all that the job wrote it became.
    moved: Vec<MovedChunk>,
}

impl Input {
    pub(super) fn new(file: Arc<AddFile>, dead: Arc<DeletionVector>) -> Result<Self> {
        let live = file.num_records()?.saturating_sub(dead.len());
        let live = usize::try_from(live)
            .map_err(|_| Error::internal("a file has more rows than memory can number"))?;
        let chunk = |first: usize| MovedChunk {
            missing: CHUNK_ROWS.min(live - first),
            ..MovedChunk::default()
        };
        Ok(Self {
            file,
            dead,
            moved: (0..live).step_by(CHUNK_ROWS).map(chunk).collect(),
        })
    }

    /// Notes what a live row became.
    pub(super) fn move_to(&mut self, live_row: u32, written: u32) -> Result<()> {
        let excess = || {
            Error::corrupt(format!(
                "file {}: more live rows than its statistics record",
                self.file.path
            ))
        };
        let chunk = self.moved.get_mut(live_row as usize / CHUNK_ROWS);
        let chunk = chunk.ok_or_else(excess)?;
        if chunk.listed.is_empty() {
            chunk.listed = vec![u32::MAX; chunk.missing];
        }
        let slot = chunk.listed.get_mut(live_row as usize % CHUNK_ROWS);
        if std::mem::replace(slot.ok_or_else(excess)?, written) != u32::MAX {
            return Err(Error::internal("two tasks of a compaction wrote one row"));
        }
        chunk.missing -= 1;
        if chunk.missing == 0
            && let Ok(packed) = RoaringBitmap::from_sorted_iter(chunk.listed.iter().copied())
        {
            chunk.packed = packed;
            chunk.listed = Vec::new();
        }
        Ok(())
    }

    /// Whether every live row was read.
    pub(super) fn is_complete(&self) -> bool {
        self.moved.iter().all(|chunk| chunk.missing == 0)
    }

    /// What rows became that died since: those of `now` that are not among the dead of then. None when a
    /// dead row of then lives again.
    pub(super) fn died(&self, now: &DeletionVector) -> Option<Vec<u32>> {
        if !self.dead.difference(now).is_empty() {
            return None;
        }
        let mut known = self.dead.iter().peekable();
        let mut before = 0;
        let mut died = Vec::new();
        let mut unpacked_chunk = None;
        let mut unpacked = Vec::new();
        for position in now.difference(&self.dead).iter() {
            while known.next_if(|dead| *dead < position).is_some() {
                before += 1;
            }
            let live_row = usize::try_from(position).ok()?.checked_sub(before)?;
            let chunk = live_row / CHUNK_ROWS;
            if unpacked_chunk.replace(chunk) != Some(chunk) {
                unpacked.clear();
                unpacked.extend(self.moved.get(chunk)?.rows());
            }
            died.push(*unpacked.get(live_row % CHUNK_ROWS)?);
        }
        Some(died)
    }

    /// What a row became; None for one that was dead.
    pub(super) fn became(&self, position: u32) -> Option<u32> {
        let position = u64::from(position);
        let live_row = position - self.dead.count_between(0, position);
        let live_row = usize::try_from(live_row).ok()?;
        let chunk = self.moved.get(live_row / CHUNK_ROWS)?;
        let offset = live_row % CHUNK_ROWS;
        let listed = chunk.listed.get(offset).copied();
        let written = listed.or_else(|| chunk.packed.select(u32::try_from(offset).ok()?));
        written.filter(|_| !self.dead.contains(position))
    }

    /// What all live rows became.
    pub(super) fn all(&self) -> impl Iterator<Item = u32> + '_ {
        self.moved.iter().flat_map(MovedChunk::rows)
    }
}

/// The rows of [`RowKind::Moves`](crate::resources::stage::RowKind::Moves): the input of a task, and its live row.
pub(super) fn moves_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("input", DataType::UInt32, false),
        Field::new("live_row", DataType::UInt32, false),
    ]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dead(positions: &[u32]) -> DeletionVector {
        DeletionVector::from_positions(positions.iter().copied())
    }

    /// Ten rows, of which 0, 4 and 5 were dead; the live ones became 100, 101, …
    fn input() -> Input {
        let file = AddFile {
            stats: Some(r#"{"numRecords":10}"#.into()),
            ..AddFile::default()
        };
        let mut input = Input::new(Arc::new(file), Arc::new(dead(&[0, 4, 5]))).unwrap();
        for live_row in 0..7 {
            assert!(!input.is_complete());
            input.move_to(live_row, 100 + live_row).unwrap();
        }
        assert!(input.is_complete());
        assert!(input.move_to(7, 107).is_err());
        input
    }

    #[test]
    fn rows_that_died_since_are_found_where_they_went() {
        let input = input();
        assert_eq!(input.died(&dead(&[0, 4, 5])).unwrap(), [] as [u32; 0]);
        let now = dead(&[0, 1, 3, 4, 5, 6, 9]);
        assert_eq!(input.died(&now).unwrap(), [100, 102, 103, 106]);
        assert_eq!(input.all().count(), 7);
        let became: Vec<_> = (0..11).map(|row| input.became(row)).collect();
        let live = |row: u32| Some(100 + row);
        let (first, second) = ([None, live(0), live(1), live(2)], [None, None, live(3)]);
        assert_eq!(became[..4], first);
        assert_eq!(became[4..7], second);
        assert_eq!(became[7..], [live(4), live(5), live(6), None]);
    }

    #[test]
    fn sorted_chunks_are_packed_and_others_keep_their_order() {
        let file = AddFile {
            stats: Some(r#"{"numRecords":270001}"#.into()),
            ..AddFile::default()
        };
        let mut input = Input::new(Arc::new(file), Arc::new(dead(&[0]))).unwrap();
        for row in 0..270_000 {
            let written = if row < 265_000 {
                2 * row
            } else {
                900_000 - row
            };
            input.move_to(row, written).unwrap();
        }
        assert!(input.moved[0].listed.is_empty());
        let died = input.died(&dead(&[0, 8, 262_144, 262_145, 270_000]));
        assert_eq!(died.unwrap(), [14, 524_286, 524_288, 630_001]);
        assert_eq!(input.became(8), Some(14));
        assert_eq!(input.became(270_000), Some(630_001));
    }

    #[test]
    fn a_row_that_lives_again_ends_the_job() {
        assert_eq!(input().died(&dead(&[0, 4, 7])), None);
    }
}
