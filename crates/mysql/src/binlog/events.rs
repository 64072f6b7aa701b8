//! The events of the binlog, other than table maps and rows.

use std::io::Read;

use tidegate_change::{Error, Result};

use super::gtid::Gtid;
use crate::catalog::statement::Statement;
use crate::wire::{Fields, MESSAGE_BYTES_MAX, big_endian, malformed, utf8};

pub(crate) const HEADER_BYTES: usize = 19;
/// Where the header has the type. The time precedes it.
pub(crate) const TYPE_AT: usize = 4;

pub(crate) const QUERY: u8 = 2;
pub(crate) const ROTATE: u8 = 4;
pub(crate) const FORMAT_DESCRIPTION: u8 = 15;
pub(crate) const XID: u8 = 16;
pub(crate) const EXECUTE_LOAD: u8 = 18;
pub(crate) const TABLE_MAP: u8 = 19;
pub(crate) const INCIDENT: u8 = 26;
pub(crate) const WRITE_ROWS: u8 = 30;
pub(crate) const UPDATE_ROWS: u8 = 31;
pub(crate) const DELETE_ROWS: u8 = 32;
pub(crate) const GTID: u8 = 33;
pub(crate) const ANONYMOUS_GTID: u8 = 34;
pub(crate) const XA_PREPARE: u8 = 38;
pub(crate) const PARTIAL_UPDATE_ROWS: u8 = 39;
pub(crate) const PAYLOAD: u8 = 40;
pub(crate) const TAGGED_GTID: u8 = 42;
pub(super) const HEARTBEATS: [u8; 2] = [27, 41];
/// Stop, rotate, the context of statements, heartbeats, previous GTIDs and group replication's bookkeeping; and from
/// 160, MariaDB's annotations, checkpoints, lists of GTIDs and start of encryption.
const WITHOUT_CHANGES: [u8; 19] = [
    3, 4, 5, 9, 11, 13, 14, 17, 27, 28, 29, 35, 36, 37, 41, 160, 161, 163, 164,
];
/// Flags of the header.
const IGNORABLE: u64 = 0x80;
const THREAD_SPECIFIC: u64 = 4;

/// An event's type and body. None if it changes nothing.
pub(super) fn split(event: &[u8]) -> Result<Option<(u8, Fields<'_>)>> {
    let mut fields = Fields(event);
    let (_, kind, _, flags) = (
        fields.uint(4)?,
        fields.u8()?,
        fields.bytes(12)?,
        fields.uint(2)?,
    );
    Ok((flags & IGNORABLE == 0 && !WITHOUT_CHANGES.contains(&kind)).then_some((kind, fields)))
}

/// Verifies and removes the checksum.
pub(super) fn verified(event: &[u8]) -> Result<&[u8]> {
    match event.split_last_chunk() {
        Some((rest, sum)) if crc32fast::hash(rest) == u32::from_le_bytes(*sum) => Ok(rest),
        _ => Err(malformed("checksum of a binlog event")),
    }
}

/// A transaction's GTID, and when it committed on the server where it began.
pub(super) fn gtid(kind: u8, mut fields: Fields<'_>) -> Result<(Gtid, i64)> {
    let (mut gtid, mut times) = (Gtid::default(), [0; 2]);
    let uuid = |high, low| u128::from(big_endian(high)) << 64 | u128::from(big_endian(low));
    if kind != TAGGED_GTID {
        fields.u8()?;
        gtid.origin.0 = uuid(fields.bytes(8)?, fields.bytes(8)?);
        gtid.number = fields.uint(8)?;
        fields.bytes(17)?;
        let first = fields.uint(7)?;
        times = [
            first & !(1 << 55),
            if first >> 55 == 1 { fields.uint(7)? } else { 0 },
        ];
    } else {
        // The format's version, the size, and the last field that must be understood precede the numbered fields.
        (0..3).try_for_each(|_| fields.variable().map(drop))?;
        while !fields.is_empty() {
            match fields.variable()? {
                1 => {
                    for _ in 0..16 {
                        gtid.origin.0 = gtid.origin.0 << 8 | u128::from(fields.variable()? as u8);
                    }
                }
                // The lowest bit is the sign.
                2 => gtid.number = fields.variable()? >> 1,
                3 => {
                    let length = fields.variable()? as usize;
                    utf8(fields.bytes(length)?)?.clone_into(&mut gtid.origin.1);
                }
                6 => times[0] = fields.variable()?,
                7 => times[1] = fields.variable()?,
                0 | 4 | 5 => drop(fields.variable()?),
                _ => break,
            }
        }
    }
    if gtid.number.cast_signed() < 1 && kind != ANONYMOUS_GTID {
        return Err(malformed("GTID"));
    }
    let [immediate, original] = times.map(u64::cast_signed);
    Ok((gtid, if original > 0 { original } else { immediate }))
}

/// The statement of a query event.
pub(super) fn statement(kind: u8, event: &[u8]) -> Result<Statement<'_>> {
    let mut fields = Fields(event);
    let (_, flags) = (fields.bytes(HEADER_BYTES - 2)?, fields.uint(2)?);
    let (_, database_bytes, _) = (fields.bytes(8)?, fields.u8()?, fields.uint(2)?);
    let status_bytes = fields.uint(2)? as usize;
    fields.bytes(if kind == EXECUTE_LOAD { 13 } else { 0 })?;
    let mut status = Fields(fields.bytes(status_bytes)?);
    let mut statement = Statement {
        database: utf8(fields.bytes(database_bytes.into())?)?,
        sql: fields.u8().map(|_| fields.0)?,
        is_session_specific: flags & THREAD_SPECIFIC != 0,
        ..Statement::default()
    };
    // The variables have no lengths, but the server writes these ones first.
    while !status.is_empty() {
        match status.u8()? {
            0 | 3 => drop(status.uint(4)?),
            1 => statement.sql_mode = status.uint(8)?,
            6 => drop(status.counted(1)?),
            4 => {
                statement.is_utf8 =
                    matches!(status.uint(2)?, 33 | 45 | 46 | 76 | 83 | 192..=247 | 255..=323);
                break;
            }
            _ => break,
        }
    }
    Ok(statement)
}

/// Visits the events of a compressed transaction, holding one of them in memory at a time.
pub(super) fn inflate(
    mut fields: Fields<'_>,
    mut visit: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    const COMPRESSION: usize = 2;
    const ZSTD: usize = 0;
    let failed =
        |error: std::io::Error| -> Error { malformed("compressed transaction").with_source(error) };
    let mut is_compressed = false;
    while let field @ 1.. = fields.packed()? {
        let mut value = Fields(fields.packed_bytes()?);
        is_compressed |= field == COMPRESSION && value.packed()? == ZSTD;
    }
    let mut reader: Box<dyn Read> = match is_compressed {
        true => Box::new(zstd::stream::read::Decoder::with_buffer(fields.0).map_err(failed)?),
        false => Box::new(fields.0),
    };
    let mut event = Vec::new();
    loop {
        event.clear();
        if (&mut reader)
            .take(HEADER_BYTES as u64)
            .read_to_end(&mut event)
            .map_err(failed)?
            == 0
        {
            return Ok(());
        }
        let mut header = Fields(&event);
        let (_, size) = (header.bytes(9)?, header.uint(4)? as usize);
        let rest = size.min(MESSAGE_BYTES_MAX).saturating_sub(HEADER_BYTES);
        (&mut reader)
            .take(rest as u64)
            .read_to_end(&mut event)
            .map_err(failed)?;
        if event.len() != size {
            return Err(malformed("compressed transaction"));
        }
        visit(&event)?;
    }
}
