//! Where a record names its schema. Pure.
//!
//! Confluent's prefix is the byte 0 and a number, or the byte 1 and a GUID. It can be in a header instead. Glue's prefix is
//! the byte 3, a byte for the compression, and a GUID.

use std::borrow::Cow;
use std::fmt;
use std::io::Read;

use flate2::bufread::ZlibDecoder;
use tidegate_decode::transcode::JSON_BYTES_MAX;

use crate::protobuf::Numbering;

const GLUE_VERSION: u8 = 3;
const GLUE_UNCOMPRESSED: u8 = 0;
const GLUE_ZLIB: u8 = 5;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SchemaId {
    Number(u32),
    Guid(u128),
}

impl SchemaId {
    /// Whether Confluent's registry can have assigned it. It counts from 1, in a signed 32-bit integer.
    pub(super) fn is_possible(self) -> bool {
        !matches!(self, Self::Number(number) if number.cast_signed() <= 0)
    }

    /// Confluent's id at the start of some bytes, and the rest.
    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => rest
                .split_first_chunk()
                .map(|(id, rest)| (Self::Number(u32::from_be_bytes(*id)), rest)),
            (1, rest) => Self::split_guid(rest),
            _ => None,
        }
    }

    fn split_guid(bytes: &[u8]) -> Option<(Self, &[u8])> {
        bytes
            .split_first_chunk()
            .map(|(id, rest)| (Self::Guid(u128::from_be_bytes(*id)), rest))
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Guid(guid) => {
                let hex = format!("{guid:032x}");
                f.write_str(
                    &[0..8, 8..12, 12..16, 16..20, 20..32]
                        .map(|range| &hex[range])
                        .join("-"),
                )
            }
        }
    }
}

/// A key or a value that names its schema.
pub(super) struct Framed<'a> {
    pub(super) id: SchemaId,
    /// What follows the prefix.
    pub(super) bytes: &'a [u8],
    is_compressed: bool,
    pub(super) numbering: Numbering<'a>,
}

impl<'a> Framed<'a> {
    pub(super) fn confluent(bytes: &'a [u8], header: Option<&'a [u8]>) -> Option<Self> {
        let (id, bytes, numbering) = match header.and_then(SchemaId::split) {
            Some((id, path)) => (id, bytes, Numbering::ConfluentHeader(path)),
            None => SchemaId::split(bytes).map(|(id, rest)| (id, rest, Numbering::Confluent))?,
        };
        Some(Self {
            id,
            bytes,
            is_compressed: false,
            numbering,
        })
    }

    pub(super) fn glue(bytes: &'a [u8]) -> Option<Self> {
        let [
            GLUE_VERSION,
            compression @ (GLUE_UNCOMPRESSED | GLUE_ZLIB),
            rest @ ..,
        ] = bytes
        else {
            return None;
        };
        let (id, bytes) = SchemaId::split_guid(rest)?;
        Some(Self {
            id,
            bytes,
            is_compressed: *compression == GLUE_ZLIB,
            numbering: Numbering::Glue,
        })
    }

    pub(super) fn is_empty_beside_header(&self) -> bool {
        self.bytes.is_empty() && matches!(self.numbering, Numbering::ConfluentHeader(_))
    }

    /// The encoded record, or why it cannot be decompressed.
    pub(super) fn datum(&self) -> Result<Cow<'a, [u8]>, String> {
        if !self.is_compressed {
            return Ok(self.bytes.into());
        }
        let mut datum = Vec::new();
        let mut decoder = ZlibDecoder::new(self.bytes).take(JSON_BYTES_MAX as u64 + 1);
        match decoder.read_to_end(&mut datum) {
            Ok(length) if length <= JSON_BYTES_MAX => Ok(datum.into()),
            Ok(_) => Err("the record is longer than 64 MiB".to_owned()),
            Err(error) => Err(format!("failed to decompress the record: {error}")),
        }
    }
}
