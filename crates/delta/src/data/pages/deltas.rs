//! `DELTA_BINARY_PACKED`: integers as bit-packed differences.

use super::bits::{
    pack_block, put_varint, put_zigzag, sum_groups, take_count, take_zigzag, unpack,
};

const BLOCK_VALUES: usize = 128;
const MINIBLOCK_VALUES: usize = 32;

/// Appends the values of a page. Differences in a 32-bit column wrap at 32 bits.
pub(crate) fn encode(values: &[i64], is_32_bit: bool, out: &mut Vec<u8>) {
    for number in [BLOCK_VALUES, BLOCK_VALUES / MINIBLOCK_VALUES, values.len()] {
        put_varint(number as u64, out);
    }
    let (mut previous, rest) = values.split_first().map_or((0, values), |(a, b)| (*a, b));
    put_zigzag(previous, out);
    for block in rest.chunks(BLOCK_VALUES) {
        let (mut deltas, mut least) = ([0_i64; BLOCK_VALUES], i64::MAX);
        for (delta, value) in deltas.iter_mut().zip(block) {
            let wide = value.wrapping_sub(previous);
            *delta = if is_32_bit {
                i64::from(wide as i32)
            } else {
                wide
            };
            (previous, least) = (*value, least.min(*delta));
        }
        deltas[block.len()..].fill(least);
        put_zigzag(least, out);
        let widths = out.len();
        out.extend([0; BLOCK_VALUES / MINIBLOCK_VALUES]);
        for (number, miniblock) in deltas.as_chunks::<MINIBLOCK_VALUES>().0.iter().enumerate() {
            let packed = miniblock.map(|delta| delta.wrapping_sub(least) as u64);
            let width = 64 - packed.iter().fold(0_u64, |a, b| a | b).leading_zeros();
            if width > 0 {
                out[widths + number] = width as u8;
                pack_block(&packed, width as usize, out);
            }
        }
    }
}

/// Reads the values of a page at ascending indices.
pub(crate) struct Deltas<'a> {
    /// The current miniblock and all that follows.
    bytes: &'a [u8],
    count: usize,
    miniblocks: usize,
    miniblock_values: usize,
    least: i64,
    /// Of the current miniblock, and of the later ones in its block.
    width: usize,
    widths: &'a [u8],
    /// Differences of the current miniblock that are in `value`.
    used: usize,
    index: usize,
    value: i64,
}

impl<'a> Deltas<'a> {
    pub(crate) fn new(mut bytes: &'a [u8]) -> Option<Self> {
        let (block_values, miniblocks) = (take_count(&mut bytes)?, take_count(&mut bytes)?);
        let miniblock_values = block_values.checked_div(miniblocks)?;
        let (count, value) = (take_count(&mut bytes)?, take_zigzag(&mut bytes)?);
        (miniblock_values > 0 && miniblock_values % 32 == 0).then_some(Self {
            bytes,
            count,
            miniblocks,
            miniblock_values,
            least: 0,
            width: 0,
            widths: &[],
            used: miniblock_values,
            index: 0,
            value,
        })
    }

    /// In a 32-bit column, only the lower half of the result is the value.
    pub(crate) fn at(&mut self, index: usize) -> Option<i64> {
        if index >= self.count {
            return None;
        }
        while self.index < index {
            if self.used == self.miniblock_values {
                self.next_miniblock()?;
            }
            let steps = (index - self.index).min(self.miniblock_values - self.used);
            let packed = match self.width {
                0 => 0,
                width if steps == self.miniblock_values => sum_groups(self.bytes, width, steps / 8),
                width => (self.used..self.used + steps)
                    .map(|delta| unpack(self.bytes, width, delta))
                    .fold(0, u64::wrapping_add),
            };
            let sum = self
                .least
                .wrapping_mul(steps as i64)
                .wrapping_add(packed as i64);
            self.value = self.value.wrapping_add(sum);
            self.used += steps;
            self.index += steps;
        }
        Some(self.value)
    }

    fn next_miniblock(&mut self) -> Option<()> {
        self.bytes.split_off(..self.miniblock_bytes())?;
        if self.widths.is_empty() {
            self.least = take_zigzag(&mut self.bytes)?;
            self.widths = self.bytes.split_off(..self.miniblocks)?;
        }
        self.width = usize::from(*self.widths.split_off_first()?);
        self.used = 0;
        (self.width <= 64 && self.miniblock_bytes() <= self.bytes.len()).then_some(())
    }

    fn miniblock_bytes(&self) -> usize {
        self.width * self.miniblock_values / 8
    }
}
