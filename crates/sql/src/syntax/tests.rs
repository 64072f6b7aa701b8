use super::*;

#[test]
fn a_script_splits_outside_of_strings_and_comments() {
    let parts = split("-- a;\nSELECT 'é;'; DROP TABLE t;\n\nSELECT 2").unwrap();
    let found: Vec<_> = parts
        .iter()
        .map(|part| (part.sql.trim(), part.line_offset, part.is_query))
        .collect();
    assert_eq!(
        found,
        [
            ("SELECT 'é;';", 1, true),
            ("DROP TABLE t;", 1, false),
            ("SELECT 2", 3, true)
        ]
    );
    assert!(is_complete("SELECT 1; -- done"));
    assert!(!is_complete("SELECT ';"));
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
