use std::io::{Cursor, Read as _};

use serde_json::{Value, json};

use super::*;
use crate::transcode::is_transcoded;

const SCHEMA: &str = r#"{"type":"array","items":"long"}"#;
/// A block with its size, then one without.
const DATUM: [u8; 7] = [3, 4, 2, 1, 2, 6, 0];

fn container(codec: &str, block: &[u8]) -> Vec<u8> {
    let sized = |bytes: &[u8]| [&[u8::try_from(bytes.len() * 2).unwrap()], bytes].concat();
    let header = ["avro.schema", SCHEMA, "avro.codec", codec]
        .map(|text| sized(text.as_bytes()))
        .concat();
    [
        &b"Obj\x01\x04"[..],
        &header,
        &[0],
        &[7; 16],
        &[2],
        &sized(block),
        &[7; 16],
    ]
    .concat()
}

fn payloads(file: Vec<u8>) -> std::io::Result<Vec<Value>> {
    let mut text = String::new();
    avro_lines(Box::new(Cursor::new(file))).read_to_string(&mut text)?;
    let lines = text
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    Ok(lines
        .map(|line| line.get("payload").unwrap().clone())
        .collect())
}

#[test]
fn compressed_blocks_are_read_and_any_corruption_gives_an_error_or_json() {
    let mut snappy = snap::raw::Encoder::new().compress_vec(&DATUM).unwrap();
    snappy.extend(crc32fast::hash(&DATUM).to_be_bytes());
    let zstandard = zstd::encode_all(&DATUM[..], 1).unwrap();
    for (codec, block) in [
        ("null", DATUM.to_vec()),
        ("snappy", snappy),
        ("zstandard", zstandard),
    ] {
        let file = container(codec, &block);
        assert_eq!(payloads(file.clone()).unwrap(), [json!([1, -1, 3])]);
        for (index, bit) in (0..file.len()).flat_map(|index| (0..8).map(move |bit| (index, bit))) {
            let mut corrupt = file.clone();
            *corrupt.get_mut(index).unwrap() ^= 1 << bit;
            assert!(payloads(corrupt).map_or(true, |rows| rows.len() == 1));
        }
    }
}

#[test]
fn a_message_is_exactly_one_record() {
    let flag = r#"{"type":"enum","name":"Flag","namespace":"a","symbols":["ON"]}"#;
    let schema = AvroSchema::parse(r#"["null","a.Flag"]"#, &[flag.to_owned()]).unwrap();
    let mut out = Vec::new();
    for invalid in [&[2][..], &[2, 2], &[2, 0, 0]] {
        assert!(schema.write_json(invalid, &mut out).is_err() && out.is_empty());
    }
    schema.write_json(&[2, 0], &mut out).unwrap();
    assert!(out.ends_with(br#""payload":"ON"}"#) && is_transcoded(&out, false));
}

#[test]
fn a_recursive_schema_is_rejected() {
    let list = r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#;
    assert!(
        AvroSchema::parse(list, &[])
            .unwrap_err()
            .to_string()
            .contains("recursive")
    );
}
