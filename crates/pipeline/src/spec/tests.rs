use tidegate_stream::spec::Target;

use super::*;

fn spec(source: &str, tables: &str) -> Result<PipelineSpec> {
    PipelineSpec::from_yaml(&format!("name: p\nsource: {source}\ntables: {tables}"))
}

fn names(spec: &PipelineSpec, source: &str) -> Vec<String> {
    spec.targets(source)
        .into_iter()
        .map(|target| target.name)
        .collect()
}

#[test]
fn every_matching_entry_gives_a_table_and_equal_names_merge() {
    let tables = "[{match: 'public.*', name: 'shop.{table}'}, {match: public.a, name: copy}, \
                  {match: a, name: shop.a, keys: [code]}]";
    let spec = spec("{format: debezium}", tables).unwrap();
    assert_eq!(names(&spec, "db.PUBLIC.order items"), ["shop.order_items"]);
    assert!(names(&spec, "db.nonpublic.b").is_empty());
    let keys = |target: &Target| target.spec(None, &["id".into()]).unwrap().keys;
    assert_eq!(names(&spec, "db.public.a"), ["copy", "shop.a"]);
    assert_eq!(
        spec.targets("db.public.a")
            .iter()
            .map(keys)
            .collect::<Vec<_>>(),
        [["id"], ["code"]]
    );
}

#[test]
fn a_directory_matches_from_the_top() {
    let spec = spec(
        "{path: in}",
        "[{match: sales/orders, name: '{schema}_{table}'}]",
    )
    .unwrap();
    assert_eq!(names(&spec, "sales.orders.backfill"), ["sales_orders"]);
    assert!(names(&spec, "archive.sales.orders").is_empty());
}

#[test]
fn invalid_files_are_rejected() {
    for (source, tables, message) in [
        ("{path: a, delta: b}", "[{}]", "only one of"),
        ("{path: a}", "[]", "at least one"),
        ("{path: a}", "[{kees: [id]}]", "kees"),
        ("{path: a}", "[{name: '{tabel}'}]", "{tabel}"),
        ("{path: a}", "[{match: '[a'}]", "invalid pattern"),
        ("{path: a, format: delta}", "[{}]", "requires source.delta"),
        (
            "{path: a, format: debezium}",
            "[{transform: SELECT 1}]",
            "flat or delta",
        ),
    ] {
        let error = spec(source, tables).unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
    }
}

#[test]
fn a_kept_name_with_unknown_sources_belongs_to_the_source_without_another_table() {
    let source = "{postgres: {url: 'env:URL'}}";
    let spec = spec(source, "[{match: 'public.*', name: 'shop.{table}'}]").unwrap();
    let tables = ["shop.__", "shop.u5ba2u6237"].map(|name| (name.to_owned(), Default::default()));
    let spec = PipelineSpec(spec.0.keeping_names(tables));
    assert_eq!(names(&spec, "public.订单"), ["shop.__"]);
    assert_eq!(names(&spec, "public.客户"), ["shop.u5ba2u6237"]);
}

#[test]
fn a_stored_file_keeps_names_that_yaml_reads_as_other_types() {
    for word in ["n", "Off", "True", "0x1f", "1.10", "2024"] {
        let text = format!(
            "{{name: {word}, source: {{delta: {word}}}, tables: [{{name: t}}], exclude: [{word}], views: [{{name: {word}, query: SELECT 1}}]}}"
        );
        let stored = parse(&parse(&text).unwrap().json).unwrap();
        assert_eq!(stored.name(), word);
        assert_eq!(stored.section::<DeltaSource>().unwrap().0, word);
        assert_eq!(stored.views[0].name, word);
        assert!(stored.exclusion(word).is_some(), "{word}");
    }
}

#[test]
fn a_stored_file_has_a_revision_unless_its_pipeline_began_without_one() {
    let spec = spec("{format: debezium}", "[{match: '*'}]").unwrap();
    let unrevised = spec.json.clone();
    let revised = spec.definition(None).unwrap();
    assert!(revised.contains(r#""revision":1"#));

    let copied = PipelineSpec::from_yaml(&revised).unwrap();
    let record = |file: &String| tidegate_cluster::metadata::PipelineRecord {
        definition: Some(file.clone()),
        ..Default::default()
    };
    assert_eq!(
        copied.definition(Some(&record(&unrevised))).unwrap(),
        unrevised
    );
    assert_eq!(spec.definition(Some(&record(&revised))).unwrap(), revised);
}
