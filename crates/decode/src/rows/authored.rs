//! Which events set a column.

use arrow::array::builder::BooleanBufferBuilder;
use arrow::buffer::BooleanBuffer;

/// Which events author a column, taken in runs: most author all columns.
#[derive(Debug)]
pub(super) struct Authored {
    bits: Option<BooleanBufferBuilder>,
    /// What the last events do, and how many in a row; `bits` has those before.
    last: bool,
    run: usize,
    /// Whether the batch has the column.
    pub(super) any: bool,
    pub(super) has_unavailable: bool,
}

impl Authored {
    pub(super) fn new() -> Self {
        Self {
            bits: None,
            last: true,
            run: 0,
            any: false,
            has_unavailable: false,
        }
    }

    #[inline]
    pub(super) fn push(&mut self, authored: bool) {
        if authored != self.last {
            self.end_run();
            self.last = authored;
        }
        self.run += 1;
        self.any |= authored;
    }

    /// Adds events that all author the column.
    pub(super) fn extend(&mut self, count: usize) {
        if let Some(others) = count.checked_sub(1) {
            self.push(true);
            self.run += others;
        }
    }

    #[inline(never)]
    fn end_run(&mut self) {
        let bits = self
            .bits
            .get_or_insert_with(|| BooleanBufferBuilder::new(0));
        bits.append_n(std::mem::take(&mut self.run), self.last);
    }

    /// None when all events do.
    pub(super) fn finish(&mut self) -> Option<BooleanBuffer> {
        if self.bits.is_some() {
            self.end_run();
        }
        self.bits.as_mut().map(BooleanBufferBuilder::finish)
    }
}
