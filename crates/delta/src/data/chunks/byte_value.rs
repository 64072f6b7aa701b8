//! Strings and binaries with their first bytes as a number, which decides most comparisons without calling `memcmp`.

use arrow::array::{Array, BinaryArray};

pub(super) const PREFIX_BYTES: usize = size_of::<u128>();

#[derive(Clone, Copy)]
pub(super) struct ByteValue<'a> {
    /// Big-endian and padded with zeros, so a value with a lower prefix is lower.
    pub(super) prefix: u128,
    pub(super) bytes: &'a [u8],
}

impl<'a> ByteValue<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let mut padded = [0; PREFIX_BYTES];
        let length = bytes.len().min(PREFIX_BYTES);
        padded[..length].copy_from_slice(&bytes[..length]);
        Self {
            prefix: u128::from_be_bytes(padded),
            bytes,
        }
    }

    /// The values of an array, without NULLs.
    pub(super) fn all(array: &'a BinaryArray) -> impl Iterator<Item = Self> {
        let data = array.value_data();
        let nulls = array.nulls().filter(|nulls| nulls.null_count() > 0);
        let rows = array.value_offsets().windows(2).enumerate();
        rows.filter(move |(row, _)| nulls.is_none_or(|nulls| nulls.is_valid(*row)))
            .map(move |(_, ends)| {
                Self::at_start(&data[ends[0] as usize..], (ends[1] - ends[0]) as usize)
            })
    }

    /// Loads the prefix as a whole word, and clears what belongs to later values.
    #[inline]
    fn at_start(data: &'a [u8], length: usize) -> Self {
        let bytes = &data[..length];
        let Some(word) = data.first_chunk() else {
            return Self::new(bytes);
        };
        let mask = !u128::MAX.unbounded_shr(8 * length.min(PREFIX_BYTES) as u32);
        Self {
            prefix: u128::from_be_bytes(*word) & mask,
            bytes,
        }
    }

    #[inline]
    pub(super) fn is_below(self, other: ByteValue<'_>) -> bool {
        self.prefix < other.prefix || (self.prefix == other.prefix && self.bytes < other.bytes)
    }
}
