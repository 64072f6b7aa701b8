//! Decides who computes each generated column of a streaming table. Pure.
//!
//! The table computes it if it can, because only the table knows a row after a partial update, and the bounds of a row version.
//! The flow's query computes the others: those that its clauses need, and those that read the clock or a column of the source
//! that is not stored.

use arrow::datatypes::{Field, Schema};
use tidegate_change::spec::{Dialect, ResolvedSpec};
use tidegate_change::{Code, Error, Result, types};
use tidegate_expression::Compiled;

use super::target::HISTORY_COLUMNS;
use crate::syntax::statement::{CdcClauses, Choice, ColumnDefinition, Flow, TableDefinition};
use crate::syntax::{Fragment, quote_name};

/// Moves the expressions that the table cannot compute from its definition into the flow's query.
pub(super) fn divide(
    definition: &mut TableDefinition,
    stored: Option<&ResolvedSpec>,
    flow: &mut Flow,
) -> Result<()> {
    let inputs = stored_inputs(definition, &flow.clauses)?;
    let declared = definition
        .columns
        .iter()
        .filter(|own| own.generated.is_none());
    let declared = Vec::from_iter(declared.map(|own| own.name.clone()));
    let mut items = Vec::new();
    for column in &mut definition.columns {
        let Some(sql) = &column.generated else {
            continue;
        };
        let expression = Fragment::of(sql)?;
        let reads_bounds = HISTORY_COLUMNS
            .iter()
            .any(|bound| expression.mentions(bound));
        let compiled = Compiled::new_in(Dialect::Spark, sql, &inputs);
        // An input that is not declared with a type is stored too, unless the clauses leave it out.
        let reads_untyped = compiled
            .as_ref()
            .is_err_and(|error| error.code() == Code::UnknownColumn)
            && !matches!(&flow.clauses.columns, Some(Choice::Except(names)) if names.iter().any(|name| expression.mentions(name)));
        let is_partial =
            flow.clauses.ignore_nulls.is_some() || flow.clauses.columns_to_update.is_some();
        let is_of_table = match stored {
            Some(stored) => is_stored_as_generated(stored, column)?,
            None if reads_bounds && flow.clauses.scd_type == Some(2) => true,
            None => {
                !is_needed_by(&flow.clauses, &column.name)
                    && (compiled.is_ok() || (is_partial && reads_untyped))
            }
        };
        if is_of_table {
            omit_from_clauses(&mut flow.clauses, &column.name);
        } else {
            let mut updated = declared
                .iter()
                .filter(|name| is_updated(&flow.clauses, name));
            if is_partial
                && is_updated(&flow.clauses, &column.name)
                && (reads_untyped || updated.any(|name| expression.mentions(name)))
            {
                return Err(stale_after_partial_updates(&column.name, stored.is_some()));
            }
            items.push(format!("{sql} AS {}", quote_name(&column.name)));
            column.generated = None;
        }
    }

    if !items.is_empty() {
        let select = format!("SELECT *, {} FROM (", items.join(", "));
        flow.query = flow.query.between(&select, ")")?;
    }
    Ok(())
}

/// The declared columns from which the table can compute others.
fn stored_inputs(definition: &TableDefinition, clauses: &CdcClauses) -> Result<Schema> {
    let is_input = |column: &&ColumnDefinition| {
        column.generated.is_none()
            && !column.type_name.is_empty()
            && is_stored(clauses, &column.name)
    };
    let field = |column: &ColumnDefinition| {
        Ok(Field::new(
            &column.name,
            types::parse_sql_type(&column.type_name)?,
            true,
        ))
    };
    let fields = definition.columns.iter().filter(is_input).map(field);
    Ok(Schema::new(fields.collect::<Result<Vec<_>>>()?))
}

/// An existing table keeps the way in which its rows were computed.
fn is_stored_as_generated(stored: &ResolvedSpec, column: &ColumnDefinition) -> Result<bool> {
    let known = stored.find_column(&column.name);
    let Some(sql) = known.and_then(|known| stored.spec.generation(&known.column.name)) else {
        return Ok(false);
    };
    if column.generated.as_deref() == Some(sql) {
        return Ok(true);
    }
    let message = format!(
        "table {}: the generated column {} is {sql}, and cannot change",
        stored.spec.name, column.name
    );
    Err(Error::new(Code::InvalidAlter, message)
        .with_hint("drop the table, and run the script again"))
}

fn has(names: &[String], column: &str) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(column))
}

fn is_stored(clauses: &CdcClauses, column: &str) -> bool {
    match &clauses.columns {
        Some(Choice::Only(names)) => has(names, column),
        Some(Choice::Except(names)) => !has(names, column),
        None => true,
    }
}

/// Whether a partial update may leave a column out.
fn is_updated(clauses: &CdcClauses, column: &str) -> bool {
    is_stored(clauses, column)
        && !has(&clauses.keys, column)
        && !has(clauses.sequence.as_deref().unwrap_or_default(), column)
}

fn stale_after_partial_updates(column: &str, is_stored: bool) -> Error {
    let message = format!(
        "the generated column {column} would be computed from each event, so a partial update would leave it stale"
    );
    let first = if is_stored {
        "drop the table, and run the script again; "
    } else {
        ""
    };
    Error::new(Code::Unsupported, message).with_hint(format!(
        "{first}the table computes a column that reads only stored ones, and that no clause of the flow names"
    ))
}

fn is_needed_by(clauses: &CdcClauses, column: &str) -> bool {
    let mut conditions = [&clauses.deletes, &clauses.truncates, &clauses.condition]
        .into_iter()
        .flatten();
    let chooses =
        |choice: &Option<Choice>| matches!(choice, Some(Choice::Only(names)) if has(names, column));
    has(&clauses.keys, column)
        || has(clauses.sequence.as_deref().unwrap_or_default(), column)
        || conditions.any(|condition| condition.mentions(column))
        || chooses(&clauses.tracked)
        || !is_stored(clauses, column)
}

/// The clauses choose among the columns of events, which lack this one.
fn omit_from_clauses(clauses: &mut CdcClauses, column: &str) {
    let choices = [
        &mut clauses.columns,
        &mut clauses.tracked,
        &mut clauses.ignore_nulls,
    ];
    for Choice::Only(names) | Choice::Except(names) in choices.into_iter().flatten() {
        names.retain(|name| !name.eq_ignore_ascii_case(column));
    }
}
