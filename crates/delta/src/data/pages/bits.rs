//! Variable-length and bit-packed integers.

/// The number of values that [`pack_block`] takes.
pub(super) const BLOCK_VALUES: usize = 32;

pub(super) fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(super) fn put_zigzag(value: i64, out: &mut Vec<u8>) {
    put_varint(((value << 1) ^ (value >> 63)) as u64, out);
}

pub(super) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

pub(super) fn take_count(bytes: &mut &[u8]) -> Option<usize> {
    let count = u32::try_from(take_varint(bytes)?).ok()?;
    Some(count as usize)
}

pub(super) fn take_zigzag(bytes: &mut &[u8]) -> Option<i64> {
    take_varint(bytes).map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
}

/// Appends values of `width` bits each, least significant bit first.
pub(super) fn pack(values: impl Iterator<Item = u64>, width: usize, out: &mut Vec<u8>) {
    let (mut word, mut used) = (0, 0);
    for value in values {
        word |= value << used;
        used += width;
        if used >= 64 {
            out.extend_from_slice(&word.to_le_bytes());
            used -= 64;
            word = value.unbounded_shr((width - used) as u32);
        }
    }
    out.extend(word.to_le_bytes().into_iter().take(used.div_ceil(8)));
}

/// A faster [`pack`] for a block of values.
pub(super) fn pack_block(values: &[u64; BLOCK_VALUES], width: usize, out: &mut Vec<u8>) {
    macro_rules! by_width {
        ($($width:literal)*) => {
            match width {
                $($width => pack_of_width::<$width>(values, out),)*
                _ => pack(values.iter().copied(), width, out),
            }
        };
    }
    by_width!(1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32);
}

/// Eight values fill whole bytes. With a constant width, every offset and shift among them is constant too.
fn pack_of_width<const WIDTH: usize>(values: &[u64; BLOCK_VALUES], out: &mut Vec<u8>) {
    for group in values.as_chunks::<8>().0 {
        let mut words = [0_u64; 4];
        for (index, value) in group.iter().enumerate() {
            let bit = index * WIDTH;
            words[bit / 64] |= value << (bit % 64);
            if bit % 64 + WIDTH > 64 {
                words[bit / 64 + 1] |= value >> (64 - bit % 64);
            }
        }
        out.extend_from_slice(&words.map(u64::to_le_bytes).as_flattened()[..WIDTH]);
    }
}

/// One of the values of at most 64 bits that [`pack`] wrote. Missing bytes count as zeros.
#[inline]
pub(super) fn unpack(packed: &[u8], width: usize, index: usize) -> u64 {
    let bit = index * width;
    let rest = packed.get(bit / 8..).unwrap_or_default();
    let word = match rest.first_chunk() {
        Some(word) if width <= 56 => u64::from_le_bytes(*word) >> (bit % 8),
        _ => {
            let bytes = rest.iter().take(9).rev();
            (bytes.fold(0, |word, byte| word << 8 | u128::from(*byte)) >> (bit % 8)) as u64
        }
    };
    word & u64::MAX.unbounded_shr(64 - width as u32)
}

/// The wrapping sum of the first `8 * groups` packed values.
pub(super) fn sum_groups(packed: &[u8], width: usize, groups: usize) -> u64 {
    // With a constant width, every offset and shift is constant too.
    macro_rules! by_width {
        ($($width:literal)*) => {
            match width {
                $($width => sum_of_width::<$width>(packed, groups),)*
                _ => None,
            }
        };
    }
    let sum = by_width!(
        1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28
        29 30 31 32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56
    );
    sum.unwrap_or_else(|| {
        let values = (0..8 * groups).map(|index| unpack(packed, width, index));
        values.fold(0, u64::wrapping_add)
    })
}

/// None unless eight more bytes follow the values, which are loaded as whole words.
fn sum_of_width<const WIDTH: usize>(packed: &[u8], groups: usize) -> Option<u64> {
    let mut sum = 0_u64;
    for group in 0..groups {
        let bytes = packed.get(group * WIDTH..)?.get(..WIDTH + 8)?;
        for index in 0..8 {
            let bit = index * WIDTH;
            let word = u64::from_le_bytes(*bytes.get(bit / 8..)?.first_chunk()?);
            sum = sum.wrapping_add(word >> (bit % 8) & ((1 << WIDTH) - 1));
        }
    }
    Some(sum)
}
