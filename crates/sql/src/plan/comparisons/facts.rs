//! What is known about a value: the marks that a mirror gave its column, and what it is made of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::logical_expr::{LogicalPlan, TableScan};
use tidegate_change::Result;
use tidegate_change::spec::{ResolvedSpec, TextComparison};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_engine::lineage::{self, Lineage, VIEW_DEFINITION};
use tidegate_expression::spark::NumberOrigin;

use crate::sources::{StreamedRows, TableRows};

/// The mark of a value that mixes a `char(n)` with text of other lengths. A view stores it like the others.
pub(super) const UNEVEN: TextComparison = TextComparison::Padded(0);

/// What is known about a column or an expression.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    /// Each with the `table.column` that it comes from.
    pub(crate) marks: BTreeSet<(TextComparison, String)>,
    pub(crate) origin: NumberOrigin,
    pub(super) reads_clock: bool,
    /// Set for a literal, to its text or None.
    pub(super) literal: Option<Option<String>>,
    /// Whether it is a key column of a table.
    pub(super) is_key: bool,
    /// The fields of a struct that the query builds, or of the structs in an array, by lowercase name.
    pub(super) fields: BTreeMap<String, Facts>,
}

/// The trailing spaces of a value that comes from a `char(n)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Padding {
    /// It has this many characters in all rows.
    Even(usize),
    Uneven,
}

impl Padding {
    /// The padding of a value that may be any of these. None if none is from a `char(n)`.
    pub(super) fn common(values: &[Facts]) -> Option<Self> {
        match values.iter().find_map(Facts::padding)? {
            Self::Even(length) if values.iter().all(|value| value.has_length(length)) => {
                Some(Self::Even(length))
            }
            _ => Some(Self::Uneven),
        }
    }
}

impl Facts {
    pub(super) fn padding(&self) -> Option<Padding> {
        let mut lengths = self.marks.iter().filter_map(|(mark, _)| match mark {
            TextComparison::Padded(length) => Some(*length),
            _ => None,
        });
        let first = lengths.next()?;
        let is_even = first > 0 && lengths.all(|length| length == first);
        Some(if is_even {
            Padding::Even(first)
        } else {
            Padding::Uneven
        })
    }

    /// Whether the value has this many characters unless it is NULL.
    pub(super) fn has_length(&self, length: usize) -> bool {
        match &self.literal {
            Some(text) => text
                .as_ref()
                .is_none_or(|text| text.chars().count() == length),
            None => self.padding() == Some(Padding::Even(length)),
        }
    }

    /// Takes the marks of the values that this one may be.
    pub(super) fn add_alternatives(&mut self, values: &[Self]) {
        self.marks
            .extend(values.iter().flat_map(|value| value.marks.clone()));
        let names = BTreeSet::from_iter(values.iter().flat_map(|value| value.fields.keys()));
        for name in names {
            let of_each = values
                .iter()
                .map(|value| value.fields.get(name).cloned().unwrap_or_default());
            let field = self.fields.entry(name.clone()).or_default();
            field.add_alternatives(&Vec::from_iter(of_each));
        }
        // The marks of a struct are those of all its fields, whose lengths may differ.
        if self.fields.is_empty() && Padding::common(values) == Some(Padding::Uneven) {
            let padded = self
                .marks
                .iter()
                .filter(|(mark, _)| matches!(mark, TextComparison::Padded(_)));
            let uneven = Vec::from_iter(padded.map(|(_, column)| (UNEVEN, column.clone())));
            self.marks.extend(uneven);
        }
    }
}

/// The name and the version of the table whose rows or changes a scan reads.
fn table_of(scan: &TableScan) -> Option<(String, Arc<TableSnapshot>)> {
    match TableRows::of(scan) {
        Some(table) => Some((table.name.clone(), Arc::clone(&table.scan.snapshot))),
        None => StreamedRows::table_of(scan),
    }
}

/// Rules out most operators without parsing a spec.
pub(super) fn may_have_padding(node: &LogicalPlan) -> bool {
    let LogicalPlan::TableScan(scan) = node else {
        return false;
    };
    table_of(scan).is_some_and(|(_, snapshot)| {
        let domains = [SPEC_DOMAIN, lineage::DOMAIN].map(|domain| snapshot.domains.get(domain));
        domains
            .into_iter()
            .flatten()
            .any(|text| text.contains("padded"))
    })
}

pub(super) fn scanned(scan: &TableScan) -> Result<Vec<Facts>> {
    let Some((table, snapshot)) = table_of(scan) else {
        let facts = |is_exact| Facts {
            origin: if is_exact {
                NumberOrigin::Exact
            } else {
                NumberOrigin::Declared
            },
            ..Facts::default()
        };
        return Ok(Vec::from_iter(
            StreamedRows::exact_columns(scan).into_iter().map(facts),
        ));
    };
    let Some(resolved) = snapshot.domain::<Option<ResolvedSpec>>(SPEC_DOMAIN)? else {
        return Ok(Vec::new());
    };
    let marked = if resolved.spec.properties.contains_key(VIEW_DEFINITION) {
        Lineage::of(&snapshot)?.unwrap_or_default().text_comparisons
    } else {
        resolved.spec.text_comparisons()
    };
    let is_stream = TableRows::of(scan).is_none();
    let masks = resolved.masks();
    let mut columns = vec![Facts::default(); scan.projected_schema.fields().len()];
    for (name, mut marks) in marked {
        let is_exact = marks.iter().any(TextComparison::is_number);
        // The other marks would change how a running flow compares numbers.
        marks.retain(|mark| !is_stream || matches!(mark, TextComparison::Padded(_)));
        let position = scan
            .projected_schema
            .index_of_column_by_name(None, &name.to_ascii_lowercase());
        // A masked column does not hold the database's text.
        if let Some(position) = position.filter(|_| !masks.contains_key(&name.to_lowercase())) {
            let origin = format!("{table}.{name}");
            let column = &mut columns[position];
            if is_exact {
                column.origin = NumberOrigin::Exact;
            }
            column
                .marks
                .extend(marks.into_iter().map(|mark| (mark, origin.clone())));
            // Earlier changes keep the length that the column had then.
            if is_stream && column.padding().is_some() {
                column.marks.insert((UNEVEN, origin));
            }
            column.is_key = !is_stream && resolved.spec.keys.contains(&name);
        }
    }
    Ok(columns)
}
