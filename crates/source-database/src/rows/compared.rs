//! Which columns of a table are compared with its source, and whether it can be compared at all.

use std::sync::Arc;

use arrow::datatypes::DataType;
use futures::StreamExt;
use tidegate_apply::Masks;
use tidegate_capture::Layout;
use tidegate_change::spec::{
    OnInvalid, OnTruncate, OnUnrepresentable, OnViolation, ResolvedSpec, ScdType, TableMode,
};
use tidegate_change::{Code, Error, Result, TableSpec, numbers};
use tidegate_query::Rows;
use tidegate_stream::spec::Target;

use super::ComparedNumbers;

/// The stored columns that come from the source, keys first.
#[derive(Debug, Default)]
pub(crate) struct Columns {
    pub(crate) source: Vec<String>,
    /// Their names in the table.
    pub(crate) stored: Vec<String>,
    /// The number of key columns; zero if the rows are a multiset.
    pub(crate) keys: usize,
    pub(crate) numbers: ComparedNumbers,
}

impl Columns {
    pub(crate) fn of(resolved: &ResolvedSpec, source: &Layout) -> Result<Self> {
        let (spec, stored) = (&resolved.spec, resolved.layout()?.columns);
        let has_key = source.has_key && spec.mode != TableMode::Append;
        let keys = source.key_positions.iter().copied().filter(|_| has_key);
        let others = (0..source.fields.len())
            .filter(|at| !source.key_positions.contains(at) || (source.has_key && !has_key));
        let mut columns = Self {
            keys: keys.clone().count(),
            ..Self::default()
        };
        for field in keys.chain(others).filter_map(|at| source.fields.get(at)) {
            let name = spec
                .source
                .columns
                .get(field.name())
                .unwrap_or_else(|| field.name());
            let known = resolved.column(name).map(|own| own.column.data_type());
            let is_number = source.numbers.contains_key(field.name());
            let fits = |known: DataType| {
                let as_text = || numbers::with_element_type(&known, DataType::Utf8);
                known == *field.data_type()
                    || (is_number
                        && numbers::has_decimals(&known)
                        && as_text() == *field.data_type())
            };
            if !known.transpose()?.is_some_and(fits) {
                let message = format!("column {name} is missing or has another type");
                return Err(Error::new(Code::TableDiffers, message)
                    .with_hint("if the source was just altered, verify again"));
            }
            if stored.iter().any(|own| own.name == *name) {
                columns.source.push(field.name().clone());
                columns.stored.push(name.clone());
            }
        }
        columns.numbers = ComparedNumbers::of(resolved, source, &columns.source)?;
        Ok(columns)
    }

    /// Gives the numbers in rows with these columns, or with the first of them, the same types on both sides.
    pub(crate) fn comparable(&self, rows: Rows) -> Rows {
        self.numbers.with_stored_keys(rows, self.keys)
    }
}

/// The source's rows with the table's masks.
pub(crate) fn masked(rows: Rows, masks: Option<&Masks>) -> Rows {
    let Some(masks) = masks.cloned() else {
        return rows;
    };
    Rows::new(
        Arc::clone(rows.schema()),
        rows.into_stream().map(move |batch| masks.apply(&batch?)),
    )
}

/// The setting by which a table differs from its source on purpose.
pub(crate) fn filter_of(spec: &TableSpec, target: &Target) -> Option<&'static str> {
    let keeps_rows = target.on_truncate == OnTruncate::Ignore;
    change_filter_of(spec, target).or_else(|| keeps_rows.then_some("on_truncate"))
}

/// The setting by which a table does not apply each insert, update and delete as it is.
pub(crate) fn change_filter_of(spec: &TableSpec, target: &Target) -> Option<&'static str> {
    let mut rules = spec.expectations.iter().map(|rule| rule.on_violation);
    let drops = rules.any(|own| matches!(own, OnViolation::Drop | OnViolation::Quarantine));
    let settings = [
        (
            target.transform.is_some() && target.filter.is_none(),
            "transform",
        ),
        (drops, "expectations"),
        (spec.mode == TableMode::InsertOnly, "mode"),
        (
            spec.stored_as_scd_type == ScdType::Zero,
            "stored_as_scd_type",
        ),
        (!spec.ignore_null_updates.is_off(), "ignore_null_updates"),
        (spec.apply_as_deletes.is_some(), "apply_as_deletes"),
        (spec.on_invalid == OnInvalid::Quarantine, "on_invalid"),
        (
            spec.on_unrepresentable() == OnUnrepresentable::Quarantine,
            "on_unrepresentable",
        ),
    ];
    settings
        .into_iter()
        .find_map(|(is_set, name)| is_set.then_some(name))
}

/// Words the error for a duplicate in terms of a database.
pub(crate) fn explain_duplicate(error: Error) -> Error {
    match error.code() {
        Code::DuplicateKey => Error::new(
            Code::DuplicateKey,
            "the source has several rows with the same key",
        )
        .with_hint("set `keys` to columns that are unique and never NULL"),
        _ => error,
    }
}
