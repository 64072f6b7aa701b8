//! Definitions of tables of several kinds.

use serde_json::json;

use super::*;

fn spec(fields: serde_json::Value) -> ResolvedSpec {
    let mut spec = json!({"name": "t", "keys": ["id"], "sequence_by": "seq", "schema": [
        {"name": "id", "type": "long"}, {"name": "seq", "type": "long"}, {"name": "v v", "type": "string"}]});
    spec.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    ResolvedSpec::declared(serde_json::from_value(spec).unwrap())
}

fn features(definition: &TableDefinition) -> (Vec<String>, Vec<String>) {
    let protocol = definition.protocol.clone();
    (
        protocol.reader_features.unwrap(),
        protocol.writer_features.unwrap(),
    )
}

#[test]
fn a_plain_table_is_clustered_by_its_key() {
    let plain = json!([{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}]);
    let definition = TableDefinition::create(&spec(json!({"schema": plain})), "id-1", 5).unwrap();
    let (reader, writer) = features(&definition);
    assert_eq!(reader, ["deletionVectors"]);
    for feature in [
        "appendOnly",
        "changeDataFeed",
        "clustering",
        "domainMetadata",
        "inCommitTimestamp",
    ] {
        assert!(writer.iter().any(|name| name == feature), "{feature}");
    }
    let clustering = definition.clustering.clone().unwrap();
    assert!(
        clustering
            .configuration
            .contains(r#""clusteringColumns":[["id"]]"#)
    );
    let configuration = &definition.metadata.configuration;
    assert_eq!(configuration[properties::STATS_COLUMNS], "id");
    assert_eq!(
        configuration[properties::DELETED_FILE_RETENTION],
        "interval 7 days"
    );
    assert_eq!(configuration[properties::CHANGE_DATA_FEED], "true");
    let snapshot = TableSnapshot::first(&definition.actions()).unwrap();
    assert!(definition.changes_from(&snapshot).is_empty());
}

#[test]
fn a_partitioned_table_is_not_clustered() {
    let plain = json!([{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}]);
    let fields = json!({"schema": plain, "partition_by": ["seq"], "change_data_feed": false});
    let definition = TableDefinition::create(&spec(fields), "id-1", 5).unwrap();
    assert!(definition.clustering.is_none());
    assert_eq!(definition.metadata.partition_columns, ["seq"]);
    assert_eq!(
        definition.metadata.configuration[properties::CHANGE_DATA_FEED],
        "false"
    );
    let (_, writer) = features(&definition);
    assert!(
        !writer
            .iter()
            .any(|name| name == "clustering" || name == "changeDataFeed")
    );
}

#[test]
fn a_name_with_a_space_maps_columns() {
    let definition = TableDefinition::create(&spec(json!({})), "id-1", 5).unwrap();
    let (reader, _) = features(&definition);
    assert_eq!(reader, ["columnMapping", "deletionVectors"]);
    assert_eq!(
        definition.metadata.configuration[properties::MAPPING_MAX_ID],
        "3"
    );
    assert_eq!(definition.schema().unwrap().physical_name("id"), "id");
}

#[test]
fn a_partition_column_must_be_stored() {
    let error =
        TableDefinition::create(&spec(json!({"schema": [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}], "partition_by": ["none"]})), "i", 5).unwrap_err();
    assert_eq!(error.code(), Code::UnknownColumn);
}

#[test]
fn a_partitioned_table_needs_plain_names() {
    let error =
        TableDefinition::create(&spec(json!({"partition_by": ["seq"]})), "i", 5).unwrap_err();
    assert_eq!(error.code(), Code::InvalidSpec);
    assert!(error.to_string().contains("v v") && error.hint().unwrap().contains("source.columns"));
}

#[test]
fn only_what_changed_is_written() {
    let before = TableDefinition::create(&spec(json!({})), "id-1", 5).unwrap();
    let snapshot = TableSnapshot::first(&before.actions()).unwrap();
    let retention = spec(json!({"log_retention": "30d", "deleted_file_retention": "forever"}));
    let after = TableDefinition::evolve(&retention, &snapshot).unwrap();
    let changes = after.changes_from(&snapshot);
    assert!(
        matches!(changes.as_slice(), [Action::Metadata(_), Action::Domain(_)]),
        "{changes:?}"
    );
    assert_eq!(
        after.metadata.configuration[properties::LOG_RETENTION],
        "interval 30 days"
    );
    assert_eq!(after.metadata.created_time, Some(5));
    assert_eq!(quoted("a.b"), "`a.b`");
}

#[test]
fn a_table_without_keys_names_no_hidden_column() {
    let plain = json!([{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}]);
    let fields = json!({"schema": plain, "mode": "append", "keys": []});
    let definition = TableDefinition::create(&spec(fields), "id-1", 5).unwrap();
    assert!(definition.clustering.is_none());
    let configuration = &definition.metadata.configuration;
    assert!(!configuration.contains_key(properties::STATS_COLUMNS));
    assert!(!definition.metadata.schema_string.contains("__tidegate"));
    let snapshot = TableSnapshot::first(&definition.actions()).unwrap();
    assert!(definition.changes_from(&snapshot).is_empty());
}

/// Spark refuses every change of a table's metadata that names others.
#[test]
fn only_keys_with_bounds_are_named_for_statistics() {
    let schema = json!([
        {"name": "region", "type": "string"}, {"name": "id", "type": "long"},
        {"name": "flag", "type": "boolean"}, {"name": "seq", "type": "long"},
    ]);
    let fields = |keys| json!({"schema": schema, "keys": keys, "partition_by": ["region"]});
    let stats = |keys| {
        let definition = TableDefinition::create(&spec(fields(keys)), "id-1", 5).unwrap();
        let mut configuration = definition.metadata.configuration;
        configuration.remove(properties::STATS_COLUMNS)
    };
    assert_eq!(stats(json!(["region", "id", "flag"])).unwrap(), "id");
    assert_eq!(stats(json!(["region"])), None);
}

fn with_iceberg(iceberg: bool, columns: &[(&str, &str)]) -> ResolvedSpec {
    let columns = [("id", "long"), ("seq", "long")].iter().chain(columns);
    let columns = columns.map(|(name, kind)| json!({"name": name, "type": kind}));
    spec(json!({"iceberg": iceberg, "schema": columns.collect::<Vec<_>>()}))
}

/// A table with one data file.
fn loaded(spec: &ResolvedSpec) -> TableSnapshot {
    let mut actions = TableDefinition::create(spec, "t", 0).unwrap().actions();
    actions.push(Action::Add(crate::actions::AddFile::default()));
    TableSnapshot::first(&actions).unwrap()
}

fn evolved(from: &TableSnapshot, spec: &ResolvedSpec) -> Result<TableSnapshot> {
    let actions = TableDefinition::evolve(spec, from)?.changes_from(from);
    from.advance(from.version.next(), &actions)
}

fn ids(snapshot: &TableSnapshot, key: &str) -> serde_json::Value {
    let columns = snapshot.schema().columns().iter();
    let ids = columns.map(|column| column.metadata.get(key).cloned().unwrap_or_default());
    ids.collect()
}

#[test]
fn field_ids_are_never_reused_even_after_a_restore() {
    let key = crate::schema::FIELD_IDS;
    let nested = ("m", "map<string,array<struct<a:long>>>");
    let first = loaded(&with_iceberg(true, &[nested]));
    assert_eq!(ids(&first, key), json!([[1], [2], [3, 4, 5, 6]]));
    let added = evolved(&first, &with_iceberg(true, &[nested, ("x", "long")])).unwrap();
    assert_eq!(ids(&added, key)[3], json!([8]));
    let rewind = TableDefinition::rewind(&added, &first);
    let restored = added.advance(added.version.next(), &rewind).unwrap();
    let other = evolved(&restored, &with_iceberg(true, &[nested, ("y", "long")])).unwrap();
    assert_eq!(ids(&other, key)[3], json!([9]));
}

#[test]
fn a_restore_brings_back_the_ids_that_its_files_have() {
    let key = crate::schema::FIELD_IDS;
    let first = loaded(&with_iceberg(true, &[]));
    let off = evolved(&first, &with_iceberg(false, &[])).unwrap();
    assert!(off.schema().with_field_ids().is_none());
    let again = evolved(&off, &with_iceberg(true, &[])).unwrap();
    assert_eq!(ids(&again, key), json!([[3], [4]]));
    let rewind = TableDefinition::rewind(&again, &first);
    let restored = again.advance(again.version.next(), &rewind).unwrap();
    assert_eq!(ids(&restored, key), json!([[1], [2]]));
}

#[test]
fn mapping_ids_and_field_ids_agree() {
    let list = ("l", "array<long>");
    let first = loaded(&with_iceberg(true, &[list]));
    let mapped = evolved(&first, &with_iceberg(true, &[list, ("a b", "long")])).unwrap();
    assert_eq!(ids(&mapped, "delta.columnMapping.id"), json!([1, 2, 3, 5]));
    let own = ids(&mapped, crate::schema::FIELD_IDS);
    assert_eq!(own, json!([[1], [2], [3, 4], [5]]));
}

#[test]
fn iceberg_limits_widening() {
    for (from, to, is_allowed) in [
        ("byte", "long", true),
        ("float", "double", true),
        ("decimal(5,2)", "decimal(20,2)", true),
        ("decimal(5,2)", "decimal(20,4)", false),
        ("integer", "double", false),
        ("array<long>", "array<decimal(20,0)>", false),
        ("struct<a:date>", "struct<a:timestamp_ntz>", false),
    ] {
        let table = loaded(&with_iceberg(true, &[("v", from)]));
        let widened = evolved(&table, &with_iceberg(true, &[("v", to)]));
        assert_eq!(widened.is_ok(), is_allowed, "{from} to {to}");
        assert!(evolved(&table, &with_iceberg(false, &[("v", to)])).is_ok());
    }
}
