//! Examples and seeded property tests of the parsers.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::csv::{CsvRecords, Dialect};
use super::differential::{check_csv, check_json, csv_records};
use super::escapes::Escapes;
use super::frames::{BrokenArray, Context, frame};

const SEEDS: u64 = 2_000;
const COMMAS: Dialect = Dialect {
    delimiter: b',',
    bare_cr: false,
    padded: false,
    backslash: false,
    escapes: None,
};

fn records(text: &str) -> Vec<Option<Vec<(String, bool)>>> {
    let mut records = CsvRecords::new(text.as_bytes(), COMMAS);
    let mut cells = Vec::new();
    let mut all = Vec::new();
    while let Some(record) = records.next(&mut cells) {
        let row = cells
            .iter()
            .map(|cell| (cell.text.to_string(), cell.quoted))
            .collect();
        all.push(record.ok().map(|_| row));
    }
    all
}

fn plain(cells: &[&str]) -> Option<Vec<(String, bool)>> {
    Some(
        cells
            .iter()
            .map(|cell| ((*cell).to_owned(), false))
            .collect(),
    )
}

#[test]
fn records_follow_the_rfc() {
    assert_eq!(
        records("a,b\r\n1,\r\n\n2,x"),
        [plain(&["a", "b"]), plain(&["1", ""]), plain(&["2", "x"]),]
    );
    assert_eq!(
        records("\"a\"\"b\",\"\",\"c\nd\"\n1"),
        [
            Some(vec![
                ("a\"b".into(), true),
                (String::new(), true),
                ("c\nd".into(), true)
            ]),
            plain(&["1"]),
        ]
    );
    assert_eq!(records("a,"), [plain(&["a", ""])]);
    assert_eq!(records("5\" pipe,x\n"), [plain(&["5\" pipe", "x"])]);
    assert_eq!(records("\"open\nx,y\n"), [None, plain(&["x", "y"])]);
    assert_eq!(records("\"a\"b\n1\n"), [None, plain(&["1"])]);
}

#[test]
fn boundaries_are_where_records_end() {
    let text = b"\n\"a\nb\",\"x\"\"\n\"\n1,5\" y\nopen,\"";
    assert_eq!(CsvRecords::extent(text, COMMAS, false).bytes, 21);
    assert_eq!(CsvRecords::extent(text, COMMAS, true).records, 3);
    assert_eq!(CsvRecords::extent(b"a\n\n\r\nb", COMMAS, true).records, 2);
}

#[test]
fn a_malformed_object_keeps_its_nested_objects() {
    let frames = frame(
        b"{\n x: [\n  {\"id\":5}\n ]\n}\n{\"id\":6}",
        Context::Start,
        true,
    )
    .unwrap();
    assert_eq!(frames.text, b"{\t x: [\t  {\"id\":5}\t ]\t}\n{\"id\":6}\n");
    assert_eq!(frames.starts.last().unwrap().line, 5);
}

#[test]
fn a_truncated_array_is_an_error() {
    assert_eq!(
        frame(b"[{},\n{}", Context::Start, true).unwrap_err(),
        BrokenArray(1)
    );
}

fn random_text(random: &mut StdRng) -> String {
    let pieces = [
        "a",
        "long enough",
        "\"",
        "\\",
        ",",
        ";",
        "\t",
        "\n",
        "\r",
        "}{",
        " ",
        "é",
        "🦜",
    ];
    (0..random.random_range(0..5))
        .map(|_| *pieces.choose(random).unwrap())
        .collect()
}

fn random_object(random: &mut StdRng, depth: u32) -> Value {
    (0..random.random_range(0..4))
        .map(|_| (random_text(random), random_value(random, depth + 1)))
        .collect()
}

fn random_value(random: &mut StdRng, depth: u32) -> Value {
    match random.random_range(0..if depth < 3 { 7 } else { 5 }) {
        0 => Value::Null,
        1 => json!(random.random::<bool>()),
        2 => json!(random.random::<i64>() >> random.random_range(0..64)),
        3 => json!(f64::from_bits(random.random())),
        4 => json!(random_text(random)),
        5 => (0..random.random_range(0..4))
            .map(|_| random_value(random, depth + 1))
            .collect(),
        _ => random_object(random, depth),
    }
}

fn corrupt(bytes: &mut Vec<u8>, random: &mut StdRng) {
    let at = random.random_range(0..=bytes.len());
    if at < bytes.len() && random.random() {
        bytes.remove(at);
    } else {
        bytes.insert(at, *b"\"\\{}[],;:\n\r 0e.-\xff".choose(random).unwrap());
    }
}

#[test]
fn json_agrees_with_serde_json() {
    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let objects: Vec<Value> = (0..random.random_range(1..4))
            .map(|_| random_object(random, 0))
            .collect();
        let values = if random.random() {
            vec![objects.into()]
        } else {
            objects
        };
        let print = |value: &Value| {
            if seed % 2 == 0 {
                format!("{value:#}")
            } else {
                value.to_string()
            }
        };
        let texts: Vec<String> = values.iter().map(print).collect();
        let mut bytes = texts
            .join(*["", " ", "\n", "\r\n", "\r"].choose(random).unwrap())
            .into_bytes();
        for _ in 0..4 {
            check_json(&bytes, random.random_range(0..=bytes.len()));
            corrupt(&mut bytes, random);
        }
    }
}

#[test]
fn csv_agrees_with_the_csv_crate() {
    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let dialect = Dialect {
            delimiter: *b",;\t|".choose(random).unwrap(),
            bare_cr: random.random(),
            padded: false,
            backslash: false,
            escapes: None,
        };
        let terminator = match (random.random(), dialect.bare_cr) {
            (true, _) => csv::Terminator::CRLF,
            (false, true) => csv::Terminator::Any(b'\r'),
            (false, false) => csv::Terminator::Any(b'\n'),
        };
        let width = random.random_range(1..5);
        let rows: Vec<Vec<String>> = (0..4)
            .map(|_| (0..width).map(|_| random_text(random)).collect())
            .collect();
        let mut builder = csv::WriterBuilder::new();
        let mut writer = builder
            .delimiter(dialect.delimiter)
            .terminator(terminator)
            .from_writer(Vec::new());
        rows.iter()
            .for_each(|row| writer.write_record(row).unwrap());
        let mut bytes = writer.into_inner().unwrap();
        let found = csv_records(&bytes, dialect, 0)
            .into_iter()
            .map(|(_, cells)| cells);
        assert_eq!(found.collect::<Option<Vec<_>>>(), Some(rows), "seed {seed}");
        for _ in 0..4 {
            check_csv(&bytes, dialect, random.random_range(0..=bytes.len()));
            corrupt(&mut bytes, random);
        }
    }
}

#[test]
fn an_export_is_cut_only_between_records() {
    let mysql = |is_quoted, is_crlf| Escapes::Mysql { is_quoted, is_crlf };
    for (escapes, record) in [
        (Escapes::Postgres, "\"a\\n,b\\\\\r\n"),
        (Escapes::Postgres, "\n"),
        (mysql(false, false), "\"a\\\n\\,b,c\r\n"),
        (mysql(false, true), "a\n,b\\\r\n\\\\\r\n"),
        (mysql(true, false), "\"a\\\"\\\n,\\\\\",\\N\n"),
    ] {
        let dialect = Dialect {
            backslash: true,
            escapes: Some(escapes),
            ..COMMAS
        };
        let text = record.repeat(3);
        for length in 0..=text.len() {
            let extent = CsvRecords::extent(text.as_bytes().get(..length).unwrap(), dialect, false);
            let whole = length / record.len();
            assert_eq!(extent.records, whole as u64, "{record:?} {length}");
            assert_eq!(extent.bytes, whole * record.len());
        }
    }
}
