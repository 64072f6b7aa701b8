//! The `source` block of an envelope: where and when the change happened.

use std::borrow::Cow;

use tidegate_change::source::SourceOperation;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::avro_json::without_branch;
use crate::order::{LastCommit, LogEntry, Member, PositionKind, Role, binlog_number};
use crate::scan::{Raw, Scanned, find_any};

/// The members that matter; names as Debezium writes them. Other formats may store bare text in them.
#[derive(Debug, Default)]
pub(crate) struct SourceBlock<'a> {
    pub(crate) connector: Option<Raw<'a>>,
    pub(crate) db: Option<Raw<'a>>,
    pub(crate) schema: Option<Raw<'a>>,
    pub(crate) table: Option<Raw<'a>>,
    pub(crate) snapshot: Option<Raw<'a>>,
    pub(crate) ts_ms: Option<Raw<'a>>,
    pub(crate) ts_us: Option<Raw<'a>>,
    pub(crate) tx_id: Option<Raw<'a>>,
    pub(crate) sequence: Option<Raw<'a>>,
    pub(crate) lsn: Option<Raw<'a>>,
    pub(crate) gtid: Option<Raw<'a>>,
    pub(crate) file: Option<Raw<'a>>,
    pub(crate) pos: Option<Raw<'a>>,
    pub(crate) row: Option<Raw<'a>>,
    pub(crate) commit_lsn: Option<Raw<'a>>,
    pub(crate) change_lsn: Option<Raw<'a>>,
    pub(crate) event_serial_no: Option<Raw<'a>>,
    pub(crate) command_id: Option<Raw<'a>>,
    pub(crate) commit_scn: Option<Raw<'a>>,
    pub(crate) scn: Option<Raw<'a>>,
    pub(crate) ssn: Option<Raw<'a>>,
    pub(crate) rs_id: Option<Raw<'a>>,
    pub(crate) server_id: Option<Raw<'a>>,
    /// MongoDB: the number of the operation within its second.
    pub(crate) ord: Option<Raw<'a>>,
    /// MongoDB: the session of a transaction, and its number in that session.
    pub(crate) session: Option<Raw<'a>>,
    pub(crate) session_transaction: Option<Raw<'a>>,
    /// Number of the change in its transaction.
    pub(crate) ordinal: Option<Raw<'a>>,
}

/// Where a block keeps a member.
pub(crate) type SourcePlace = for<'s, 'a> fn(&'s mut SourceBlock<'a>) -> &'s mut Option<Raw<'a>>;

/// A value as a whole number; numbers may come as strings.
#[inline]
pub(crate) fn whole(raw: Option<Raw<'_>>) -> Option<i64> {
    #[inline(never)]
    fn parse(raw: Raw<'_>) -> Option<i64> {
        raw.digits().or_else(|| unquoted(raw).parse().ok())
    }
    parse(raw?)
}

/// A value as text that is not empty.
pub(crate) fn text<'a>(raw: Option<Raw<'a>>) -> Option<Cow<'a, str>> {
    raw?.string().or_else(|| plain(raw).map(Cow::Borrowed))
}

/// The text of a string without escapes, borrowed; of a number its digits.
#[inline]
pub(crate) fn plain<'a>(raw: Option<Raw<'a>>) -> Option<&'a str> {
    let raw = raw.filter(|raw| raw.0 != "null")?;
    Some(unquoted(raw)).filter(|text| !text.is_empty())
}

/// What a string has between its quotes, as it is written; any other value whole.
#[inline]
fn unquoted(raw: Raw<'_>) -> &str {
    raw.between_quotes().unwrap_or(raw.0)
}

impl<'a> SourceBlock<'a> {
    /// Where a member is kept; None for one that does not matter.
    pub(crate) fn place_of(name: &str) -> Option<SourcePlace> {
        let place: SourcePlace = match name {
            "connector" => |block| &mut block.connector,
            "db" => |block| &mut block.db,
            "schema" => |block| &mut block.schema,
            "table" | "collection" => |block| &mut block.table,
            "snapshot" => |block| &mut block.snapshot,
            "ts_ms" => |block| &mut block.ts_ms,
            "ts_us" => |block| &mut block.ts_us,
            "rs_id" => |block| &mut block.rs_id,
            "server_id" => |block| &mut block.server_id,
            "txId" | "txid" => |block| &mut block.tx_id,
            "sequence" => |block| &mut block.sequence,
            "lsn" => |block| &mut block.lsn,
            "gtid" => |block| &mut block.gtid,
            "file" => |block| &mut block.file,
            "pos" => |block| &mut block.pos,
            "row" => |block| &mut block.row,
            "commit_lsn" => |block| &mut block.commit_lsn,
            "change_lsn" => |block| &mut block.change_lsn,
            "event_serial_no" => |block| &mut block.event_serial_no,
            "command_id" => |block| &mut block.command_id,
            "commit_scn" => |block| &mut block.commit_scn,
            "scn" => |block| &mut block.scn,
            "ord" => |block| &mut block.ord,
            "lsid" => |block| &mut block.session,
            "txnNumber" => |block| &mut block.session_transaction,
            "ssn" => |block| &mut block.ssn,
            _ => return None,
        };
        Some(place)
    }

    /// Reads a `source` object.
    pub(crate) fn parse(object: Raw<'a>) -> Scanned<Self> {
        let mut block = Self::default();
        object.members(|name, value| {
            if let Some(place) = name.plain().and_then(Self::place_of) {
                *place(&mut block) = (!value.is_null()).then(|| without_branch(value));
            }
            Ok(())
        })?;
        Ok(block)
    }

    /// The ordering fields, if the connector is supported.
    pub(super) fn entry(&self, operation: SourceOperation) -> Option<LogEntry<'a>> {
        let connector = plain(self.connector)?;
        let kind = PositionKind::of(connector)?;
        let long = |raw| Member::from(whole(raw));
        let word = |raw| Member::from(plain(raw).map(str::trim));
        let mut entry = match kind {
            PositionKind::MySql => match plain(self.file).and_then(binlog_number) {
                Some(file) => LogEntry::new(kind, &[Member::Number(file), long(self.pos)]),
                None => LogEntry::new(kind, &[]),
            },
            PositionKind::SqlServer => LogEntry::new(
                kind,
                &[
                    word(self.commit_lsn),
                    word(self.change_lsn),
                    long(self.event_serial_no),
                ],
            ),
            PositionKind::Oracle => {
                let commit = whole(self.commit_scn).or_else(|| whole(self.scn));
                LogEntry::new(
                    kind,
                    &[
                        commit.into(),
                        long(self.scn),
                        word(self.rs_id),
                        long(self.ssn),
                    ],
                )
            }
            _ => LogEntry::new(kind, &[self.lsn().into()]),
        };
        if kind == PositionKind::Postgres {
            entry.last_commit = self.last_commit();
        }
        entry.role = match (operation, plain(self.snapshot), entry.last_commit) {
            (SourceOperation::Copy, Some("incremental" | "false"), _)
            | (SourceOperation::Copy, _, LastCommit::At(_)) => Role::AdHoc,
            (SourceOperation::Copy, None, _) if self.lsn.is_none() => Role::AdHoc,
            (SourceOperation::Copy, marker, _) => Role::Initial {
                is_last: marker.is_some_and(|marker| marker.starts_with("last")),
            },
            _ => Role::Change,
        };
        entry.row = whole(self.row).unwrap_or(0);
        entry.row_restarts = connector == "mariadb";
        entry.ordinal = whole(self.ordinal);
        entry.command = whole(self.command_id);
        entry.commit_micros = self.commit_micros();
        entry.server = whole(self.server_id);
        Some(entry)
    }

    /// A digest of the id of a MongoDB transaction. Protobuf without optional fields has an empty session for NULL.
    #[inline]
    pub(super) fn session_digest(&self) -> Option<i64> {
        let session = plain(self.session)?;
        let number = whole(self.session_transaction)?;
        Some(xxh3_64_with_seed(session.as_bytes(), number.cast_unsigned()).cast_signed())
    }

    pub(super) fn commit_micros(&self) -> Option<i64> {
        whole(self.ts_us).or_else(|| whole(self.ts_ms)?.checked_mul(1000))
    }

    fn last_commit(&self) -> LastCommit {
        let Some(sequence) = plain(self.sequence) else {
            return LastCommit::Unknown;
        };
        let comma = find_any(sequence.as_bytes(), [b','; 3]);
        let Some(first) = comma.and_then(|comma| sequence.get(..comma)) else {
            return LastCommit::Unknown;
        };
        match first.trim_matches(['[', ' ', '\\', '"']) {
            "null" => LastCommit::NotYet,
            digits => whole(Some(Raw(digits))).map_or(LastCommit::Unknown, LastCommit::At),
        }
    }

    /// PostgreSQL's position; rows of an incremental copy have it in `sequence` only.
    pub(crate) fn lsn(&self) -> Option<i64> {
        whole(self.lsn).or_else(|| {
            let sequence = text(self.sequence)?;
            let (_, last) = sequence.rsplit_once(',')?;
            last.trim_matches([' ', '"', ']']).parse().ok()
        })
    }

    /// What ties two halves of a key change together.
    pub(crate) fn tie(&self) -> Option<String> {
        let kind = PositionKind::of(plain(self.connector)?)?;
        let parts: &[Option<Raw<'_>>] = match kind {
            PositionKind::Postgres => &[self.lsn, self.tx_id],
            PositionKind::MySql => &[self.file, self.pos, self.row],
            PositionKind::SqlServer => &[self.commit_lsn, self.change_lsn],
            PositionKind::Oracle => &[self.commit_scn, self.scn, self.rs_id, self.ssn],
            _ => return None,
        };
        let first = parts.first().copied().flatten()?;
        let rest = parts
            .iter()
            .skip(1)
            .map(|part| part.map_or("", |raw| raw.0));
        Some(
            std::iter::once(first.0)
                .chain(rest)
                .collect::<Vec<_>>()
                .join("/"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(text: &str) -> SourceBlock<'_> {
        SourceBlock::parse(Raw(text)).unwrap()
    }

    #[test]
    fn incremental_copies_take_their_position_from_the_sequence() {
        let text =
            r#"{"connector":"postgresql","lsn":null,"sequence":"[\"34979968\",\"34979970\"]"}"#;
        assert_eq!(block(text).lsn(), Some(34_979_970));
        assert_eq!(block(r#"{"sequence":"[null,\"7\"]"}"#).lsn(), Some(7));
        assert_eq!(block(r#"{"sequence":null}"#).lsn(), None);
    }

    #[test]
    fn a_binlog_file_counts_by_its_number() {
        let source = block(r#"{"connector":"mysql","file":"binlog.000123","pos":23,"row":1}"#);
        let entry = source.entry(SourceOperation::Copy).unwrap();
        assert_eq!(entry.offset(), Some([123, 23]));
        assert_eq!((entry.row, entry.role), (1, Role::AdHoc));
    }
}
