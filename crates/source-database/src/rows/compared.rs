//! Prepares the rows of a table and of its source for a comparison, and decides whether a table can be compared at all.
//!
//! Verifications and repairs prepare both sides alike, so that a repair corrects exactly what a verification finds.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use futures::StreamExt;
use tidegate_apply::{Guard, Masks, load_masks};
use tidegate_capture::{Layout, Staged};
use tidegate_change::quoting::quote_text;
use tidegate_change::spec::{
    OnInvalid, OnTruncate, OnUnrepresentable, OnViolation, ResolvedSpec, SOURCE_TABLE, ScdType,
    TableMode,
};
use tidegate_change::{Code, Error, Result, TableSpec, numbers};
use tidegate_query::compare::{Join, live_filter};
use tidegate_query::{QueryMemory, Rows};
use tidegate_stream::spec::Target;

use super::{ComparedNumbers, events};

/// The columns that a table and its source have in common, and how their values become comparable.
pub(crate) struct ComparedSides {
    /// The source's names of the compared columns, keys first.
    pub(crate) source: Vec<String>,
    /// Their names in the table.
    pub(crate) stored: Vec<String>,
    /// The number of key columns; zero if the rows are a multiset.
    pub(crate) keys: usize,
    pub(crate) masks: Option<Masks>,
    numbers: ComparedNumbers,
    events: SchemaRef,
}

impl ComparedSides {
    pub(crate) fn of(resolved: &ResolvedSpec, source: &Layout) -> Result<Self> {
        Self::new(
            resolved,
            source,
            source.has_key && resolved.spec.mode != TableMode::Append,
        )
    }

    /// The same, but an append table is compared by its source's key if it stores that. A changed row then differs from a
    /// new one.
    pub(crate) fn by_source_key(resolved: &ResolvedSpec, source: &Layout) -> Result<Self> {
        let (spec, hidden) = (&resolved.spec, resolved.hidden());
        let is_stored = |key: &String| {
            let name = super::renamed(spec, key);
            hidden.get(name).is_none() && !spec.omits_column(name)
        };
        Self::new(
            resolved,
            source,
            source.has_key && source.keys().iter().all(is_stored),
        )
    }

    fn new(resolved: &ResolvedSpec, source: &Layout, has_key: bool) -> Result<Self> {
        let (spec, stored) = (&resolved.spec, resolved.layout()?.columns);
        let keys = source.key_positions.iter().copied().filter(|_| has_key);
        let others = (0..source.fields.len())
            .filter(|at| !source.key_positions.contains(at) || (source.has_key && !has_key));
        let mut columns = Self {
            keys: keys.clone().count(),
            source: Vec::new(),
            stored: Vec::new(),
            masks: load_masks(resolved)?,
            numbers: ComparedNumbers::default(),
            events: events::schema(source),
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

    /// The number of columns that identify a row: its key, or else all.
    pub(crate) fn width(&self) -> usize {
        if self.keys == 0 {
            self.stored.len()
        } else {
            self.keys
        }
    }

    /// Reads some columns of the source's events, and applies the table's masks. The compared columns must come first.
    ///
    /// A guard fails on a row in which a new column repeats a hidden text. A batch cannot see that in masked rows.
    pub(crate) fn source_rows(
        &self,
        files: Arc<Vec<Staged>>,
        columns: &[String],
        guard: Option<Guard>,
    ) -> Result<Rows> {
        let rows = Rows::new(Arc::clone(&self.events), events::read_all(files)).select(columns)?;
        let masks = self.masks.clone();
        let prepare = move |batch: Result<RecordBatch>| {
            let batch = batch?;
            if let Some(guard) = &guard {
                guard.check(&batch)?;
            }
            match &masks {
                Some(masks) => masks.apply(&batch),
                None => Ok(batch),
            }
        };
        Ok(Rows::new(
            Arc::clone(rows.schema()),
            rows.into_stream().map(prepare),
        ))
    }

    /// Converts the numbers of either side to text, which is how events carry them.
    pub(crate) fn with_event_types(&self, rows: Rows) -> Rows {
        self.numbers.to_text(rows)
    }

    /// Converts the numbers of either side to text, but gives keys the table's types, in which erased keys are hashed.
    pub(crate) fn with_stored_keys(&self, rows: Rows) -> Rows {
        self.numbers.with_stored_keys(rows, self.keys)
    }

    /// Returns the join of both sides, which lists no differences.
    pub(crate) fn join(&self, memory: &QueryMemory) -> Join {
        Join {
            keys: self.keys,
            columns: self.source.len(),
            memory: memory.clone(),
            ..Join::default()
        }
    }
}

/// The condition for a table's live rows, or for those of one of its sources, that also meet another condition.
pub(crate) fn row_filter(
    resolved: &ResolvedSpec,
    source: Option<&str>,
    within: Option<String>,
) -> Result<Option<String>> {
    let of_source = source.map(|name| format!("{SOURCE_TABLE} = {}", quote_text(name)));
    let conditions = live_filter(resolved)?
        .into_iter()
        .chain(of_source)
        .chain(within);
    Ok(conditions.reduce(|earlier, next| format!("({earlier}) AND ({next})")))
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
        .with_hint("first remove the duplicates from the source, or set `keys` to columns that are unique and never NULL"),
        _ => error,
    }
}
