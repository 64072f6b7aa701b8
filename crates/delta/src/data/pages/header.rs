//! Headers of dictionary pages and version 1 data pages, in Thrift's compact protocol.
//!
//! The `parquet` crate keeps its header type private, and writes no checksum.

use parquet::basic::Encoding;
use parquet::errors::{ParquetError, Result};

use super::bits::{put_zigzag, take_count, take_varint, take_zigzag};
use super::invalid;

// Thrift's type ids.
const STOP: u8 = 0;
const I32: u8 = 5;
const I64: u8 = 6;
const BINARY: u8 = 8;
const STRUCT: u8 = 12;

// Parquet's page types.
const DATA_PAGE: i64 = 0;
const DICTIONARY_PAGE: i64 = 2;

// Field ids of `PageHeader`.
const CHECKSUM_FIELD: u8 = 4;
const DATA_FIELD: u8 = 5;
const DICTIONARY_FIELD: u8 = 7;

/// The encodings of values that pages are written and read in.
pub(crate) const ENCODINGS: [Encoding; 3] = [
    Encoding::PLAIN,
    Encoding::DELTA_BINARY_PACKED,
    Encoding::RLE_DICTIONARY,
];

/// What a header records, except the stored size and the checksum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) is_dictionary: bool,
    /// Rows of a data page, or entries of a dictionary.
    pub(crate) count: usize,
    pub(crate) encoding: Encoding,
    pub(crate) uncompressed_bytes: usize,
}

impl Header {
    /// Appends the header, with a checksum, and the stored bytes of the page.
    pub(crate) fn write(&self, body: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let size = |size: usize| i32::try_from(size).map(i64::from);
        let (kind, field) = match self.is_dictionary {
            true => (DICTIONARY_PAGE, DICTIONARY_FIELD),
            false => (DATA_PAGE, DATA_FIELD),
        };
        let checksum = i64::from(crc32fast::hash(body) as i32);
        put_fields(
            &[
                kind,
                size(self.uncompressed_bytes)?,
                size(body.len())?,
                checksum,
            ],
            out,
        );
        out.push((field - CHECKSUM_FIELD) << 4 | STRUCT);
        put_fields(&[size(self.count)?, self.encoding as i64], out);
        if !self.is_dictionary {
            // The encodings of definition and repetition levels.
            put_fields(&[Encoding::RLE as i64; 2], out);
        }
        out.extend([STOP; 2]);
        out.extend_from_slice(body);
        Ok(())
    }

    /// The header and the stored bytes of a page. Verifies its checksum, if it has one.
    pub(crate) fn read(mut page: &[u8]) -> Result<(Self, &[u8])> {
        let (header, stored_bytes, checksum) =
            Self::take(&mut page).ok_or_else(|| invalid("header"))?;
        if stored_bytes != page.len() {
            return Err(invalid("size"));
        }
        if checksum.is_some_and(|checksum| checksum as u32 != crc32fast::hash(page)) {
            return Err(ParquetError::General("page checksum mismatch".to_owned()));
        }
        Ok((header, page))
    }

    fn take(page: &mut &[u8]) -> Option<(Self, usize, Option<i64>)> {
        let mut details = [None; 4];
        let [kind, uncompressed, stored, checksum] = take_fields(page, |page| {
            let statistics = |page: &mut &[u8]| take_fields(page, |_| None).map(drop);
            take_fields(page, statistics).map(|fields| details = fields)
        })?;
        let size = |size: Option<i64>| usize::try_from(i32::try_from(size?).ok()?).ok();
        let [count, encoding, ..] = details;
        let header = Self {
            is_dictionary: kind.filter(|kind| [DATA_PAGE, DICTIONARY_PAGE].contains(kind))?
                == DICTIONARY_PAGE,
            count: size(count)?,
            encoding: ENCODINGS
                .into_iter()
                .find(|own| Some(*own as i64) == encoding)?,
            uncompressed_bytes: size(uncompressed)?,
        };
        Some((header, size(stored)?, checksum))
    }
}

/// Appends integer fields with consecutive ids.
fn put_fields(values: &[i64], out: &mut Vec<u8>) {
    for value in values {
        out.push(1 << 4 | I32);
        put_zigzag(*value, out);
    }
}

/// Removes a struct, and returns its 32-bit fields with the ids 1 to 4. `nested` removes each struct inside it.
fn take_fields(
    bytes: &mut &[u8],
    mut nested: impl FnMut(&mut &[u8]) -> Option<()>,
) -> Option<[Option<i64>; 4]> {
    let (mut fields, mut id) = ([None; 4], 0);
    loop {
        let byte = *bytes.split_off_first()?;
        id += usize::from(byte >> 4);
        match (byte >> 4, byte & 0x0f) {
            (0, STOP) => return Some(fields),
            (0, _) => return None,
            // A boolean's type id is its value.
            (_, 1 | 2) => {}
            (_, I32) => {
                let value = take_zigzag(bytes)?;
                if let Some(field) = fields.get_mut(id - 1) {
                    *field = Some(value);
                }
            }
            (_, I64) => drop(take_varint(bytes)?),
            (_, BINARY) => {
                let length = take_count(bytes)?;
                bytes.split_off(..length)?;
            }
            (_, STRUCT) => nested(bytes)?,
            _ => return None,
        }
    }
}
