//! Turns existing rows into the events that produce them, so that later and late events merge with them by the usual rules. Pure.
//!
//! A row without history is one upsert. A row version is an upsert at its start, and a delete at its end unless the next version
//! starts there:
//!
//! ```text
//! versions   Oslo [10, 20)   Lima [20, 30)   Pune [40, NULL)
//! events     upsert Oslo 10, upsert Lima 20, delete 30, upsert Pune 40
//! ```
//!
//! A query compares each row with its neighbours and adds the sequences of its events. Rows that no events could produce, such as
//! overlapping versions, fail the whole seed.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, Scalar};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{filter_record_batch, is_not_null};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tidegate_change::history::HistoryLayout;
use tidegate_change::sequence::lowest;
use tidegate_change::source::{SEED_DELETES, SEED_SEQUENCE};
use tidegate_change::spec::layout::ColumnRole;
use tidegate_change::spec::{OneOrMany, ResolvedSpec, TableLayout, TableMode};
use tidegate_change::{Code, Error, Result};

use crate::catalog::spec::find_column;
use crate::error::{from_arrow, invalid, unsupported};
use crate::functions::convert;
use crate::syntax::types::type_sql;
use crate::syntax::{Fragment, quote_name, quote_text};

/// An error shows this many rows. More would not help to find the cause.
const EXAMPLES_MAX: usize = 3;
const SOFT_DELETE_COLUMNS: [&str; 2] = ["is_deleted", "deleted_at"];

/// The columns of some rows that a table must gain before it takes them.
pub(super) fn lacking_columns(table: &ResolvedSpec, rows: &Schema) -> Schema {
    let history = HistoryLayout::of(&table.spec);
    let marks = SOFT_DELETE_COLUMNS
        .iter()
        .filter(|_| table.spec.is_soft_delete());
    let is_derived = |name: &str| {
        history
            .iter()
            .flat_map(HistoryLayout::names)
            .map(String::as_str)
            .chain(marks.clone().copied())
            .any(|own| own.eq_ignore_ascii_case(name))
    };
    let fields = rows.fields().iter().map(|field| field.as_ref().clone());
    let mut lacking = Vec::from_iter(fields.filter(|field| {
        let name = field.name();
        table.find_column(name).is_none() && !table.is_dropped(name) && !is_derived(name)
    }));

    // If the table has no columns yet, the bounds show the type of its sequence.
    if let Some([name]) = table.spec.sequence_by.as_ref().map(|by| by.names())
        && table.columns.is_empty()
        && find_column(rows, name).is_err()
        && let Some(start) = history.and_then(|history| find_column(rows, &history.start).ok())
        && let Ok(start) = rows.field_with_name(&start)
    {
        lacking.push(start.clone().with_name(name));
    }
    Schema::new(lacking)
}

/// The condition under which an end only stands for "never", as 9999-12-31 does. None for a type without such a custom.
fn far_end(sequence_type: &DataType, end: &str) -> Option<String> {
    match sequence_type {
        DataType::Date32 | DataType::Timestamp(..) => Some(format!("{end} >= '2099-01-01'")),
        DataType::Utf8 => Some(format!(
            "{end} RLIKE '^(2099|2[1-9][0-9][0-9]|[3-9][0-9][0-9][0-9])-[01][0-9]-'"
        )),
        // The last day of 9999 as digits, in seconds and in milliseconds, and the greatest integers.
        integer if integer.is_integer() => Some(format!(
            "{end} IN (99991231, 99991231235959, {}, {}) OR {end} BETWEEN 253402214400 AND 253402300799 \
             OR {end} BETWEEN 253402214400000 AND 253402300799999",
            i32::MAX,
            i64::MAX
        )),
        _ => None,
    }
}

/// How the rows of one query become events of one table.
pub(super) struct SeedPlan {
    table: String,
    layout: TableLayout,
    sequence_type: DataType,
    /// The stored columns that the rows have, in the table's spelling.
    columns: Vec<String>,
    /// The SQL of a row's own sequence, if it has the columns.
    sequence: Option<String>,
    /// The SQL that is true for a row which is marked as deleted.
    is_deleted: &'static str,
}

impl SeedPlan {
    /// `sequence` names the columns of the rows that order the table's events.
    pub(super) fn new(table: &ResolvedSpec, rows: &Schema, sequence: &[String]) -> Result<Self> {
        let name = &table.spec.name;
        let layout = table.layout()?;
        let Some(sequence_type) = layout.sequence_type.clone() else {
            return Err(invalid(format!(
                "table {name}: the type of its sequence is unknown until the first change event"
            ))
            .with_hint("apply some change events first; the result is the same in either order"));
        };
        if layout.has_commit_times() {
            return Err(unsupported("loading row versions that are ordered by a log position")
                .with_hint("create the table with a timestamp as its sequence_by, and without start_time and end_time"));
        }
        if table.spec.mode == TableMode::Snapshot && layout.history.is_none() {
            return Err(
                unsupported("loading rows into a snapshot table without history")
                    .with_hint("apply the rows as its first snapshot instead"),
            );
        }
        let bounds = layout.history.iter().flat_map(|own| [&own.start, &own.end]);
        for required in table.spec.keys.iter().chain(bounds) {
            find_column(rows, required)
                .map_err(|error| error.context(format!("the rows for table {name}")))?;
        }

        let has = |name: &String| find_column(rows, name).is_ok();
        let stored = layout
            .columns
            .iter()
            .filter(|column| column.role != ColumnRole::Generated);
        let members = Vec::from_iter(sequence.iter().map(|name| quote_name(name))).join(", ");
        let own_sequence = match &table.spec.sequence_by {
            Some(OneOrMany::Many(_)) => format!("struct({members})"),
            _ => members,
        };
        let [mark, _] = SOFT_DELETE_COLUMNS;
        let has_mark = table.spec.is_soft_delete() && find_column(rows, mark).is_ok();
        Ok(Self {
            is_deleted: if has_mark { mark } else { "false" },
            table: name.clone(),
            columns: stored
                .map(|column| column.name.clone())
                .filter(has)
                .collect(),
            sequence: (!sequence.is_empty() && sequence.iter().all(has)).then_some(own_sequence),
            sequence_type,
            layout,
        })
    }

    /// A query with the stored columns, a text if the row is invalid, and the sequences of its events in the order of [`EVENTS`].
    pub(super) fn query(&self, rows: &Fragment) -> Result<Fragment> {
        let named = self
            .columns
            .iter()
            .map(|name| format!("{0} AS {0}", quote_name(name)));
        let columns = Vec::from_iter(named).join(", ");
        let keys = Vec::from_iter(self.layout.key_columns().map(|key| quote_name(&key.name)));
        let null_key = format!("{} IS NULL", keys.join(" IS NULL OR "));
        let keys = keys.join(", ");
        let sequence_type = type_sql(&self.sequence_type)?;
        let typed = |sql: &str| format!("CAST({sql} AS {sequence_type})");
        let own = typed(self.sequence.as_deref().unwrap_or("NULL"));

        let Some(history) = &self.layout.history else {
            let is_deleted = self.is_deleted;
            let select = format!(
                "SELECT {columns},
                   CASE WHEN {null_key} THEN 'a NULL key' WHEN count(*) OVER (PARTITION BY {keys}) > 1 THEN 'a duplicate key'
                        WHEN {is_deleted} THEN 'a deleted row, which the query must leave out,' END
                     || ' in ' || to_json(struct({keys})) AS _seed_problem,
                   {own} AS _seed_start
                 FROM ("
            );
            return rows.between(&select, ")");
        };

        let start = quote_name(&history.start);
        let end = match &history.open_end {
            Some(open) => {
                let text = open
                    .as_str()
                    .map_or_else(|| open.to_string(), str::to_owned);
                format!(
                    "nullif({}, {})",
                    quote_name(&history.end),
                    typed(&quote_text(&text))
                )
            }
            None => quote_name(&history.end),
        };
        let end = match far_end(&self.sequence_type, &typed(&end)) {
            Some(is_far) => format!("if({is_far}, NULL, {end})"),
            None => end,
        };
        let window =
            format!("OVER (PARTITION BY {keys} ORDER BY _seed_start ROWS UNBOUNDED PRECEDING)");
        // An upsert cannot set such a column to NULL, so a delete at the same sequence clears it first.
        let ignoring = self.layout.columns.iter().filter(|column| {
            column.role == ColumnRole::Payload { ignore_null: true }
                && self.columns.contains(&column.name)
        });
        let cleared = ignoring.map(|column| {
            format!(
                " OR ({0} IS NULL AND lag({0}) {window} IS NOT NULL)",
                quote_name(&column.name)
            )
        });
        let cleared = String::from_iter(cleared);

        // The stored sequence of a version can be that of a later event, which opened no version.
        let select = format!(
            "SELECT {columns},
               CASE WHEN {null_key} THEN 'a NULL key'
                    WHEN _seed_start IS NULL THEN 'a version without a start'
                    WHEN _seed_is_inexact THEN {inexact}
                    WHEN _seed_end < _seed_start THEN 'a version that ends before it starts'
                    WHEN _seed_next IS NOT NULL AND (_seed_end IS NULL OR _seed_end > _seed_next)
                      THEN 'a version that overlaps the next one' END
                 || ' in ' || to_json(struct({keys}, _seed_start AS {start}, _seed_end AS {end_name})) AS _seed_problem,
               _seed_start,
               CASE WHEN _seed_own > _seed_start AND (_seed_end IS NULL OR _seed_own < _seed_end) THEN _seed_own END AS _seed_last,
               CASE WHEN _seed_end IS DISTINCT FROM _seed_next THEN _seed_end END AS _seed_gap,
               CASE WHEN _seed_is_cleared THEN _seed_start END AS _seed_clearing
             FROM (
               SELECT *, lead(_seed_start) {window} AS _seed_next, false{cleared} AS _seed_is_cleared
               FROM (
                 SELECT {columns}, {typed_start} AS _seed_start, {typed_end} AS _seed_end, {own} AS _seed_own,
                   {typed_start} <> {start} OR {typed_end} <> {end} AS _seed_is_inexact
                 FROM (",
            inexact = quote_text(&format!("a bound that the sequence's type {sequence_type} cannot hold")),
            end_name = quote_name(&history.end),
            typed_start = typed(&start),
            typed_end = typed(&end),
        );
        // An empty version covers no sequence, so no replay of events has it.
        rows.between(
            &select,
            ")) WHERE _seed_is_inexact OR (_seed_start = _seed_end) IS NOT TRUE)",
        )
    }

    /// Creates the converter for the result of [`Self::query`].
    pub(super) fn converter(self, result: &Schema) -> SeedConverter {
        let stored = result.fields().iter().zip(&self.columns);
        let mut fields = Vec::from_iter(
            stored.map(|(field, name)| Field::new(name, field.data_type().clone(), true)),
        );
        fields.push(Field::new(SEED_SEQUENCE, self.sequence_type.clone(), true));
        fields.push(Field::new(SEED_DELETES, DataType::Boolean, true));
        SeedConverter {
            schema: Arc::new(Schema::new(fields)),
            plan: self,
            invalid_rows: 0,
            examples: Vec::new(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SeedEvent {
    /// The upsert that every row has. Without a sequence, it gets the lowest one, so that any event overrides it.
    Start,
    Upsert,
    Delete,
}

/// What each column of sequences in the result of [`SeedPlan::query`] stands for.
const EVENTS: [SeedEvent; 4] = [
    SeedEvent::Start,
    SeedEvent::Upsert,
    SeedEvent::Delete,
    SeedEvent::Delete,
];

/// Converts the rows of a seed's query, and collects the invalid ones.
pub(super) struct SeedConverter {
    plan: SeedPlan,
    schema: SchemaRef,
    invalid_rows: usize,
    examples: Vec<String>,
}

impl SeedConverter {
    /// The columns of the events.
    pub(super) fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    pub(super) fn convert(&mut self, rows: &RecordBatch) -> Result<Vec<RecordBatch>> {
        let (stored, added) = rows.columns().split_at(self.plan.columns.len());
        let problems = convert(&added[0], &DataType::Utf8, false).map_err(from_arrow)?;
        for problem in problems.as_string::<i32>().iter().flatten() {
            self.invalid_rows += 1;
            if self.examples.len() < EXAMPLES_MAX
                && !self.examples.iter().any(|known| known == problem)
            {
                self.examples.push(problem.to_owned());
            }
        }
        if self.invalid_rows > 0 {
            return Ok(Vec::new());
        }

        let sequence_type = &self.plan.sequence_type;
        let events_of = |(sequences, event): (&ArrayRef, SeedEvent)| {
            let mut sequences = convert(sequences, sequence_type, false).map_err(from_arrow)?;
            if event == SeedEvent::Start && sequences.null_count() > 0 {
                let is_given = is_not_null(&sequences).map_err(from_arrow)?;
                sequences = zip(&is_given, &sequences, &Scalar::new(lowest(sequence_type)?))
                    .map_err(from_arrow)?;
            }
            let has_event = is_not_null(&sequences).map_err(from_arrow)?;
            let deletes: ArrayRef = Arc::new(BooleanArray::from(vec![
                event == SeedEvent::Delete;
                rows.num_rows()
            ]));
            let events = RecordBatch::try_new(
                Arc::clone(&self.schema),
                [stored, &[sequences, deletes]].concat(),
            );
            events
                .and_then(|events| filter_record_batch(&events, &has_event))
                .map_err(from_arrow)
        };
        added[1..].iter().zip(EVENTS).map(events_of).collect()
    }

    /// Fails if any row was invalid.
    pub(super) fn finish(self) -> Result<()> {
        if self.invalid_rows == 0 {
            return Ok(());
        }
        let message = format!(
            "table {}: the rows cannot start it (invalid rows: {}), for example {}",
            self.plan.table,
            self.invalid_rows,
            self.examples.join("; ")
        );
        Err(Error::new(Code::InvalidValue, message).with_hint(
            "nothing was changed; correct the rows in the query, or in the loaded table with UPDATE and DELETE, and run this again",
        ))
    }
}
