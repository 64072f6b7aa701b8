//! Where the rows of a job's inputs went.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::dv::DeletionVector;

/// A file that is read, as it was then.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) file: Arc<AddFile>,
    /// Rows that were dead.
    pub(super) dead: Arc<DeletionVector>,
    /// By live row: which row of all that the job wrote it became.
    moved: Vec<u32>,
}

impl Input {
    pub(super) fn new(file: Arc<AddFile>, dead: Arc<DeletionVector>) -> Result<Self> {
        let live = file.num_records()?.saturating_sub(dead.len());
        let live = usize::try_from(live)
            .map_err(|_| Error::internal("a file has more rows than memory can number"))?;
        Ok(Self {
            file,
            dead,
            moved: vec![u32::MAX; live],
        })
    }

    /// Notes what a live row became.
    pub(super) fn move_to(&mut self, live_row: u32, written: u32) -> Result<()> {
        let slot = self.moved.get_mut(live_row as usize);
        let slot = slot.ok_or_else(|| {
            Error::corrupt(format!(
                "file {}: more live rows than its statistics record",
                self.file.path
            ))
        })?;
        match std::mem::replace(slot, written) {
            u32::MAX => Ok(()),
            _ => Err(Error::internal("two tasks of a compaction wrote one row")),
        }
    }

    /// Whether every live row was read.
    pub(super) fn is_complete(&self) -> bool {
        self.moved.iter().all(|written| *written != u32::MAX)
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
        for position in now.iter() {
            while known.next_if(|dead| *dead < position).is_some() {
                before += 1;
            }
            if known.peek() == Some(&position) {
                continue;
            }
            let live_row = usize::try_from(position).ok()?.checked_sub(before)?;
            died.push(*self.moved.get(live_row)?);
        }
        Some(died)
    }

    /// What a row became; None for one that was dead.
    pub(super) fn became(&self, position: u32) -> Option<u32> {
        let position = u64::from(position);
        let live_row = position - self.dead.count_between(0, position);
        let written = self.moved.get(usize::try_from(live_row).ok()?);
        written.copied().filter(|_| !self.dead.contains(position))
    }

    /// What all live rows became.
    pub(super) fn all(&self) -> &[u32] {
        &self.moved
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
        assert_eq!(input.all().len(), 7);
        let became: Vec<_> = (0..11).map(|row| input.became(row)).collect();
        let live = |row: u32| Some(100 + row);
        let (first, second) = ([None, live(0), live(1), live(2)], [None, None, live(3)]);
        assert_eq!(became[..4], first);
        assert_eq!(became[4..7], second);
        assert_eq!(became[7..], [live(4), live(5), live(6), None]);
    }

    #[test]
    fn a_row_that_lives_again_ends_the_job() {
        assert_eq!(input().died(&dead(&[0, 4, 7])), None);
    }
}
