//! The messages of the `pgoutput` plugin, protocol version 1, which has only committed transactions.

use tidegate_capture::{Cell, Lsn};
use tidegate_change::Result;

use crate::wire::{Fields, INVALID_VALUE, malformed};

/// PostgreSQL counts microseconds from 2000-01-01.
const EPOCH_MICROS: i64 = 946_684_800_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SentColumn {
    pub(crate) name: Vec<u8>,
    pub(crate) is_key: bool,
    pub(crate) type_oid: u32,
}

/// The columns of the rows that follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Relation {
    /// The schema and name that the table had at the time.
    pub(crate) name: [Vec<u8>; 2],
    /// Under `REPLICA IDENTITY FULL`, every column is marked as a key.
    pub(crate) is_full: bool,
    pub(crate) columns: Vec<SentColumn>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transaction {
    /// Where its commit record starts.
    pub(crate) commit: Lsn,
    pub(crate) time_micros: i64,
    pub(crate) xid: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    Begin(Transaction),
    /// With the end of the commit record.
    Commit(Lsn),
    Relation(u32, Relation),
    /// An insert has no old row, and a delete no new one. An update has its old key only if that changed or is large.
    Change {
        oid: u32,
        old: Option<Vec<Cell<'a>>>,
        new: Option<Vec<Cell<'a>>>,
        is_update: bool,
    },
    Truncate(Vec<u32>),
    /// A type's name, or a transaction's origin.
    Other,
}

pub(crate) fn parse(bytes: &[u8]) -> Result<Message<'_>> {
    let mut fields = Fields(bytes);
    let message = match fields.u8()? {
        b'B' => Message::Begin(Transaction {
            commit: Lsn(fields.i64()?),
            time_micros: fields.i64()?.saturating_add(EPOCH_MICROS),
            xid: fields.u32()?,
        }),
        b'C' => {
            let (_flags, _start, end) = (fields.u8()?, fields.i64()?, fields.i64()?);
            fields.i64().map(|_time| Message::Commit(Lsn(end)))?
        }
        b'R' => Message::Relation(fields.u32()?, relation(&mut fields)?),
        tag @ (b'I' | b'U' | b'D') => change(tag, &mut fields)?,
        b'T' => {
            let (count, _options) = (fields.u32()?, fields.u8()?);
            Message::Truncate((0..count).map(|_| fields.u32()).collect::<Result<_>>()?)
        }
        b'Y' | b'O' => return Ok(Message::Other),
        _ => return Err(malformed("replication message")),
    };
    match fields.0.is_empty() {
        true => Ok(message),
        false => Err(malformed("message length")),
    }
}

/// Adds the tables whose rows a message changes, without parsing those rows.
pub(crate) fn add_tables(bytes: &[u8], mut add: impl FnMut(u32)) -> Result<()> {
    let mut fields = Fields(bytes);
    let count = match fields.u8()? {
        b'I' | b'U' | b'D' => 1,
        b'T' => (fields.u32()?, fields.u8()?).0,
        _ => 0,
    };
    for _ in 0..count {
        add(fields.u32()?);
    }
    Ok(())
}

fn relation(fields: &mut Fields<'_>) -> Result<Relation> {
    let name = [fields.terminated()?, fields.terminated()?].map(<[u8]>::to_vec);
    let (is_full, count) = (fields.u8()? == b'f', fields.u16()?);
    let column = |_| {
        let (flags, name) = (fields.u8()?, fields.terminated()?);
        let (type_oid, _modifier) = (fields.u32()?, fields.u32()?);
        let is_key = flags & 1 == 1;
        Ok(SentColumn {
            name: name.to_vec(),
            is_key,
            type_oid,
        })
    };
    let columns = (0..count).map(column).collect::<Result<_>>()?;
    Ok(Relation {
        name,
        is_full,
        columns,
    })
}

fn change<'a>(tag: u8, fields: &mut Fields<'a>) -> Result<Message<'a>> {
    let oid = fields.u32()?;
    let (old, new) = match (tag, fields.u8()?, row(fields)?) {
        (b'I' | b'U', b'N', new) => (None, Some(new)),
        (b'D', b'K' | b'O', old) => (Some(old), None),
        (b'U', b'K' | b'O', old) if fields.u8()? == b'N' => (Some(old), Some(row(fields)?)),
        _ => return Err(malformed("row change")),
    };
    Ok(Message::Change {
        oid,
        old,
        new,
        is_update: tag == b'U',
    })
}

fn row<'a>(fields: &mut Fields<'a>) -> Result<Vec<Cell<'a>>> {
    let count = usize::from(fields.u16()?);
    let mut cells = Vec::with_capacity(count.min(fields.0.len()));
    for _ in 0..count {
        cells.push(match fields.u8()? {
            b'n' => Cell::Null,
            b'u' => Cell::Unchanged,
            INVALID_VALUE => Cell::Unrepresentable,
            b't' => Cell::Text(fields.text()?.ok_or_else(|| malformed("value"))?),
            _ => return Err(malformed("value")),
        });
    }
    Ok(cells)
}
