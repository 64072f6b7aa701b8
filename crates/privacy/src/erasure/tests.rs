//! The rules of the manual's section on cascades. Each case erases rows of `people` by `id`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use serde_json::json;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{TableSpec, TableVersion, Warning, WarningCode};

use super::downstream::{Downstream, TracedTable, find_links, in_dependency_order};
use super::facts::{InputFacts, LineageFacts, RecordedInputs, ViewKind};
use super::outcome::{CascadeOutcome, RemovedData, RemovedHistory, TableOutcome};
use super::plan::{CascadeAction, CascadeStep, StepFindings, steps};

const SPEC: &str = "
name: example
keys: [id]
sequence_by: seq
mask: {hashed: hash}
mask_secret: file:mask.key
schema:
  - {name: id, type: long}
  - {name: seq, type: long}
  - {name: buyer, type: long}
  - {name: seller, type: long}
  - {name: text, type: string}
  - {name: hashed, type: string}
  - {name: rounded, type: float}
";

/// An input whose column `id` is copied to these columns.
fn copying(name: &str, columns: &[&str]) -> InputFacts {
    let columns = columns.iter().map(ToString::to_string).collect();
    InputFacts {
        id: name.to_owned(),
        name: name.to_owned(),
        copies: [("id".to_owned(), columns)].into(),
        ..InputFacts::default()
    }
}

fn table(name: &str, inputs: Vec<InputFacts>) -> TracedTable {
    let has_lineage = !inputs.is_empty();
    let lineage = LineageFacts {
        inputs,
        ..LineageFacts::default()
    };
    TracedTable {
        id: name.to_owned(),
        resolved: ResolvedSpec::declared(TableSpec::from_yaml(SPEC).unwrap()),
        lineage: has_lineage.then_some(lineage),
        view: None,
        links: Vec::new(),
    }
}

/// Plans a cascade. A table named `history` has the same source as `people`.
fn plan(tables: Vec<TracedTable>) -> Vec<CascadeStep> {
    let mut recorded = BTreeMap::new();
    for table in &tables {
        let inputs = RecordedInputs {
            id: table.id.clone(),
            lineage: table.lineage.clone(),
            purged_before: 5,
            view_definition: None,
        };
        recorded.insert(table.id.clone(), Arc::new(inputs));
    }
    let same_source = ["history".to_owned()];
    let mut linked = find_links("people", "people", recorded, &same_source, |_| {
        Ok(BTreeSet::new())
    })
    .unwrap();
    let tables = tables.into_iter().filter_map(|table| {
        let (name, links) = linked.remove_entry(&table.id)?;
        Some((name, TracedTable { links, ..table }))
    });
    let downstream = Downstream {
        root: table("people", Vec::new()),
        tables: in_dependency_order(tables.collect()),
        unreadable: Vec::new(),
    };
    steps(
        "people",
        &[Field::new("id", DataType::Int64, true)],
        &downstream,
    )
}

/// Describes how a cascade treats each table that it visits, in order.
fn treatments(tables: Vec<TracedTable>) -> Vec<String> {
    let mut outcome = CascadeOutcome::new("people", &["id".to_owned()]);
    let mut described = Vec::new();
    for step in plan(tables) {
        let treatment = if let Some(missed) = outcome.unreached_rows(&step) {
            outcome.not_reached.push(missed);
            "not reached".to_owned()
        } else if step.follows_values() {
            let columns = Vec::from_iter(step.carriers.iter().map(|carrier| carrier.concat()));
            format!("by {}", columns.join(" or "))
        } else {
            let findings = StepFindings {
                has_match: false,
                is_outdated: step.is_refreshed || !step.former_inputs.is_empty(),
            };
            format!("{:?}", step.action(findings))
        };
        described.push(format!("{}: {treatment}", step.table));
    }
    described
}

#[test]
fn a_cascade_follows_exact_copies_of_the_key_and_refreshes_views() {
    let cases = [
        (None, vec!["id"], "by id"),
        (None, vec!["buyer", "seller"], "by buyer or seller"),
        (None, vec!["text"], "by text"),
        (None, vec![], "not reached"),
        (None, vec!["hashed"], "not reached"),
        (None, vec!["rounded"], "not reached"),
        (Some(ViewKind::Materialized), vec!["id"], "Refresh"),
        (Some(ViewKind::Materialized), vec![], "Refresh"),
        (Some(ViewKind::Streaming), vec!["id"], "by id"),
        (Some(ViewKind::Streaming), vec![], "Refresh"),
    ];
    for (view, columns, expected) in cases {
        let mut derived = table("derived", vec![copying("people", &columns)]);
        derived.view = view;
        assert_eq!(
            treatments(vec![derived]),
            [format!("derived: {expected}")],
            "{view:?} with {columns:?}"
        );
    }
}

#[test]
fn a_key_that_is_mixed_with_other_keys_is_not_followed() {
    let cases = [
        ("buyer", None, "not reached"),
        ("buyer", Some("people"), "by buyer"),
        ("id", None, "by id"),
    ];
    for (column, joined, expected) in cases {
        let mut suppliers = copying("suppliers", &[column]);
        suppliers.joined.extend(joined.map(str::to_owned));
        let derived = table("derived", vec![copying("people", &[column]), suppliers]);
        assert_eq!(
            treatments(vec![derived]),
            [format!("derived: {expected}")],
            "{column} joined with {joined:?}"
        );
    }
}

#[test]
fn a_cascade_visits_every_downstream_table_after_its_inputs() {
    let copy = |name: &str, input: &str| table(name, vec![copying(input, &["id"])]);
    let replaced_after = |version: u64| {
        let mut replaced = copy("replaced", "products");
        replaced
            .lineage
            .as_mut()
            .unwrap()
            .former
            .insert("people".to_owned(), version);
        replaced
    };
    let mut dropped = copying("dropped", &["id"]);
    dropped.upstream.insert("people".to_owned());
    let mut filter = copying("people", &[]);
    filter.is_filter = true;
    let totals = table("totals", vec![copying("people", &[])]);
    let cases = [
        (vec![copy("unrelated", "products")], vec![]),
        (
            vec![copy("gold", "silver"), copy("silver", "people")],
            vec!["silver: by id", "gold: by id"],
        ),
        (
            vec![table("history", vec![]), copy("audit", "history")],
            vec!["history: by id", "audit: by id"],
        ),
        (
            vec![totals, copy("report", "totals")],
            vec!["totals: not reached", "report: not reached"],
        ),
        (
            vec![table("staged", vec![dropped])],
            vec!["staged: not reached"],
        ),
        (
            vec![table("filtered", vec![filter]), copy("gold", "filtered")],
            vec!["filtered: None"],
        ),
        (vec![replaced_after(5)], vec!["replaced: DeleteVersions"]),
        // Those versions were purged already.
        (vec![replaced_after(4)], vec![]),
    ];
    for (tables, expected) in cases {
        assert_eq!(treatments(tables), expected);
    }
}

#[test]
fn a_step_repeats_the_fields_of_its_receipt_or_cost() {
    let estimated = RemovedHistory::Estimated {
        versions_lost: vec![TableVersion(0), TableVersion(4)],
    };
    let deleted = RemovedHistory::Deleted {
        oldest_version: 6,
        nodes_pending: vec![7],
        receipt: None,
    };
    let cases = [
        (None, json!({"table": "orders", "action": "none"})),
        (
            Some(estimated),
            json!({
                "table": "orders", "action": "erase", "rows_deleted": 1, "rejects_deleted": 2,
                "bytes_rewritten": 3, "versions_lost": [0, 4],
            }),
        ),
        (
            Some(deleted),
            json!({
                "table": "orders", "action": "erase", "rows_deleted": 1, "rejects_deleted": 2,
                "bytes_rewritten": 3, "oldest_version": 6, "nodes_pending": [7], "receipt": null,
            }),
        ),
    ];
    let step = CascadeStep {
        table: "orders".to_owned(),
        ..CascadeStep::default()
    };
    for (history, expected) in cases {
        let outcome = TableOutcome {
            removed: history.map(|history| RemovedData {
                rows_deleted: 1,
                rejects_deleted: 2,
                bytes_rewritten: 3,
                history,
            }),
            warnings: vec![
                Warning::new(WarningCode::ErasureUnmatched, "no match"),
                Warning::new(WarningCode::ErasureIncomplete, "late"),
            ],
            ..TableOutcome::default()
        };
        let mut cascade = CascadeOutcome::default();
        cascade.add(&step, CascadeAction::None, outcome);
        assert_eq!(json!(cascade.steps), json!([expected]));
        assert_eq!(
            cascade.warnings,
            [Warning::new(
                WarningCode::ErasureIncomplete,
                "table orders: late"
            )]
        );
    }
}
