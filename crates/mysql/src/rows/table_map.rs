//! The table map event, which describes the rows that follow it.

use tidegate_change::Result;

use super::stored::Stored;
use crate::wire::{Fields, Server, malformed, utf8};

/// Fields of the optional metadata.
const NAMES: u8 = 4;
const SET_LABELS: u8 = 5;
const ENUM_LABELS: u8 = 6;

/// The columns of a table map. Without `binlog_row_metadata = FULL` it has no names or labels.
#[derive(Debug, Default)]
pub(super) struct TableMap {
    pub(super) columns: Vec<Stored>,
    pub(super) names: Vec<String>,
}

/// Takes the database and the table from the body of a table map, after the table's id.
pub(crate) fn table_name<'a>(fields: &mut Fields<'a>) -> Result<(&'a str, &'a str)> {
    fields.uint(2)?;
    let (database, _, table, _) = (
        fields.counted(1)?,
        fields.u8()?,
        fields.counted(1)?,
        fields.u8()?,
    );
    Ok((utf8(database)?, utf8(table)?))
}

fn stored(code: u8, metadata: &mut Fields<'_>) -> Result<Stored> {
    let invalid = || malformed(&format!("column of type {code}"));
    let mut number = |limit: u8| match metadata.u8()? {
        own if own <= limit => Ok(usize::from(own)),
        _ => Err(invalid()),
    };
    Ok(match code {
        1 => Stored::Integer(1),
        2 => Stored::Integer(2),
        9 => Stored::Integer(3),
        3 => Stored::Integer(4),
        8 => Stored::Integer(8),
        13 => Stored::Year,
        4 | 5 => Stored::Float(number(8)?),
        246 => Stored::Decimal {
            precision: number(65)? as u8,
            scale: number(38)? as u8,
        },
        16 => Stored::Bit(number(7)?.div_ceil(8) + number(8)?),
        10 | 14 => Stored::Date,
        17 => Stored::Timestamp(number(6)?.div_ceil(2)),
        18 => Stored::Datetime(number(6)?.div_ceil(2)),
        19 => Stored::Time(number(6)?.div_ceil(2)),
        245 => Stored::Json(number(4)?),
        242 | 252 | 255 => Stored::Counted(number(4)?),
        15 => Stored::Counted(if metadata.uint(2)? > 255 { 2 } else { 1 }),
        140 => Stored::Compressed(number(4)?),
        141 => Stored::Compressed(if metadata.uint(2)? > 255 { 2 } else { 1 }),
        // The first byte is the real type, with two bits of a larger size inverted into it.
        254 => match (number(255)?, number(255)?) {
            (247, size @ 1..=2) => Stored::Enum(size, Vec::new()),
            (248, size @ 1..=8) => Stored::Set(size, Vec::new()),
            (real, size) if real | 0x30 == 254 => Stored::Padded((!real & 0x30) << 4 | size),
            _ => return Err(invalid()),
        },
        _ => return Err(invalid()),
    })
}

impl TableMap {
    /// Where the `width` columns that the catalog shows begin; none if they do not fit. MySQL may hide a generated key
    /// before them, and MariaDB the hashes of long unique indexes after them.
    pub(super) fn first_visible(&self, width: usize, server: Server) -> Option<usize> {
        let count = self.columns.len().checked_sub(width)?;
        let (hidden, first) = match server.is_mariadb {
            true => (&self.columns[width..], 0),
            false => (&self.columns[..count], count),
        };
        (first <= 1 && hidden.iter().all(|own| *own == Stored::Integer(8))).then_some(first)
    }

    /// The position of the hidden `row_end` of a system-versioned table. It follows `row_start`, and precedes any hashes.
    pub(super) fn hidden_row_end(&self) -> Option<usize> {
        let at = self
            .columns
            .iter()
            .rposition(|column| *column != Stored::Integer(8))?;
        let period = [Stored::Timestamp(3), Stored::Timestamp(3)];
        self.columns[..=at].ends_with(&period).then_some(at)
    }

    /// Parses what follows [`table_name`].
    pub(super) fn parse(mut fields: Fields<'_>) -> Result<Self> {
        let (codes, mut metadata) = (fields.packed_bytes()?, Fields(fields.packed_bytes()?));
        let columns = codes.iter().map(|code| stored(*code, &mut metadata));
        let mut map = Self {
            columns: columns.collect::<Result<_>>()?,
            names: Vec::new(),
        };
        fields.bytes(codes.len().div_ceil(8))?;
        while !fields.is_empty() {
            let (field, mut values) = (fields.u8()?, Fields(fields.packed_bytes()?));
            for column in &mut map.columns {
                match (field, column) {
                    (NAMES, _) => map.names.push(utf8(values.packed_bytes()?)?.to_owned()),
                    (SET_LABELS, Stored::Set(_, labels))
                    | (ENUM_LABELS, Stored::Enum(_, labels)) => {
                        for _ in 0..values.packed()? {
                            labels.push(values.packed_bytes()?.to_vec());
                        }
                    }
                    _ => {}
                }
            }
        }
        Ok(map)
    }
}
