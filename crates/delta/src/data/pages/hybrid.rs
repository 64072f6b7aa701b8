//! Runs of repeated or bit-packed values: the encoding of definition levels and dictionary indices.

use arrow::array::BooleanBufferBuilder;
use arrow::buffer::NullBuffer;

use super::bits::{BLOCK_VALUES, pack, pack_block, put_varint, take_count, unpack};

/// Fewer repeated values than this stay in a bit-packed run.
const REPEATS_MIN: usize = 24;

/// The values of a page as indices into a dictionary of so many entries.
pub(crate) fn encode_indices(indices: &[u32], entries: usize) -> Vec<u8> {
    let width = entries.next_power_of_two().ilog2().max(1);
    let mut encoded = vec![width as u8];
    encode(indices, width as usize, &mut encoded);
    encoded
}

/// Appends values of `width` bits.
fn encode(values: &[u32], width: usize, out: &mut Vec<u8>) {
    let (mut written, mut next) = (0, 0);
    while let Some(rest @ [first, ..]) = values.get(next..) {
        // Without a branch for each value, which would be unpredictable.
        let differences =
            |run: &[u32; REPEATS_MIN]| run.iter().fold(0, |bits, value| bits | (value ^ first));
        if rest.first_chunk().map(differences) != Some(0) {
            // Only the last bit-packed run may be padded, so the others end with a group of eight.
            next += 8;
            continue;
        }
        let repeats = rest.iter().take_while(|value| *value == first).count();
        put_packed(&values[written..next], width, out);
        put_repeated(*first, repeats, width, out);
        next += repeats;
        written = next;
    }
    put_packed(&values[written..], width, out);
}

fn put_packed(values: &[u32], width: usize, out: &mut Vec<u8>) {
    let groups = values.len().div_ceil(8);
    if groups > 0 {
        put_varint((groups as u64) << 1 | 1, out);
        let end = out.len() + groups * width;
        out.reserve(groups * width);
        let (blocks, rest) = values.as_chunks::<BLOCK_VALUES>();
        for block in blocks {
            pack_block(&block.map(u64::from), width, out);
        }
        pack(rest.iter().copied().map(u64::from), width, out);
        out.resize(end, 0);
    }
}

/// Appends a run of one value of `width` bits, in Parquet's run-length encoding.
pub fn put_repeated(value: u32, count: usize, width: usize, out: &mut Vec<u8>) {
    put_varint((count as u64) << 1, out);
    out.extend(value.to_le_bytes().into_iter().take(width.div_ceil(8)));
}

/// The definition levels of an optional flat column, after their length.
pub(crate) fn encode_levels(rows: usize, nulls: Option<&NullBuffer>) -> Vec<u8> {
    let mut runs = Vec::new();
    match nulls {
        None => put_repeated(1, rows, 1, &mut runs),
        Some(nulls) if nulls.null_count() == rows => put_repeated(0, rows, 1, &mut runs),
        Some(nulls) => encode(
            &nulls.iter().map(u32::from).collect::<Vec<_>>(),
            1,
            &mut runs,
        ),
    }
    [&(runs.len() as u32).to_le_bytes()[..], &runs].concat()
}

/// Removes the definition levels from the start of a page, and returns which rows have a value.
pub(crate) fn take_levels(page: &mut &[u8], rows: usize) -> Option<NullBuffer> {
    let mut runs = super::plain::take_value(page)?;
    let mut valid = BooleanBufferBuilder::new(rows);
    while valid.len() < rows {
        let (run, count) = take_run(&mut runs, 1)?;
        let count = count.min(rows - valid.len());
        match run {
            Run::Repeated(level) => valid.append_n(count, level == 1),
            Run::Packed(bits) => valid.append_packed_range(0..count, bits),
        }
    }
    Some(valid.finish().into())
}

#[derive(Clone, Copy)]
enum Run<'a> {
    Repeated(u64),
    Packed(&'a [u8]),
}

/// The next run and its number of values.
fn take_run<'a>(bytes: &mut &'a [u8], width: usize) -> Option<(Run<'a>, usize)> {
    let header = take_count(bytes)?;
    let count = header >> 1;
    Some(match header & 1 {
        1 => (Run::Packed(bytes.split_off(..count * width)?), count * 8),
        _ => {
            let value = bytes.split_off(..width.div_ceil(8))?;
            (Run::Repeated(unpack(value, width, 0)), count)
        }
    })
}

/// Reads the dictionary indices of a page at ascending positions.
pub(crate) struct Indices<'a> {
    rest: &'a [u8],
    width: usize,
    run: Run<'a>,
    /// The positions of the run.
    start: usize,
    end: usize,
}

impl<'a> Indices<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Option<Self> {
        let (width, rest) = bytes.split_first().filter(|(width, _)| **width <= 32)?;
        Some(Self {
            rest,
            width: usize::from(*width),
            run: Run::Repeated(0),
            start: 0,
            end: 0,
        })
    }

    pub(crate) fn at(&mut self, position: usize) -> Option<usize> {
        while self.end <= position {
            let (run, count) = take_run(&mut self.rest, self.width)?;
            (self.run, self.start, self.end) = (run, self.end, self.end + count);
        }
        Some(match self.run {
            Run::Repeated(index) => index,
            Run::Packed(bits) => unpack(bits, self.width, position.checked_sub(self.start)?),
        } as usize)
    }
}
