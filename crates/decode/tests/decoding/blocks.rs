//! Converting a column at a time, and comparing repeated parts of the envelope, changes no result.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tidegate_decode::FileFormat;

use super::{Whole, decode, resolved};

const SPEC: &str = "name: t\nkeys: [id]\nschema:\n  - {name: id, type: long}\n  - {name: count, type: integer}\n  \
    - {name: note, type: string}\n  - {name: amount, type: 'decimal(6,2)'}\n  - {name: day, type: date}\n";
const COLUMNS: [&str; 5] = ["id", "count", "note", "amount", "day"];
/// The first value suits every column.
const VALUES: [&str; 12] = [
    "7",
    "null",
    "-3",
    "1.50",
    "4000000000",
    "true",
    r#""12""#,
    r#""2026-01-31""#,
    r#""10000-01-01""#,
    r#""a\"b""#,
    r#""__debezium_unavailable_value""#,
    "[1]",
];

/// Mostly regular events, as text in which `EXTRA` stands for more fields of the row.
fn event(random: &mut StdRng, lsn: usize) -> String {
    let fields = COLUMNS.iter().filter_map(|name| {
        let value = match random.random_range(0..40) {
            0 => return None,
            1..5 => VALUES.choose(random).unwrap(),
            _ => VALUES[0],
        };
        Some(format!("\"{name}\":{value},"))
    });
    let row = format!("{{{}\"id\":{lsn}EXTRA}}", fields.collect::<String>());
    let mut rarely = |usual, rare| {
        if random.random_ratio(1, 200) {
            rare
        } else {
            usual
        }
    };
    let (table, version) = (rarely("\"t\"", "\"other\""), rarely("1", " 12"));
    let (end, time) = (rarely("}", ""), rarely("5", "null"));
    let images = match random.random_range(0..10) {
        0 => format!(r#""op":"d","before":{row},"after":null"#),
        1 => format!(r#""op":"c","before":null,"after":{row}"#),
        _ => format!(r#""op":"u","before":null,"after":{row}"#),
    };
    let source = format!(
        r#""version":{version},"connector":"postgresql","table":{table},"lsn":{lsn},"ts_ms":{time}"#
    );
    format!("{{{images},\"source\":{{{source}}},\"ts_ms\":9{end}\n")
}

fn summary(whole: &Whole) -> Vec<Vec<String>> {
    let times = whole.batches.iter().flat_map(|batch| &batch.commit_times);
    let details = whole.batches.iter().flat_map(|batch| &batch.invalid);
    let mut all = COLUMNS.map(|name| whole.column(name)).to_vec();
    all.push(whole.positions());
    all.push(times.flat_map(super::texts).collect());
    all.push(
        details
            .map(|event| format!("{:?} {}", event.field, event.detail))
            .collect(),
    );
    all
}

#[test]
fn a_file_decodes_as_its_events_do_one_by_one() {
    let spec = resolved(&format!("{SPEC}source: {{format: debezium, table: t}}"));
    let decoded =
        |text: String| summary(&decode(&spec, Some(FileFormat::Records), text.into_bytes()));
    let mut random = StdRng::seed_from_u64(1);
    let events: Vec<String> = (1..1500).map(|lsn| event(&mut random, lsn)).collect();
    let found = decoded(events.concat().replace("EXTRA", ""));

    let mut expected = vec![Vec::new(); found.len()];
    for event in &events {
        // A row with a field that has no column is converted value by value.
        let alone = decoded(event.replace("EXTRA", ",\"extra\":1"));
        expected
            .iter_mut()
            .zip(alone)
            .for_each(|(all, own)| all.extend(own));
    }
    assert!(expected.iter().all(|part| part.len() > 100));
    assert_eq!(found, expected);
}

#[test]
fn csv_records_are_rejected_in_order_by_their_first_invalid_cell() {
    let mut text = "day,amount,count,id\n".to_owned();
    for id in 0..1000 {
        text += &match id {
            500 => format!("never,1.5,2,{id}\n"),
            501 => "too,short\n".to_owned(),
            502 => format!("never,much,many,{id}\n"),
            _ => format!("2026-01-31,,2,{id}\n"),
        };
    }
    let spec = resolved(&format!("{SPEC}sequence_by: id"));
    let whole = decode(&spec, Some(FileFormat::Csv), text.into_bytes());
    let invalid = whole.batches[0].invalid.iter();
    let invalid: Vec<_> = invalid
        .map(|event| (event.place.row, event.field.as_deref()))
        .collect();
    assert_eq!(
        invalid,
        [(500, Some("day")), (501, None), (502, Some("count"))]
    );
    let ids: Vec<String> = (0..500).chain(503..1000).map(|id| id.to_string()).collect();
    assert_eq!(whole.column("id"), ids);
    assert_eq!(whole.column("amount"), vec!["null"; 997]);
    assert_eq!(whole.column("note"), vec!["-"; 997]);
}
