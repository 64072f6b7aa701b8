//! The cases of "Settings in a mirror" and "Migrations" in docs/privacy.md.

use std::collections::BTreeSet;

use tidegate_change::TableSpec;
use tidegate_change::spec::{Hiding, Mask, ResolvedSpec, SourceFormat};

use super::*;

const HASHED: &str = "mask: {email: hash}, mask_secret: 'env:SECRET'";
const EXCLUDED: &str = "except_column_list: [email]";

fn mirrored(settings: &str) -> TableSpec {
    let text = format!("{{name: people, keys: [id], sequence_by: seq, {settings}}}");
    let mut spec = TableSpec::from_yaml(&text).unwrap();
    spec.source.format = SourceFormat::Postgres;
    spec
}

fn numbered(names: [&str; 3]) -> Vec<SourceColumn> {
    (1..)
        .zip(names)
        .map(|(number, name)| SourceColumn(name.to_owned(), number))
        .collect()
}

fn people() -> SourceIdentity {
    SourceIdentity {
        columns: numbered(["id", "email", "note"]),
        ..SourceIdentity::default()
    }
}

#[test]
fn a_hidden_column_is_hidden_under_its_new_name() {
    let renamed = ["id", "contact", "note"];
    let swapped = ["id", "note", "email"];
    for (settings, after, expected) in [
        (
            HASHED,
            renamed,
            Some(("contact", Hiding::Masked(Mask::Hash))),
        ),
        (EXCLUDED, renamed, Some(("contact", Hiding::Excluded))),
        (EXCLUDED, swapped, Some(("note", Hiding::Excluded))),
        (
            "column_list: [id, seq, note]",
            swapped,
            Some(("note", Hiding::Masked(Mask::Null))),
        ),
        (EXCLUDED, ["id", "email", "remark"], None),
    ] {
        let rules = Rules::new(mirrored(settings), None);
        let lineage = Lineage {
            own: &rules,
            inherited: Vec::new(),
        };
        let mut identity = people();
        identity.observe(&numbered(after));
        let mut followed = Followed::default();
        inherit_hiding(
            &mut identity,
            &lineage,
            &mut followed,
            &mut Needed::default(),
        );
        let hidden = followed
            .columns
            .iter()
            .map(|(name, hiding)| (name.as_str(), *hiding));
        assert_eq!(
            Vec::from_iter(hidden),
            Vec::from_iter(expected),
            "{settings}: {after:?}"
        );
    }
}

#[test]
fn an_unproven_successor_stops_its_table_until_it_is_hidden_or_allowed() {
    for (settings, allowed, stops) in [
        (EXCLUDED, None, true),
        (EXCLUDED, Some("contact"), true),
        (EXCLUDED, Some("note"), false),
        ("except_column_list: [email, note]", None, false),
    ] {
        let mut spec = mirrored(settings);
        if let Some(name) = allowed {
            spec.allow(name);
        }
        let rules = Rules::new(spec.clone(), Some(ResolvedSpec::declared(spec)));
        let lineage = Lineage {
            own: &rules,
            inherited: Vec::new(),
        };
        let mut identity = people();
        identity.observe_by_name(&numbered(["id", "note", "email"]));
        let found = find_suspicions(
            &identity,
            &MemberColumns::default(),
            &lineage,
            &Followed::default(),
            &BTreeSet::new(),
        );
        let error = stop("shop.people", &identity, &rules, &found.open);
        assert_eq!(error.is_some(), stops, "{settings}: {allowed:?}");
    }
}

#[test]
fn a_column_generated_from_a_hidden_one_is_left_out_unless_it_is_named() {
    let generated = GeneratedInputs::from([("domain".to_owned(), vec!["email".to_owned()])]);
    for (settings, is_excluded) in [
        (HASHED, true),
        (EXCLUDED, true),
        (
            "mask: {email: hash, domain: hash}, mask_secret: 'env:SECRET'",
            false,
        ),
        ("column_list: [id, seq, domain]", false),
        ("except_column_list: [note]", false),
    ] {
        let mut followed = Followed::default();
        followed.exclude_generated(
            &ResolvedSpec::declared(mirrored(settings)),
            &generated,
            None,
        );
        assert_eq!(
            followed.columns.contains_key("domain"),
            is_excluded,
            "{settings}"
        );
    }
}

#[test]
fn row_ids_omit_a_hidden_column_or_need_the_secret() {
    let logged = |filter| RowSelection {
        filter: Some(filter),
        ..RowSelection::default()
    };
    let polled = RowSelection {
        is_polled: true,
        ..logged("email <> ''")
    };
    for (settings, selection, omitted, keyed) in [
        (HASHED, RowSelection::default(), vec![], Some("email")),
        (EXCLUDED, RowSelection::default(), vec![1], None),
        (EXCLUDED, logged("EMAIL <> ''"), vec![], Some("email")),
        (EXCLUDED, logged("has_email"), vec![1], None),
        (EXCLUDED, polled, vec![1], None),
    ] {
        let stored = ResolvedSpec::declared(mirrored(settings));
        let chosen = RowIdInputs::choose(&stored, &selection, ["id", "email", "note"]);
        assert_eq!(
            chosen,
            RowIdInputs { omitted, keyed },
            "{settings}: {selection:?}"
        );
    }
}
