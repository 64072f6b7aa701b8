//! Reads the fields of a protocol message, checking every length.

use tidegate_change::Result;

use super::malformed;

/// The unread part of a message.
#[derive(Debug)]
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn bytes(&mut self, count: usize) -> Result<&'a [u8]> {
        let split = self.0.split_at_checked(count);
        let (bytes, rest) = split.ok_or_else(|| malformed("message length"))?;
        self.0 = rest;
        Ok(bytes)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let bytes = self.bytes(N)?.try_into();
        bytes.map_err(|_| malformed("message length"))
    }

    pub(crate) fn u8(&mut self) -> Result<u8> {
        self.array().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn i64(&mut self) -> Result<i64> {
        self.array().map(i64::from_be_bytes)
    }

    /// Bytes up to a terminating zero.
    pub(crate) fn terminated(&mut self) -> Result<&'a [u8]> {
        let length = self.0.iter().position(|byte| *byte == 0);
        let bytes = self.bytes(length.ok_or_else(|| malformed("string"))?)?;
        self.u8().map(|_| bytes)
    }

    /// Text that follows its length; none for the length -1.
    pub(crate) fn text(&mut self) -> Result<Option<&'a str>> {
        match self.u32()? {
            u32::MAX => Ok(None),
            length => utf8(self.bytes(length as usize)?).map(Some),
        }
    }
}

pub(crate) fn utf8(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| malformed("UTF-8 text"))
}
