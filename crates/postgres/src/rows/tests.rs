//! Seeded tests of the decoders, and of the rules by which a copy and the stream converge.

use std::collections::BTreeMap;

use arrow::datatypes::DataType;
use serde_json::Value;
use tidegate_capture::{Cell, Changes, Lsn, Values};
use tidegate_change::{Result, capture, json, types};

use crate::samples::{Dice, begin, change, relation, table};
use crate::{Identity, Moves, Relations, Route, Spool, translate};

fn changes(
    identity: Identity,
    messages: &[Vec<u8>],
    complete: Option<Lsn>,
) -> Result<(Changes, Moves)> {
    let (directory, mut spool) = (std::env::temp_dir(), Spool::default());
    for message in messages {
        spool.file.push(message, &directory)?;
    }
    let route = Route {
        shape: table(identity).shape,
        source: None,
        former: None,
        new_partitions: None,
        epoch: 1,
        row_ids: tidegate_capture::RowIds::default(),
        logs_only_key: false,
        requires_names: false,
        from: Lsn(0),
        snapshot: None,
        complete,
    };
    Ok(translate(
        &mut spool,
        &mut Relations::default(),
        vec![route],
        &crate::Queries::channel().0,
        &directory,
    )?
    .remove(0))
}

fn events(changes: Changes) -> Vec<Value> {
    let (file, unmatched) = changes.finish().unwrap();
    assert_eq!(unmatched, 0);
    let mut lines = Vec::new();
    if let Some(file) = file {
        for batch in file.batches() {
            json::write_rows(&batch.unwrap(), &mut lines).unwrap();
        }
    }
    let events = serde_json::Deserializer::from_slice(&lines).into_iter();
    events.map(|event| event.unwrap()).collect()
}

fn corrupt(bytes: &mut Vec<u8>, dice: &mut Dice) {
    let at = dice.below(bytes.len());
    match dice.below(3) {
        0 => bytes.truncate(at),
        1 => bytes[at] = dice.below(256) as u8,
        _ => bytes.insert(at, b"\0\xff\\\"{,\t"[dice.below(7)]),
    }
}

#[test]
fn malformed_messages_are_errors() {
    let (one, two) = (Cell::Text("1"), Cell::Text("2"));
    let update = change(Some([one, Cell::Null]), Some([two, Cell::Unchanged]));
    let valid = [
        begin(8),
        relation(b'd'),
        update,
        b"T\0\0\0\x01\0\0\0N ".to_vec(),
    ];
    let run = |messages: &[Vec<u8>]| changes(Identity::Key(vec![1]), messages, None);
    assert!(run(&valid).is_ok());
    for (index, message) in valid.iter().enumerate() {
        for length in 0..message.len() {
            let mut messages = valid.clone();
            messages[index].truncate(length);
            assert!(run(&messages).is_err(), "message {index}, {length} bytes");
        }
    }
    let fails = |seed: &u64| {
        let (mut dice, mut messages) = (Dice(*seed), valid.clone());
        corrupt(&mut messages[dice.below(valid.len())], &mut dice);
        run(&messages).is_err()
    };
    assert!((0..3_000).filter(fails).count() > 1_500);
}

#[test]
fn malformed_text_is_an_error_that_keeps_the_columns_aligned() {
    let samples = [
        (types::list_of(DataType::Binary), r#"[1:2]={"\\x00",NULL}"#),
        (types::timestamp_utc(), "2024-01-01 00:00:00.5+00"),
        (DataType::Decimal128(5, 2), "-123.45"),
    ];
    for (data_type, text) in samples {
        let mut values = Values::new(&data_type);
        let mut failures = 0;
        for seed in 0..3_000 {
            let mut bytes = text.as_bytes().to_vec();
            corrupt(&mut bytes, &mut Dice(seed));
            failures += usize::from(
                values
                    .push(Cell::Text(&String::from_utf8_lossy(&bytes)))
                    .is_err(),
            );
        }
        assert_eq!(values.finish().len(), 3_000);
        assert!(failures > 1_000, "{data_type}: {failures}");
    }
}

const KEYS: usize = 6;

/// A database whose column `v` is stored out of line, and the log of its changes.
#[derive(Default)]
struct Database {
    rows: BTreeMap<usize, usize>,
    log: Vec<Vec<u8>>,
}

impl Database {
    fn write(&mut self, dice: &mut Dice) {
        let (from, to, value) = (dice.below(KEYS), dice.below(KEYS), dice.below(1_000));
        let texts = [from, to, value].map(|number| number.to_string());
        let [old, new, text] = texts.each_ref().map(|own| Cell::Text(own));
        let message = match (self.rows.remove(&from), dice.below(4)) {
            (None, _) => {
                self.rows.insert(from, value);
                change(None, Some([old, text]))
            }
            (Some(_), 0) => change(Some([old, Cell::Null]), None),
            (Some(kept), _) if from == to || self.rows.contains_key(&to) => {
                self.rows.insert(from, kept);
                change(None, Some([old, Cell::Unchanged]))
            }
            (Some(kept), _) => {
                self.rows.insert(to, kept);
                change(Some([old, Cell::Null]), Some([new, Cell::Unchanged]))
            }
        };
        self.log.push(message);
    }

    /// The transaction with index n commits at n + 1.
    fn end(&self) -> Lsn {
        Lsn(self.log.len() as i64 + 1)
    }
}

/// Folds events in sequence order over the copied rows, as the merge does.
fn merged(mut rows: BTreeMap<usize, Option<usize>>, mut events: Vec<Value>) -> Vec<(usize, usize)> {
    let number = |value: &Value| value.as_u64().map(|own| own as usize);
    events.sort_by_key(|own| {
        (
            number(&own[capture::SEQUENCE[1].1]),
            own[capture::OPERATION] != "d",
        )
    });
    let mut departed = None;
    for event in events {
        let key = number(&event["id"]).unwrap();
        if event[capture::OPERATION] == "d" {
            departed = rows.remove(&key).flatten();
        } else if event[capture::UNCHANGED].is_null() {
            rows.insert(key, number(&event["v"]));
        } else if event[capture::old_key(0)].is_null() {
            rows.entry(key).or_default();
        } else {
            rows.insert(key, departed);
        }
    }
    let rows = rows.into_iter();
    rows.map(|(key, v)| (key, v.unwrap_or(usize::MAX)))
        .collect()
}

/// Interleaves writes, chunks and batches. Returns whether the mirror ends up equal to the database.
fn converges(seed: u64, extends_lookups: bool) -> bool {
    let (mut dice, mut database) = (Dice(seed), Database::default());
    database.rows.extend([(1, 1), (3, 3), (4, 4), (5, 5)]);
    let (mut copied, mut streamed) = (BTreeMap::new(), Vec::new());
    let (mut cursor, mut read, mut complete) = (0, 0, Lsn(0));
    for step in 0.. {
        match dice.below(5) {
            0 if cursor < KEYS => {
                let chunk = database.rows.range(cursor..cursor + 3);
                copied.extend(chunk.map(|(key, value)| (*key, Some(*value))));
                (cursor, complete) = (cursor + 3, database.end());
            }
            1 if read < database.log.len() => {
                let messages = [
                    begin(read as i64 + 1),
                    relation(b'd'),
                    database.log[read].clone(),
                ];
                let from = (cursor >= KEYS).then_some(complete);
                let (mut own, moves) = changes(Identity::Key(vec![1]), &messages, from).unwrap();
                for moved in moves.list {
                    let value = database.rows.get(&moved.key(&[0])[0].parse().unwrap());
                    let found = value.map(|value| [None, Some(value.to_string())]);
                    moved
                        .write(found.as_ref().map(|row| &row[..]), &mut own.file)
                        .unwrap();
                    complete = if extends_lookups {
                        database.end()
                    } else {
                        complete
                    };
                }
                streamed.extend(events(own));
                read += 1;
            }
            2 | 3 if step < 40 => database.write(&mut dice),
            _ if step >= 40 && cursor >= KEYS && read == database.log.len() => break,
            _ => {}
        }
    }
    merged(copied, streamed) == Vec::from_iter(database.rows)
}

#[test]
fn rows_that_move_during_a_copy_keep_their_large_values() {
    assert_eq!((0..500).find(|seed| !converges(*seed, true)), None);
    // The seeds notice if a key change inherits from a row whose lookup came too late.
    assert!((0..500).any(|seed| !converges(seed, false)));
}

#[test]
fn a_table_without_a_key_keeps_its_duplicates() {
    for seed in 0..200 {
        let (mut dice, mut source) = (Dice(seed), Vec::new());
        let mut target: BTreeMap<String, String> = BTreeMap::new();
        for batch in 1..5 {
            let mut messages = vec![begin(batch), relation(b'f')];
            for _ in 0..6 {
                let old = (!source.is_empty() && dice.below(2) == 0)
                    .then(|| source.swap_remove(dice.below(source.len())));
                let new = (old.is_none() || dice.below(2) == 0).then(|| ["1", "2"][dice.below(2)]);
                source.extend(new);
                let [old, new] = [old, new].map(|row| Some([Cell::Text(row?), Cell::Null]));
                messages.push(change(old, new));
            }
            let (mut own, _) = changes(Identity::Full, &messages, None).unwrap();
            target.keys().for_each(|id| own.offer(id).unwrap());
            let mut events = events(own);
            let ordinal = capture::SEQUENCE[2].1;
            events.sort_by_key(|own| (own[ordinal].as_i64(), own[capture::OPERATION] != "d"));
            for event in events {
                let id = event["_row_id"].as_str().unwrap().to_owned();
                match event[capture::OPERATION] == "d" {
                    true => assert!(target.remove(&id).is_some(), "seed {seed}"),
                    false => assert!(target.insert(id, event["id"].to_string()).is_none()),
                }
            }
        }
        let mut mirrored = Vec::from_iter(target.into_values());
        mirrored.sort();
        source.sort_unstable();
        assert_eq!(mirrored, source, "seed {seed}");
    }
}
