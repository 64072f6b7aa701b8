use super::*;

/// Columns are written as `name` or `name:number`.
fn table(source: &str, oid: Option<u32>, columns: &str) -> Description {
    let column = |text: &str| {
        let (name, number) = text.split_once(':').unwrap_or((text, "0"));
        SourceColumn(name.to_owned(), number.parse().unwrap())
    };
    Description {
        source: source.to_owned(),
        oid,
        columns: columns.split(' ').map(column).collect(),
        ..Description::default()
    }
}

fn read(identities: &mut Identities, database: u32, described: Vec<Description>) {
    let sighting = Sighting {
        database,
        listed: described
            .iter()
            .map(|table| (table.source.clone(), table.oid))
            .collect(),
        described,
    };
    follow_catalog(identities, &sighting, |_| false);
}

#[test]
fn without_numbers_every_possible_successor_is_suspected() {
    for (after, expected) in [
        ("id a email b c new", ""),
        ("id email b c", ""),
        ("id a c b email", "c"),
        ("id a b c", "a b"),
        ("id a old email b c", "old"),
        ("id a c b", "a b c"),
    ] {
        let mut identities = Identities::new();
        describe(&mut identities, &table("t", None, "id a email b c"));
        describe(&mut identities, &table("t", None, after));
        let histories = identities.get("t").unwrap().histories.iter();
        let suspects = histories.filter(|(_, history)| history.suspected.contains("email"));
        assert_eq!(
            Vec::from_iter(suspects.map(|(name, _)| name.as_str())).join(" "),
            expected,
            "{after}"
        );
    }
}

#[test]
fn oids_identify_tables_only_within_their_database() {
    for (database, expected) in [(1, Some(&Descent::Renamed)), (2, None)] {
        let mut identities = Identities::new();
        read(
            &mut identities,
            1,
            vec![table("a", Some(7), "x:1"), table("b", Some(8), "x:1")],
        );
        read(
            &mut identities,
            database,
            vec![table("a", Some(8), "x:1"), table("b", Some(7), "x:1")],
        );
        assert_eq!(identities.get("b").unwrap().ancestors.get("a"), expected);
    }
}

#[test]
fn a_swap_in_a_shadow_table_reaches_the_table_that_it_replaces() {
    let mut identities = Identities::new();
    describe(&mut identities, &table("t", None, "id email note"));
    let rename = |from: &str, to: &str| ColumnClause::Rename(from.into(), to.into());
    for statement in [
        Renaming::Like {
            table: "shadow".into(),
            template: "t".into(),
            if_absent: false,
        },
        Renaming::Columns(
            "shadow".into(),
            vec![rename("EMAIL", "note"), rename("note", "email")],
        ),
        Renaming::Table("t".into(), "old".into()),
        Renaming::Table("shadow".into(), "t".into()),
    ] {
        follow_statement(&mut identities, &statement, str::to_owned);
    }
    describe(&mut identities, &table("t", None, "id note email"));
    let note = &identities.get("t").unwrap().histories["note"];
    assert!(note.former_names.contains("email") && note.suspected.is_empty());
    assert_eq!(
        identities.get("old").unwrap().ancestors["t"],
        Descent::Renamed
    );
}
