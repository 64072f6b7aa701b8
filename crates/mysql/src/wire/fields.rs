//! Reads the fields of a packet or an event, checking every length.

use tidegate_change::Result;

use super::malformed;

/// The unread part of a packet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

/// The value of up to eight little-endian bytes.
pub(crate) fn little_endian(bytes: &[u8]) -> u64 {
    (bytes.iter().rev()).fold(0, |value, byte| value << 8 | u64::from(*byte))
}

/// The value of up to eight big-endian bytes.
pub(crate) fn big_endian(bytes: &[u8]) -> u64 {
    (bytes.iter()).fold(0, |value, byte| value << 8 | u64::from(*byte))
}

/// Whether a bit is set, counting from the lowest of the first byte.
pub(crate) fn has_bit(bitmap: &[u8], position: usize) -> bool {
    (bitmap.get(position / 8)).is_some_and(|byte| byte >> (position % 8) & 1 == 1)
}

impl<'a> Fields<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Result<&'a [u8]> {
        let split = self.0.split_at_checked(count);
        let (bytes, rest) = split.ok_or_else(|| malformed("length"))?;
        self.0 = rest;
        Ok(bytes)
    }

    pub(crate) fn u8(&mut self) -> Result<u8> {
        Ok(self.uint(1)? as u8)
    }

    /// A little-endian integer of up to eight bytes.
    pub(crate) fn uint(&mut self, width: usize) -> Result<u64> {
        self.bytes(width).map(little_endian)
    }

    /// A length-encoded integer.
    pub(crate) fn packed(&mut self) -> Result<usize> {
        let value = match self.u8()? {
            0xfc => self.uint(2)?,
            0xfd => self.uint(3)?,
            0xfe => self.uint(8)?,
            0xfb | 0xff => return Err(malformed("length")),
            small => small.into(),
        };
        Ok(value as usize)
    }

    /// Bytes that follow their length-encoded count.
    pub(crate) fn packed_bytes(&mut self) -> Result<&'a [u8]> {
        let count = self.packed()?;
        self.bytes(count)
    }

    /// Bytes that follow their count, which takes `width` bytes.
    pub(crate) fn counted(&mut self, width: usize) -> Result<&'a [u8]> {
        let count = self.uint(width)?;
        self.bytes(count as usize)
    }

    /// Bytes up to a terminating zero.
    pub(crate) fn terminated(&mut self) -> Result<&'a [u8]> {
        let length = self.0.iter().position(|byte| *byte == 0);
        let bytes = self.bytes(length.ok_or_else(|| malformed("string"))?)?;
        self.u8().map(|_| bytes)
    }

    /// An integer of MySQL's serialization library: the trailing ones of the first byte count the further bytes.
    pub(crate) fn variable(&mut self) -> Result<u64> {
        match self.0.first().map_or(0, |first| first.trailing_ones()) as usize {
            8 => self.u8().and_then(|_| self.uint(8)),
            more => Ok(self.uint(more + 1)? >> (more + 1)),
        }
    }
}

pub(crate) fn utf8(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| malformed("UTF-8 text"))
}
