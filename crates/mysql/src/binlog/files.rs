//! Positions in a binlog without GTIDs: the number of a file, and below it the offset.
//!
//! A transaction's position stands in for the number of its GTID, and a bookmark's set has all numbers before its own.

use tidegate_capture::Lsn;
use tidegate_change::{Code, Error, Result};

use super::events::{self, HEARTBEATS, ROTATE};
use crate::wire::{Connection, Fields, cell, malformed, utf8};

const OFFSET_BITS: u32 = 40;
/// The offset of a file's first event.
pub(super) const FIRST_OFFSET: u64 = 4;
/// The default size of a file, and a guess at that of a transaction.
const FILE_BYTES: u64 = 1 << 30;
const TRANSACTION_BYTES: u64 = 512;

/// Whether a position is of this kind. No server has counted that many GTIDs.
#[must_use]
pub fn is_in_file(position: Lsn) -> bool {
    position.0 >> OFFSET_BITS > 0
}

/// The number of the file, and the offset.
pub(super) fn parts(position: Lsn) -> (u64, u64) {
    let bits = position.0.cast_unsigned();
    (bits >> OFFSET_BITS, bits & ((1 << OFFSET_BITS) - 1))
}

/// The position of the first event in the following file.
pub(super) fn next_file(position: Lsn) -> Lsn {
    let (number, _) = parts(position);
    Lsn(((number + 1) << OFFSET_BITS | FIRST_OFFSET).cast_signed())
}

/// The transactions between two positions, which is an estimate without GTIDs.
#[must_use]
pub fn distance(from: Lsn, to: Lsn) -> u64 {
    let ((first, _), (last, offset)) = (parts(from), parts(to));
    let bytes = match last.checked_sub(first + 1) {
        _ if !is_in_file(to) => return to.since(from),
        Some(between) => between * FILE_BYTES + offset,
        None => to.since(from),
    };
    bytes.div_ceil(TRANSACTION_BYTES)
}

/// The name of the files without their number, and the position of an offset in one.
pub(super) fn locate(file: &str, offset: u64) -> Result<(&str, Lsn)> {
    let (base, number) = file.rsplit_once('.').unwrap_or_default();
    let start = number
        .parse::<i64>()
        .ok()
        .and_then(|number| number.checked_mul(1 << OFFSET_BITS));
    let start = start.ok_or_else(|| malformed("name of a binlog file"))?;
    Ok((base, Lsn(start | offset.cast_signed())))
}

/// The name of the files, and the end of the binlog.
pub(super) async fn end(connection: &mut Connection) -> Result<(String, Lsn)> {
    let status = connection
        .query(connection.server.binlog_status())
        .await?
        .pop();
    let status = status.ok_or_else(|| Error::new(Code::SourceNotReady, "log_bin is OFF"))?;
    let file: String = cell(&status, 0)?;
    locate(&file, cell(&status, 1)?).map(|(base, end)| (base.to_owned(), end))
}

/// Whether queries see every transaction before a position. `later` transactions are known to follow it.
///
/// A transaction is written to the file before it commits. MariaDB says where the last commit ended. MySQL counts the
/// transactions in between, and those are the last ones, because commits keep the order of the binlog.
pub(super) async fn is_committed(
    connection: &mut Connection,
    position: Lsn,
    later: u64,
) -> Result<bool> {
    let names =
        "'Binlog_snapshot_file', 'Binlog_snapshot_position', 'Ongoing_anonymous_transaction_count'";
    let rows = connection
        .query(&format!(
            "SHOW GLOBAL STATUS WHERE variable_name IN ({names})"
        ))
        .await?;
    match (&rows[..], connection.server.is_mariadb) {
        ([file, offset], true) => {
            Ok(locate(&cell::<String>(file, 1)?, cell(offset, 1)?)?.1 >= position)
        }
        ([.., anonymous], false) => {
            let owned: String = cell(&connection.row("SELECT @@global.gtid_owned").await?, 0)?;
            Ok(cell::<u64>(anonymous, 1)? + owned.matches('#').count() as u64 <= later)
        }
        _ => Err(malformed("query result")),
    }
}

/// The position after an event of the stream, given the one before it.
pub(super) fn after(before: Lsn, event: &[u8]) -> Result<Lsn> {
    // The first of these precedes the event that says whether there are checksums.
    let is_rotation = event.get(events::TYPE_AT) == Some(&ROTATE);
    let mut fields = Fields(if is_rotation {
        events::verified(event).unwrap_or(event)
    } else {
        event
    });
    let (_, kind, _) = (fields.uint(4)?, fields.u8()?, fields.bytes(8)?);
    let (end, _) = (fields.uint(4)? as u32, fields.uint(2)?);
    if is_rotation {
        let offset = fields.uint(8)?;
        return Ok(locate(utf8(fields.0)?, offset)?.1);
    }
    // Offsets wrap around in a transaction of over 4 GiB. An event that the server repeats has an earlier one, or none.
    let step = end.wrapping_sub(before.0 as u32).cast_signed();
    Ok(match end == 0 || HEARTBEATS.contains(&kind) {
        true => before,
        false => Lsn(before.0 + i64::from(step.max(0))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(file: u64, offset: u64) -> Lsn {
        locate(&format!("my.binlog.{file:06}"), offset).unwrap().1
    }

    #[test]
    fn a_rotation_adds_little_to_a_distance() {
        let distances = [at(7, 1_024), at(7, 6_144), at(8, 512), at(9, 512)]
            .map(|to| distance(at(7, 1_024), to));
        assert_eq!(distances, [0, 10, 1, (1 << 21) + 1]);
        assert_eq!(
            (distance(at(8, 4), at(7, 900)), distance(Lsn(3), Lsn(10))),
            (0, 7)
        );
    }

    #[test]
    fn offsets_continue_beyond_four_gibibytes() {
        let event = |end: u32| {
            [
                &[0, 0, 0, 0, events::XID][..],
                &[0; 8],
                &end.to_le_bytes(),
                &[0; 2],
            ]
            .concat()
        };
        assert_eq!(
            after(at(2, (1 << 32) - 10), &event(21)).unwrap(),
            at(2, (1 << 32) + 21)
        );
        assert_eq!(after(at(2, 900), &event(126)).unwrap(), at(2, 900));
    }
}
