//! Tables, messages and random numbers for tests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut;
use tidegate_capture::Cell;

use crate::catalog::shape::Column;
use crate::{Identity, Shape, Table};

pub(crate) const OID: u32 = 20_000;
pub(crate) const INTEGER: u32 = 23;

pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes());
        self.0 as usize % bound
    }
}

pub(crate) fn column(number: i16, name: &str) -> Column {
    Column {
        number,
        name: name.to_owned(),
        type_oid: INTEGER,
        ..Column::default()
    }
}

/// A table of the integers `id` and `v`.
pub(crate) fn table(identity: Identity) -> Table {
    Table {
        shape: Shape {
            oid: OID,
            schema: "public".to_owned(),
            name: "t".to_owned(),
            is_partitioned: false,
            identity,
            primary_key: None,
            columns: vec![column(1, "id"), column(2, "v")].into(),
            last_number: 2,
            files: BTreeMap::from([(OID, (1, 0))]),
            membership: Some(1),
            exclusions_ended: None,
            unique_key: Vec::new(),
            has_heirs: false,
            partition_column: 0,
            bounds: BTreeMap::new(),
            late_partitions: None,
            withheld: Vec::new(),
            filter: None,
        },
        generations: BTreeMap::new(),
        skipped: Vec::new(),
        base_types: Default::default(),
        rows: 0,
        modifications: 0,
        missing: BTreeMap::new(),
        identity_fix: String::new(),
        is_of_extension: false,
        unique_keys: Vec::new(),
        omitted: Vec::new(),
        indexed_key: Vec::new(),
        is_table: true,
        has_old_rows: false,
        sharing: None,
        is_fragile: false,
        leaves: None,
        key_schemas: BTreeSet::new(),
        publications: Vec::new(),
        access: Default::default(),
    }
}

pub(crate) fn begin(commit: i64) -> Vec<u8> {
    let mut message = vec![b'B'];
    message.put_i64(commit);
    message.put_i64(0);
    message.put_u32(commit as u32);
    message
}

/// Describes the columns of [`table`].
pub(crate) fn relation(identity: u8) -> Vec<u8> {
    let mut message = vec![b'R'];
    message.put_u32(OID);
    message.put_slice(b"public\0t\0");
    message.put_slice(&[identity, 0, 2]);
    for start in [&b"\x01id\0"[..], b"\0v\0"] {
        message.put_slice(start);
        message.put_u32(INTEGER);
        message.put_i32(-1);
    }
    message
}

pub(crate) fn change(old: Option<[Cell<'_>; 2]>, new: Option<[Cell<'_>; 2]>) -> Vec<u8> {
    let is_update = new.is_some_and(|new| old.is_some() || new.contains(&Cell::Unchanged));
    let mut message = vec![match new {
        None => b'D',
        Some(_) if is_update => b'U',
        Some(_) => b'I',
    }];
    message.put_u32(OID);
    for (tag, row) in [(b'K', old), (b'N', new)] {
        let Some(row) = row else { continue };
        message.put_slice(&[tag, 0, 2]);
        for cell in row {
            match cell {
                Cell::Null => message.put_u8(b'n'),
                Cell::Unchanged => message.put_u8(b'u'),
                Cell::Text(text) => {
                    message.put_u8(b't');
                    message.put_u32(text.len() as u32);
                    message.put_slice(text.as_bytes());
                }
                other => unreachable!("pgoutput has no cell like {other:?}"),
            }
        }
    }
    message
}
