//! Avro's binary encoding, written out as JSON.

use tidegate_change::json::write_string;

use super::schema::Encoding;
use crate::transcode::{JSON_BYTES_MAX, close, write_bytes, write_float, write_instant};

/// Why bytes are not a value of their schema.
#[derive(Debug)]
pub(super) struct Invalid(pub(super) &'static str);

const TRUNCATED: Invalid = Invalid("unexpected end of data");
const OUT_OF_RANGE: Invalid = Invalid("a length or index is out of range");

/// Decodes a zigzag varint; None if it is longer than ten bytes.
pub(super) fn read_long<E>(mut next: impl FnMut() -> Result<u8, E>) -> Result<Option<i64>, E> {
    let mut value = 0u64;
    for shift in (0..64).step_by(7) {
        let byte = next()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(Some(
                (value >> 1).cast_signed() ^ -(value & 1).cast_signed(),
            ));
        }
    }
    Ok(None)
}

/// A cursor over one record.
pub(super) struct Datum<'a> {
    bytes: &'a [u8],
    /// The length of the output before this record.
    start: usize,
}

impl<'a> Datum<'a> {
    pub(super) fn new(bytes: &'a [u8], start: usize) -> Self {
        Self { bytes, start }
    }

    pub(super) fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Invalid> {
        self.bytes.split_off(..length).ok_or(TRUNCATED)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Invalid> {
        self.take(N)?.first_chunk().copied().ok_or(TRUNCATED)
    }

    fn long(&mut self) -> Result<i64, Invalid> {
        read_long(|| self.array().map(|[byte]| byte))?.ok_or(OUT_OF_RANGE)
    }

    fn index(&mut self) -> Result<usize, Invalid> {
        usize::try_from(self.long()?).map_err(|_| OUT_OF_RANGE)
    }

    fn sized(&mut self) -> Result<&'a [u8], Invalid> {
        let length = self.index()?;
        self.take(length)
    }

    pub(super) fn write(&mut self, encoding: &Encoding, out: &mut Vec<u8>) -> Result<(), Invalid> {
        if out.len() - self.start > JSON_BYTES_MAX {
            return Err(Invalid("a record is longer than 64 MiB"));
        }
        match encoding {
            Encoding::Null => out.extend(b"null"),
            Encoding::Boolean if self.array()? == [0] => out.extend(b"false"),
            Encoding::Boolean => out.extend(b"true"),
            Encoding::Long => out.extend(self.long()?.to_string().as_bytes()),
            Encoding::Instant(per_second) => {
                let unit = i128::from(1_000_000_000 / per_second);
                write_instant(i128::from(self.long()?) * unit, out);
            }
            Encoding::Float => write_float(f32::from_le_bytes(self.array()?), out),
            Encoding::Double => write_float(f64::from_le_bytes(self.array()?), out),
            Encoding::Bytes => write_bytes(self.sized()?, out),
            Encoding::Fixed(length) => write_bytes(self.take(*length)?, out),
            Encoding::Text => {
                let text = std::str::from_utf8(self.sized()?);
                write_string(
                    text.map_err(|_| Invalid("a string is not valid UTF-8"))?,
                    out,
                );
            }
            Encoding::Enum(symbols) => {
                out.extend(symbols.get(self.index()?).ok_or(OUT_OF_RANGE)?.as_bytes());
            }
            Encoding::Union(branches) => {
                let branch = branches.get(self.index()?).ok_or(OUT_OF_RANGE)?;
                self.write(branch, out)?;
            }
            Encoding::AsText(branch) => {
                let start = out.len();
                self.write(branch, out)?;
                if !matches!(out.get(start), Some(b'"' | b'n')) {
                    write_string(&String::from_utf8_lossy(&out.split_off(start)), out);
                }
            }
            Encoding::Array(items) => self.write_blocks(items, false, out)?,
            Encoding::Map(values) => self.write_blocks(values, true, out)?,
            Encoding::Record(fields) => {
                out.push(b'{');
                for (name, field) in fields {
                    out.extend(name.as_bytes());
                    out.push(b':');
                    self.write(field, out)?;
                    out.push(b',');
                }
                close(b'}', out);
            }
        }
        Ok(())
    }

    fn write_blocks(
        &mut self,
        items: &Encoding,
        is_map: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), Invalid> {
        out.push(if is_map { b'{' } else { b'[' });
        while let count @ (..=-1 | 1..) = self.long()? {
            if count < 0 {
                // The block's size in bytes.
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                if is_map {
                    self.write(&Encoding::Text, out)?;
                    out.push(b':');
                }
                self.write(items, out)?;
                out.push(b',');
            }
        }
        close(if is_map { b'}' } else { b']' }, out);
        Ok(())
    }
}
