//! The rules of `docs/privacy.md`, as tables of cases.

use std::collections::BTreeSet;

use super::renames::moves::Evidence;
use super::*;
use crate::Verdict;
use crate::test_tables::{NULL_MASK, table, text_column};

const STORE: &str = "store";
const STOP: &str = "stop";

/// Returns `STORE`, `STOP`, or the codes of the warnings.
fn outcome(verdict: Verdict) -> String {
    match verdict {
        Ok(warnings) if warnings.is_empty() => STORE.to_owned(),
        Ok(warnings) => warnings.into_iter().map(|warning| warning.code).collect(),
        Err(error) => {
            assert_eq!(error.code(), Code::InvalidSpec);
            STOP.to_owned()
        }
    }
}

fn batch_on(resolved: &ResolvedSpec) -> TableFacts<'_> {
    TableFacts {
        resolved,
        stored: Some(resolved),
        is_first_batch: false,
        identity: crate::row_ids::RecordIdentity::All,
        may_hold_hidden: false,
    }
}

fn events_without(lacking: &BTreeSet<String>) -> FieldFacts<'_> {
    FieldFacts {
        has_events: true,
        has_fixed_fields: true,
        untyped: Vec::new(),
        lacking,
        lacking_first: None,
        column_orders: &[],
        samples: &[],
        announced_renames: Vec::new(),
    }
}

#[test]
fn a_new_column_warns_unless_it_replaces_a_hidden_one() {
    let mut before = table(NULL_MASK);
    before.columns.retain(|known| known.column.name != "note");
    for (lacking, allowed, expected) in [
        (None, None, "NEW_CLEAR_COLUMN"),
        (Some("email"), None, STOP),
        (Some("email"), Some("note"), STORE),
    ] {
        let mut after = table(NULL_MASK);
        if let Some(column) = allowed {
            Guard::allow(&mut after.spec, column);
        }
        let lacking = BTreeSet::from_iter(lacking.map(str::to_owned));
        let fields = events_without(&lacking);
        let after = guard_columns(&batch_on(&before), &fields, Some(after)).unwrap();
        let facts = TableFacts {
            stored: Some(&before),
            ..batch_on(&after)
        };
        let verdict = check_batch(&facts, &fields, &mut StoredMasks::default());
        assert_eq!(outcome(verdict), expected, "{lacking:?} {allowed:?}");
    }
}

#[test]
fn the_first_batch_checks_the_names_of_the_masks() {
    let lacking = BTreeSet::new();
    for (name, expected) in [
        ("email", STORE),
        ("phone", STOP),
        ("emial", STOP),
        ("note.city", STOP),
    ] {
        let resolved = table(&format!("mask: {{{name}: null}}"));
        let facts = TableFacts {
            stored: None,
            is_first_batch: true,
            ..batch_on(&resolved)
        };
        let verdict = check_batch(
            &facts,
            &events_without(&lacking),
            &mut StoredMasks::default(),
        );
        assert_eq!(outcome(verdict), expected, "{name}");
    }
}

#[test]
fn an_announced_rename_onto_a_clear_column_stops_the_table() {
    let resolved = table(NULL_MASK);
    let lacking = BTreeSet::new();
    for (announced_renames, expected) in [
        (vec![("email", "note")], STOP),
        (vec![("email", "swap"), ("swap", "note")], STOP),
        (vec![("remark", "note")], STORE),
    ] {
        let fields = FieldFacts {
            announced_renames,
            ..events_without(&lacking)
        };
        let verdict = check_batch(&batch_on(&resolved), &fields, &mut StoredMasks::default());
        assert_eq!(outcome(verdict), expected, "{fields:?}");
    }
}

#[test]
fn weak_evidence_stops_only_a_strict_table() {
    let lenient = "hiddenColumns.strict: \"false\"";
    for (evidence, property, expected) in [
        (Evidence::Ambiguous, lenient, "NEW_CLEAR_COLUMN"),
        (Evidence::Ambiguous, "", STOP),
        (Evidence::Conclusive, lenient, STOP),
        (Evidence::Conclusive, "column.note.guard: allowed", STORE),
        // The hidden column may always have been empty.
        (Evidence::Emptied, "", STORE),
    ] {
        let spec = table(&format!("{NULL_MASK}\nproperties: {{{property}}}")).spec;
        let moved = [MovedColumn {
            hidden: "email",
            clear: "note",
            evidence,
        }];
        let verdict = check_moves(
            &spec,
            &moved,
            &KnownForms::default(),
            &mut StoredMasks::default(),
        );
        assert_eq!(outcome(verdict), expected, "{evidence:?} {property}");
    }
}

#[test]
fn a_repeat_equals_3_hidden_bytes_or_contains_6() {
    let mut resolved = table(NULL_MASK);
    resolved.spec.mark_new("note");
    let guard = Guard::of(&resolved).unwrap();
    for (email, note, is_repeat) in [
        ("ab", "ab", false),
        ("abc", "abc", true),
        ("abcde", "to abcde", false),
        ("abcdef", "to abcdef", true),
    ] {
        let columns = [
            ("email", text_column(Some(email))),
            ("note", text_column(Some(note))),
        ];
        let rows = RecordBatch::try_from_iter(columns).unwrap();
        assert_eq!(guard.check(&rows).is_err(), is_repeat, "{note}");
    }
}

#[test]
fn a_reject_keeps_only_clear_columns_and_masked_values() {
    let resolved = table(NULL_MASK);
    let masks = Masks::new(&resolved, |_| Ok(String::new())).unwrap();
    let guard = Guard::masking(&resolved, masks).unwrap();
    let record = r#"{"id":"1","email":"ann@example.com","extra":"ann"}"#;
    for (reason, record, expected) in [
        (Code::NullSequence, record, r#"{"id":"1","email":null}"#),
        (Code::InvalidRecord, record, WITHHELD),
        (Code::NullSequence, "1,ann@example.com", WITHHELD),
    ] {
        assert_eq!(
            guard.reject(reason, record),
            expected,
            "{reason:?} {record}"
        );
    }
}
