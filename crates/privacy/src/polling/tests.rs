//! The cases of "Polled sources" in docs/privacy.md. The table excludes `email`, and has `NOTES` in `note`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use tidegate_change::TableSpec;

use self::Outcome::{Stop, Store, Warn};
use super::*;
use crate::identity::{DistinctCounts, Recomputed};

type Values = [&'static str; 3];

const IDS: [i64; 3] = [1, 2, 3];
const NEW_IDS: [i64; 3] = [4, 5, 6];
const EMAILS: Values = ["ann@example.com", "bob@example.com", "eve@example.com"];
const NOTES: Values = ["pays late", "prefers mail", "moved abroad"];
const NEW_NOTES: Values = ["pays early", "prefers calls", "came back"];

#[derive(Debug, PartialEq)]
enum Outcome {
    Store,
    Warn,
    Stop,
}

/// The source after a change.
#[derive(Debug)]
struct Case {
    ids: [i64; 3],
    email: Values,
    note: Values,
    is_revised: bool,
    /// If the function behind `note` has changed: whether it now mentions `email`.
    recomputed: Option<bool>,
}

const REBUILT: Case = Case {
    ids: IDS,
    email: EMAILS,
    note: NOTES,
    is_revised: true,
    recomputed: None,
};
const SWAPPED: Case = Case {
    email: NOTES,
    note: EMAILS,
    ..REBUILT
};
const UPDATED: Case = Case {
    note: NEW_NOTES,
    ..REBUILT
};

impl Case {
    fn rows(&self) -> RecordBatch {
        let columns: [(&str, ArrayRef); 3] = [
            ("id", Arc::new(Int64Array::from(self.ids.to_vec()))),
            ("note", Arc::new(StringArray::from(self.note.to_vec()))),
            ("email", Arc::new(StringArray::from(self.email.to_vec()))),
        ];
        RecordBatch::try_from_iter(columns).unwrap()
    }

    fn clear_columns(&self) -> Vec<Texts> {
        self.rows().columns()[..2]
            .iter()
            .map(|column| texts(column).unwrap())
            .collect()
    }

    fn counts(&self) -> DistinctCounts {
        DistinctCounts::from([("email".to_owned(), BTreeSet::from(self.email).len())])
    }

    fn evidence(&self, inputs: &ComparisonInputs<'_>) -> Evidence {
        let mut matcher = Matcher::new(self.clear_columns(), 1, 2);
        matcher.add(&REBUILT.clear_columns());
        let compared = matcher.finish(vec!["id".to_owned(), "note".to_owned()]);
        let rows = self.rows();
        let mut totals = BTreeMap::new();
        add_evidence(&mut totals, &rows, &compared, inputs).unwrap();
        let mut evidence = totals["note"];
        // Rows with stored keys must decide without this lookup.
        if evidence.has_only_new_rows() {
            let has_most = |_, values: HashSet<String>| ready(Ok(values.contains(NOTES[0])));
            let lookup = pin!(is_crossed("note", &rows, &compared, inputs, has_most));
            let found = lookup.poll(&mut Context::from_waker(Waker::noop()));
            evidence.is_crossed = matches!(found, Poll::Ready(Ok(true)));
        }
        evidence
    }

    fn outcome(&self, spec: &TableSpec) -> Outcome {
        let emptied = emptied(&REBUILT.counts(), &self.counts());
        let recomputed = Recomputed::from_iter(
            self.recomputed
                .map(|is_linked| ("note".to_owned(), is_linked)),
        );
        let evidence = self.evidence(&ComparisonInputs {
            hidden: &BTreeSet::from(["email".to_owned()]),
            emptied: &emptied,
            recomputed: &recomputed,
            masks: None,
        });
        let change = SourceChange {
            source: "shop.people",
            table: "people",
            is_revised: self.is_revised,
            recomputed: &recomputed,
            emptied: &emptied,
        };
        let mut verdicts = Verdicts::default();
        verdicts.add(&change, spec, "note".to_owned(), evidence);
        if verdicts.stopping.contains("note") {
            Stop
        } else if let Some(warning) = verdicts.warnings.first() {
            assert_eq!(warning.code, "NEW_CLEAR_COLUMN");
            Warn
        } else {
            Store
        }
    }
}

fn people() -> TableSpec {
    TableSpec::from_yaml("{name: people, keys: [id], sequence_by: seq}").unwrap()
}

#[test]
fn moved_values_stop_a_table_and_inconclusive_ones_only_a_strict_table() {
    let mut lenient = people();
    lenient
        .properties
        .insert("hiddenColumns.strict".to_owned(), "false".to_owned());
    #[rustfmt::skip]
    let cases = [
        ("a rebuild", REBUILT, Store),
        ("one update", Case { note: [NEW_NOTES[0], NOTES[1], NOTES[2]], ..REBUILT }, Store),
        ("an update of all rows", UPDATED, Warn),
        ("other rows", Case { ids: NEW_IDS, ..UPDATED }, Warn),
        ("a swap", SWAPPED, Stop),
        ("a swap that the catalog hides", Case { is_revised: false, ..SWAPPED }, Stop),
        ("a swap with new keys", Case { ids: NEW_IDS, ..SWAPPED }, Stop),
        ("a copy", Case { note: EMAILS, ..REBUILT }, Stop),
        ("drop, rename and add", Case { email: [""; 3], ..SWAPPED }, Stop),
        ("a function with equal results", Case { recomputed: Some(true), ..REBUILT }, Warn),
        ("an unrelated function", Case { recomputed: Some(false), ..UPDATED }, Warn),
        ("a function of hidden values", Case { recomputed: Some(true), ..UPDATED }, Stop),
    ];
    for (name, case, expected) in cases {
        assert_eq!(case.outcome(&lenient), expected, "{name}");
        let if_strict = if expected == Warn { Stop } else { expected };
        assert_eq!(case.outcome(&people()), if_strict, "{name}, strict");
    }
}

#[test]
fn an_allowed_column_is_checked_again_after_ddl() {
    let mut spec = people();
    spec.allow("note");
    for (is_revised, expected) in [(false, Store), (true, Stop)] {
        let case = Case {
            is_revised,
            ..SWAPPED
        };
        assert_eq!(case.outcome(&spec), expected, "{case:?}");
    }
}
