//! Numbers of any width up to 64 bits, one after the other without gaps.

/// Appends numbers to bytes, least significant bit first.
pub(crate) struct BitWriter<'a> {
    out: &'a mut Vec<u8>,
    pending: u128,
    bits: u32,
}

impl<'a> BitWriter<'a> {
    pub(crate) fn new(out: &'a mut Vec<u8>) -> Self {
        Self {
            out,
            pending: 0,
            bits: 0,
        }
    }

    /// Appends a number that `width` bits hold.
    #[inline]
    pub(crate) fn put(&mut self, value: u64, width: u32) {
        self.pending |= u128::from(value) << self.bits;
        self.bits += width;
        if self.bits >= u64::BITS {
            let bytes = self.pending.to_le_bytes();
            self.out.extend_from_slice(&bytes[..8]);
            self.pending >>= u64::BITS;
            self.bits -= u64::BITS;
        }
    }

    /// Appends what is left, padded to a byte.
    pub(crate) fn finish(self) {
        let left = usize::try_from(self.bits.div_ceil(8)).unwrap_or(0);
        let bytes = self.pending.to_le_bytes();
        self.out.extend(bytes.iter().take(left));
    }
}

/// The number of `width` bits that begins at bit `at`; what lies beyond the end reads as zeros.
pub(crate) fn get(bytes: &[u8], at: usize, width: u32) -> u64 {
    let (byte, shift) = (at / 8, at % 8);
    let word = match bytes.get(byte..).and_then(<[u8]>::first_chunk::<16>) {
        Some(chunk) => u128::from_le_bytes(*chunk),
        None => {
            let rest = bytes.get(byte..).unwrap_or_default();
            let mut chunk = [0; 16];
            for (to, from) in chunk.iter_mut().zip(rest) {
                *to = *from;
            }
            u128::from_le_bytes(chunk)
        }
    };
    let mask = u128::from(ones(width));
    u64::try_from((word >> shift) & mask).unwrap_or(u64::MAX)
}

/// The greatest number of `width` bits.
pub(crate) fn ones(width: u32) -> u64 {
    u64::MAX
        .checked_shr(u64::BITS.saturating_sub(width))
        .unwrap_or(0)
}

/// Bits that hold the value.
pub(crate) fn width_of(value: u64) -> u32 {
    u64::BITS - value.leading_zeros()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_every_width_come_back() {
        for width in 0..=64 {
            let value = |n: u64| n.wrapping_mul(0x9e37_79b9_7f4a_7c15) & ones(width);
            let mut bytes = Vec::new();
            let mut writer = BitWriter::new(&mut bytes);
            (0..50).for_each(|n| writer.put(value(n), width));
            writer.finish();
            let bits = usize::try_from(width).unwrap();
            assert_eq!(bytes.len(), (50 * bits).div_ceil(8));
            for n in 0..50 {
                let at = usize::try_from(n).unwrap() * bits;
                assert_eq!(get(&bytes, at, width), value(n), "{width} bits");
            }
            assert_eq!(width_of(ones(width)), width);
        }
    }
}
