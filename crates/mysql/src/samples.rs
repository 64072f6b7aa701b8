//! Tables, events and random numbers for tests.

use serde_json::Value;
use tidegate_capture::{Lsn, SpoolLimits};
use tidegate_change::{Result, json};

use crate::binlog::events;
use crate::binlog::spool::Spooler;
use crate::catalog::shape::Column;
use crate::{Bookmark, Reading, Route, Shape, Spool, Table, translate};

pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes());
        self.0 as usize % bound
    }

    pub(crate) fn corrupt(&mut self, bytes: &mut Vec<u8>) {
        let at = self.below(bytes.len());
        match self.below(3) {
            0 => bytes.truncate(at),
            1 => bytes[at] = self.below(256) as u8,
            _ => bytes.insert(at, [0, 1, 0x80, 0xfc, 0xfe, 0xff][self.below(6)]),
        }
    }
}

/// The table `shop.t`, from definitions like `id int`. Its first column is the key.
pub(crate) fn table(definitions: &[&str]) -> Table {
    let column = |definition: &&str| {
        let (name, type_text) = definition.split_once(' ').unwrap();
        let is_text = type_text.contains("char") || type_text.contains("text");
        Column {
            name: name.to_owned(),
            type_text: type_text.to_owned(),
            charset: is_text.then(|| "utf8mb4".to_owned()),
            ..Column::default()
        }
    };
    let shape = Shape {
        database: "shop".to_owned(),
        name: "t".to_owned(),
        columns: definitions.iter().map(column).collect(),
        key: vec![0],
        ..Shape::default()
    };
    Table {
        shape,
        ..Table::default()
    }
}

/// Without a checksum.
pub(crate) fn event(kind: u8, body: &[u8]) -> Vec<u8> {
    let size = (events::HEADER_BYTES + body.len()) as u32;
    [
        &[0, 0, 0, 0, kind, 1, 0, 0, 0][..],
        &size.to_le_bytes(),
        &[0; 6],
        body,
    ]
    .concat()
}

pub(crate) fn gtid(number: u64, time_micros: u64) -> Vec<u8> {
    let (number, time) = (number.to_le_bytes(), time_micros.to_le_bytes());
    event(
        events::GTID,
        &[&[0][..], &[7; 16], &number, &[0; 17], &time[..7]].concat(),
    )
}

pub(crate) fn query(sql: &str) -> Vec<u8> {
    event(
        events::QUERY,
        &[&[0; 8][..], &[4, 0, 0, 0, 0], b"shop\0", sql.as_bytes()].concat(),
    )
}

pub(crate) fn commit() -> Vec<u8> {
    event(events::XID, &[0; 8])
}

/// The table map of `shop.t (id int)`, and the insert of a row.
pub(crate) fn insert(id: i32) -> Vec<Vec<u8>> {
    let table = [9, 0, 0, 0, 0, 0, 0, 0];
    let map = [&table[..], b"\x04shop\0\x01t\0\x01\x03\0\0\x04\x03\x02id"].concat();
    let rows = [&table[..], &[2, 0, 1, 1, 0], &id.to_le_bytes()].concat();
    vec![
        event(events::TABLE_MAP, &map),
        event(events::WRITE_ROWS, &rows),
    ]
}

pub(crate) fn spool(start: Bookmark, events: &[Vec<u8>]) -> Result<Spool> {
    let mut spooler = Spooler::new(start, std::env::temp_dir(), SpoolLimits::new(usize::MAX));
    events.iter().try_for_each(|event| spooler.accept(event))?;
    Ok(spooler.cut())
}

/// The route of a table of `shop` with the column `id int`.
pub(crate) fn route(name: &str) -> Route {
    Route {
        has_column_grants: false,
        shape: Shape {
            name: name.to_owned(),
            ..table(&["id int"]).shape
        },
        former: None,
        epoch: 1,
        row_ids: tidegate_capture::RowIds::default(),
        from: Lsn(1),
        watches: Vec::new(),
    }
}

/// The events that a spool has for `shop.t (id int)`.
pub(crate) fn changes(spool: Spool) -> Result<Vec<Value>> {
    let mut changes = translate(
        spool,
        vec![route("t")],
        &Reading::default(),
        &std::env::temp_dir(),
    )?;
    if let Some(error) = changes[0].failure.take() {
        return Err(error);
    }
    let mut lines = Vec::new();
    if let (Some(file), _) = changes.remove(0).finish()? {
        for batch in file.batches() {
            json::write_rows(&batch.unwrap(), &mut lines)?;
        }
    }
    let events = serde_json::Deserializer::from_slice(&lines).into_iter();
    Ok(events.map(|event| event.unwrap()).collect())
}
