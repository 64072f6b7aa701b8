//! The events in which MariaDB differs: its GTIDs, the first version of rows events, and compression.

use std::io::Read;

use flate2::read::{DeflateDecoder, ZlibDecoder};
use tidegate_change::Result;

use super::events::{HEADER_BYTES, QUERY, TYPE_AT, UPDATE_ROWS, WRITE_ROWS};
use crate::wire::{Fields, MESSAGE_BYTES_MAX, big_endian, malformed};

pub(super) const GTID: u8 = 162;
const COMPRESSED_QUERY: u8 = 165;
/// Each is followed by the types of updates and of deletes.
const ROWS_V1: u8 = 23;
const COMPRESSED_ROWS_V1: u8 = 166;

const STANDALONE: u8 = 1;
const HAS_COMMIT_ID: u8 = 2;
const PREPARES_XA: u8 = 64;
const COMPLETES_XA: u8 = 128;
/// The extra flags of `binlog_alter_two_phase`.
const STARTS_ALTER: u8 = 2;
const ROLLS_BACK_ALTER: u8 = 8;

/// What a GTID event says about its transaction. It takes the place of `BEGIN` and `XA START`.
pub(super) struct Start {
    pub(super) is_explicit: bool,
    /// Whether it is the start or the rollback of an `ALTER`, of which only the commit counts.
    pub(super) is_uncommitted_alter: bool,
    /// The id of an XA transaction, as `XA COMMIT` prints it.
    pub(super) xa: Option<Vec<u8>>,
}

pub(super) fn start(mut body: Fields<'_>) -> Result<Start> {
    let (_, flags) = (body.bytes(12)?, body.u8()?);
    let mut xa = None;
    body.bytes(if flags & HAS_COMMIT_ID == 0 { 0 } else { 8 })?;
    if flags & (PREPARES_XA | COMPLETES_XA) != 0 {
        let (format, global, branch) = (body.uint(4)?, body.u8()?, body.u8()?);
        let mut hex = |size: u8| -> Result<String> {
            let digits = body
                .bytes(size.into())?
                .iter()
                .flat_map(|byte| [byte >> 4, byte & 15]);
            Ok(digits
                .filter_map(|digit| char::from_digit(digit.into(), 16))
                .collect())
        };
        xa = Some(format!("X'{}',X'{}',{format}", hex(global)?, hex(branch)?).into_bytes());
    }
    let extra_flags = body.0.first().copied().unwrap_or(0);
    Ok(Start {
        is_explicit: flags & STANDALONE == 0,
        is_uncommitted_alter: extra_flags & (STARTS_ALTER | ROLLS_BACK_ALTER) != 0,
        xa: xa.filter(|_| flags & PREPARES_XA != 0),
    })
}

/// Inflates part of an event, or the value of a compressed column. The first byte says how, and how long the size is.
pub(crate) fn inflate(bytes: &[u8]) -> Result<Vec<u8>> {
    let (header, mut fields) = match bytes {
        [] => return Ok(Vec::new()),
        [0, plain @ ..] => return Ok(plain.to_vec()),
        [header, rest @ ..] => (header, Fields(rest)),
    };
    let size = big_endian(fields.bytes((header & 7).into())?).min(MESSAGE_BYTES_MAX as u64);
    let mut plain = Vec::new();
    let read = match header & 0xf8 {
        0x80 => ZlibDecoder::new(fields.0)
            .take(size + 1)
            .read_to_end(&mut plain),
        0x88 => DeflateDecoder::new(fields.0)
            .take(size + 1)
            .read_to_end(&mut plain),
        _ => return Err(malformed("compression method")),
    };
    match read.map_err(|e| malformed("compressed data").with_source(e))? as u64 == size {
        true => Ok(plain),
        false => Err(malformed("compressed data")),
    }
}

/// An event as MySQL would write it; none if it is not of a type that differs.
pub(super) fn translated(kind: u8, event: &[u8]) -> Result<Option<Vec<u8>>> {
    let (mut fields, rows_from) = (Fields(event), |first| {
        kind.checked_sub(first).filter(|own| *own < 3)
    });
    let mut output = match (
        kind,
        rows_from(ROWS_V1).or_else(|| rows_from(COMPRESSED_ROWS_V1)),
    ) {
        (COMPRESSED_QUERY, _) => {
            let (_, database, _) = (
                fields.bytes(HEADER_BYTES + 8)?,
                fields.u8()?,
                fields.uint(2)?,
            );
            let (_, _) = (fields.counted(2)?, fields.bytes(usize::from(database) + 1)?);
            let mut output = event[..event.len() - fields.0.len()].to_vec();
            output[TYPE_AT] = QUERY;
            output
        }
        (_, Some(operation)) => {
            let (start, columns) = (fields.bytes(HEADER_BYTES + 8)?, fields.0);
            let bitmaps = if WRITE_ROWS + operation == UPDATE_ROWS {
                2
            } else {
                1
            };
            let width = fields.packed()?.div_ceil(8);
            fields.bytes(bitmaps * width)?;
            // The second version adds the length of its extra data.
            let mut output = [start, &[2, 0], &columns[..columns.len() - fields.0.len()]].concat();
            output[TYPE_AT] = WRITE_ROWS + operation;
            output
        }
        _ => return Ok(None),
    };
    match kind >= COMPRESSED_QUERY {
        true => output.extend(inflate(fields.0)?),
        false => output.extend(fields.0),
    }
    Ok(Some(output))
}
