use serde_json::{Value, json};

use super::*;

fn payload(types: &str, bytes: &[u8], numbering: Numbering<'_>) -> Result<Value> {
    let mut schema = ProtobufSchema::parse(&format!("syntax = 'proto3'; {types}"), &[])?;
    let line: Value = serde_json::from_slice(&schema.transcode(bytes, numbering)?).unwrap();
    Ok(line["payload"].clone())
}

const SEVERAL: &str =
    "message Z { map<string, int32> m = 1; message B { int32 b = 1; } } message A { int32 a = 1; }";

#[test]
fn each_registry_numbers_the_types_in_its_own_way() {
    for (bytes, numbering, expected) in [
        (&[0][..], Numbering::Confluent, json!({"m": {}})),
        (&[2, 2, 8, 5], Numbering::Confluent, json!({"a": 5})),
        (&[4, 0, 0, 8, 5], Numbering::Confluent, json!({"b": 5})),
        (&[], Numbering::ConfluentHeader(&[2, 2]), json!({"a": 0})),
        (&[0, 8, 5], Numbering::Glue, json!({"a": 5})),
        (&[2, 8, 5], Numbering::Glue, json!({"b": 5})),
    ] {
        assert_eq!(payload(SEVERAL, bytes, numbering).unwrap(), expected);
    }
}

#[test]
fn a_wrong_index_or_a_cut_record_is_invalid() {
    for bytes in [
        &[][..],
        &[1],
        &[2, 4],
        &[4, 0, 2],
        &[0xfe, 0xff, 0xff, 0x7f, 0],
        &[2, 2, 8],
    ] {
        let error = payload(SEVERAL, bytes, Numbering::Confluent).unwrap_err();
        assert_eq!(error.code(), Code::InvalidRecord);
    }
}

#[test]
fn an_import_is_needed_only_for_its_types() {
    let options = "import 'acme/rules.proto'; message A { int32 a = 1 [(acme.rule).min = 1]; }";
    assert_eq!(
        payload(options, &[0], Numbering::Confluent).unwrap(),
        json!({"a": 0})
    );
    let types = "import 'acme/rules.proto'; message A { acme.Rule a = 1; }";
    assert!(payload(types, &[0], Numbering::Confluent).is_err());
}

#[test]
fn schemas_are_bounded() {
    let chain = |fields: &str, length: usize| {
        let types = (0..length).map(|n| {
            format!(
                "message M{n} {{ {} }}",
                fields.replace('T', &format!("M{}", n + 1))
            )
        });
        format!(
            "{} message M{length} {{ int32 n = 1; }}",
            String::from_iter(types)
        )
    };
    for types in [
        chain("T a = 1;", 1000),
        chain("T a = 1; T b = 2;", 25),
        "message M {".repeat(100_000),
    ] {
        let error = payload(&types, &[0], Numbering::Confluent).unwrap_err();
        assert!(
            error.to_string().starts_with("invalid Protobuf schema"),
            "{error}"
        );
    }
}

#[test]
fn the_nesting_of_records_is_bounded() {
    let mut bytes = Vec::new();
    for _ in 0..1000 {
        let mut outer = vec![10];
        prost::encoding::encode_varint(bytes.len() as u64, &mut outer);
        bytes.splice(0..0, outer);
    }
    let error = payload(
        "message L { L next = 1; }",
        &bytes,
        Numbering::ConfluentHeader(&[0]),
    )
    .unwrap_err();
    assert!(error.to_string().contains("recursion limit"), "{error}");
}

#[test]
fn an_index_that_serializers_count_differently_is_refused() {
    let types = "message O { map<string, int32> m = 1; message A { int32 a = 1; } message B { int32 b = 1; } }";
    let error = payload(types, &[4, 0, 2, 8, 5], Numbering::Confluent).unwrap_err();
    assert!(error.to_string().contains("O.B or O.A"), "{error}");
}

#[test]
fn glues_decimal_has_its_sign_in_both_parts() {
    let types =
        "import 'additionalTypes/decimal.proto'; message A { additionalTypes.Decimal a = 1; }";
    for (units, fraction, expected) in [
        (12, 340_000_000, "12.340000000"),
        (-1, -5, "-1.000000005"),
        (0, -500_000_000, "-0.500000000"),
    ] {
        let (mut decimal, mut record) = (Vec::new(), vec![0]);
        prost::encoding::int64::encode(1, &units, &mut decimal);
        prost::encoding::int32::encode(2, &fraction, &mut decimal);
        prost::encoding::bytes::encode(1, &decimal, &mut record);
        let found = payload(types, &record, Numbering::Glue).unwrap();
        assert_eq!(found["a"].to_string(), expected);
    }
}

#[test]
fn confluents_variant_needs_no_reference() {
    let types =
        "import 'confluent/type/variant.proto'; message A { confluent.type.Variant a = 1; }";
    let found = payload(types, &[0, 10, 3, 18, 1, 0], Numbering::Confluent).unwrap();
    assert_eq!(found, json!({"a": {"metadata": "", "value": "AA=="}}));
}
