//! Which records of Debezium are row events, and of which table.

use tidegate_change::Code;

use super::{decode, resolved, try_decode};

const SPEC: &str =
    "name: t\nkeys: [id]\nschema: [{name: id, type: long}]\nsource: {format: debezium}\n";

#[test]
fn records_without_rows_are_told_apart_in_every_shape() {
    for (value, class) in [
        (
            r#"{"status":"BEGIN","id":"7:9","event_count":null,"data_collections":null,"ts_ms":5}"#,
            "transaction",
        ),
        (
            r#"{"source":{"table":null},"databaseName":"d","schemaName":null,"ddl":"x","tableChanges":[],"ts_ms":5}"#,
            "schema_change",
        ),
        (
            r#"{"op":"m","ts_ms":5,"source":{"table":""},"message":{"prefix":"p","content":""}}"#,
            "message",
        ),
        (r#"{"ts_ms":5}"#, "heartbeat"),
    ] {
        for line in [
            value.to_owned(),
            format!("{{\"schema\":{{}},\"payload\":{value}}}"),
            format!("{{\"seq\":1,\"topic\":\"t\",\"offset\":3,\"value\":{value}}}"),
        ] {
            let whole = decode(&resolved(SPEC), None, line.clone().into_bytes());
            assert_eq!(whole.invalid(), [""; 0], "{line}");
            assert_eq!(whole.other(class), 1, "{line}");
        }
    }
}

#[test]
fn rows_without_envelope_are_refused_whatever_their_columns_are_called() {
    for line in [
        r#"{"id":1,"total":5}"#,
        r#"{"id":1,"status":"open"}"#,
        r#"{"id":1,"status":"open","ts_ms":5}"#,
        r#"{"id":1,"status":"END","total":5}"#,
        r#"{"id":1,"message":"hello"}"#,
        r#"{"id":1,"message":"hello","ts_ms":5}"#,
        r#"{"id":1,"ddl":"x","databaseName":"d"}"#,
        r#"{"id":1,"op":"m"}"#,
        r#"{"key":1,"total":5}"#,
        r#"{"offset":1,"topic":"x","name":"y"}"#,
        r#"{"topic":"t","offset":3,"value":{"id":1,"status":"END","total":5}}"#,
        r#"{"topic":"t","offset":3,"value":{"id":1,"message":"hello"}}"#,
    ] {
        let whole = decode(&resolved(SPEC), None, line.as_bytes().to_vec());
        let refused = "INVALID_RECORD row 0 line 1: expected a Debezium change event";
        assert_eq!(whole.invalid(), [refused], "{line}");
    }
}

#[test]
fn tables_of_one_name_are_mixed_only_where_a_filter_says_so() {
    let event = |place: &str| {
        format!(
            "{{\"after\":{{\"id\":1}},\"op\":\"c\",\"source\":{{{place},\"table\":\"orders\",\
             \"connector\":\"mysql\",\"file\":\"b.01\",\"pos\":3,\"row\":0}}}}\n"
        )
    };
    for (first, second, mixed) in [
        ("\"db\":\"eu\"", "\"db\":\"us\"", "eu.orders and us.orders"),
        (
            "\"db\":\"d\",\"schema\":\"a\"",
            "\"db\":\"d\",\"schema\":\"b\"",
            "d.a.orders and d.b.orders",
        ),
    ] {
        let lines = [event(first), event(second)].concat().into_bytes();
        let refused = try_decode(&resolved(SPEC), None, lines.clone());
        let error = refused.err().unwrap();
        assert_eq!(error.code(), Code::InvalidRecord);
        assert!(error.to_string().contains(mixed), "{error}");

        let filtered = SPEC.replace("debezium", "debezium, table: orders");
        let whole = decode(&resolved(&filtered), None, lines);
        assert_eq!(whole.operations().len(), 2);

        let same = event(first).repeat(2).into_bytes();
        assert_eq!(decode(&resolved(SPEC), None, same).operations().len(), 2);
    }
}
