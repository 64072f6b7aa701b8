use super::*;

#[test]
fn metadata_is_requested_from_its_source_and_left_out_of_stars() {
    let rewritten = |text| {
        Fragment::of(text)
            .unwrap()
            .with_file_sources()
            .unwrap()
            .to_sql()
    };
    assert_eq!(
        rewritten("SELECT f.*, t.*, 2 * 3, input_file_name() FROM read_files('a') f, t"),
        "SELECT f.* EXCEPT (_metadata), t.*, 2 * 3, _metadata.file_path \
         FROM read_files('a', _metadata => '') f, t"
    );
    let unchanged = "SELECT *, _metadata FROM (SELECT * FROM read_files('a')), json.t";
    assert_eq!(rewritten(unchanged), unchanged);
}

#[test]
fn stored_text_has_the_same_tokens() {
    let fragment = Fragment::of(r#"SELECT 'a\'b\\', "''", '\%', `x``y` FROM STREAM a.b"#).unwrap();
    assert_eq!(Fragment::of(&fragment.to_sql()).unwrap().0, fragment.0);
}

#[test]
fn conditions_are_converted_to_the_dialect_of_specs() {
    let condition = Fragment::of(r#"`the op` = "it's""#).unwrap();
    assert_eq!(condition.to_spec_sql(&|_| None), r#""the op" = 'it''s'"#);
}

#[test]
fn long_lists_are_accepted_and_long_chains_are_not() {
    assert_eq!(
        parse(&format!("VALUES (0){}", ", (1 + 1)".repeat(3_000)), 0)
            .unwrap()
            .len(),
        1
    );
    for link in [
        " + 1",
        " + f(1, 2)",
        " + CASE WHEN a THEN 1 END",
        "::MAP<INT, INT>",
        " UNION SELECT 1, 2",
    ] {
        let error = parse(&format!("SELECT 0{}", link.repeat(3_000)), 0).unwrap_err();
        assert!(error.to_string().contains("too complex"), "{link}: {error}");
    }
}
