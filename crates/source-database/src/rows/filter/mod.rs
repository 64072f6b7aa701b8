//! A table's `filter`, which has its dialect's operators and functions, but compares as the database does.
//!
//! - `plan` splits it into conditions, and `comparison` decides which of them mirrored values cannot decide.
//! - `translate` writes those in the database's SQL, with the operands that `scope` computes and `literals` prints.
//! - `collation` finds how the text that casts and functions derive is compared.
//! - `evaluator` has the database evaluate them.
//! - `lossy` finds the events that need the database for further conditions, such as those with an infinite date.

mod collation;
mod comparison;
mod evaluator;
mod literals;
mod lossy;
mod plan;
mod scope;
#[cfg(test)]
mod tests;
mod translate;
mod where_clause;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, UInt64Array, new_null_array};
use arrow::compute::{filter_record_batch, take_record_batch};
use arrow::datatypes::{DataType, Schema};
use tidegate_capture::{
    Dialect, FilterTypes, Layout, ORIGINALS, SourceType, SourceTypes, Staged, StagedWriter,
    TypeFamily,
};
use tidegate_change::{Error, Result, Warning, WarningCode, spec};
use tidegate_expression::SyntaxTree;
use tidegate_stream::spec::{Target, invalid};
use tidegate_stream::staging::failed;

pub(crate) use self::evaluator::Evaluator;
pub(crate) use self::where_clause::WhereClause;

use self::literals::Syntax;
use self::lossy::{LossyRows, Originals};
use self::plan::{Plan, Remote};
use self::scope::Scope;
use self::translate::{Translation, translate};

/// After this many failing rows in a batch, the search for them ends, because each costs several queries.
const FAILURES_MAX: usize = 100;

static NO_COLUMNS: BTreeSet<String> = BTreeSet::new();

#[derive(Debug)]
pub(crate) struct RowFilter {
    tree: SyntaxTree,
    schema: Schema,
    types: Arc<FilterTypes>,
    plan: Plan,
}

/// A filter's result for some events.
pub(crate) struct Verdicts {
    pub(crate) passing: BooleanArray,
    /// The columns that could not be compared exactly in these events, apart from those that never can.
    pub(crate) inexact: BTreeSet<String>,
}

pub(crate) fn inexact_warning(column: &str, cause: &str) -> Warning {
    let message = format!(
        "the filter compares this column as it is stored, not by its type and collation, so it may select other rows than \
         the database: {cause}"
    );
    Warning::new(WarningCode::InexactFilter, message).in_column(column)
}

fn parse(target: &Target, schema: &Schema) -> Result<Option<SyntaxTree>> {
    let Some(sql) = &target.filter else {
        return Ok(None);
    };
    let named = target.settings()?.dialect;
    let tree = SyntaxTree::parse(named.unwrap_or(target.implied_dialect), sql, schema)?;
    if named.is_none() {
        tree.refuse_quoted_names()?;
    }
    Ok(Some(tree))
}

fn scope<'a>(tree: &'a SyntaxTree, schema: &'a Schema, types: &'a FilterTypes) -> Scope<'a> {
    Scope {
        tree,
        schema,
        types: &types.columns,
        syntax: Syntax {
            is_mysql: types.is_mysql,
        },
        lossy: &NO_COLUMNS,
    }
}

/// The types that a target's filter depends on. None if Delta's types and the legacy dialect decide it, or if it is
/// invalid, which [`RowFilter::of`] reports.
pub(crate) fn filter_types(
    target: &Target,
    layout: &Layout,
    database: Dialect,
    columns: SourceTypes,
) -> Option<Arc<FilterTypes>> {
    let schema = Schema::new(layout.fields.clone());
    let tree = parse(target, &schema).ok()??;
    let all = FilterTypes {
        is_mysql: database == Dialect::Mysql,
        is_spark: tree.dialect == spec::Dialect::Spark,
        columns,
    };
    let scope = scope(&tree, &schema, &all);
    let columns = scope.columns(&tree.root);
    let may_be_lossy = |column: &SourceType| {
        column.is_array
            || comparison::is_temporal(column.family)
            || (column.family == TypeFamily::Decimal && !all.is_mysql)
    };
    let mut root = tree.root.clone();
    let mut conditions = plan::conditions(&mut root).into_iter();
    let is_needed = all.is_spark
        || columns.values().any(may_be_lossy)
        || conditions.any(|condition| {
            translate(scope, condition).is_none_or(|translation| translation.needs_database)
        });
    is_needed.then(|| Arc::new(FilterTypes { columns, ..all }))
}

/// The SQL values of a condition's operands in each event.
fn operand_rows(
    condition: &Translation,
    events: &RecordBatch,
    originals: &[Originals],
) -> Result<Vec<Vec<String>>> {
    let mut rows = vec![Vec::new(); events.num_rows()];
    for operand in &condition.operands {
        let values = match (&operand.computed, events.column_by_name(&operand.name)) {
            (Some(computed), _) => computed.evaluate(events)?,
            (None, Some(column)) => Arc::clone(column),
            (None, None) => return Err(Error::internal("events lack a column of their filter")),
        };
        for (position, row) in rows.iter_mut().enumerate() {
            row.push(
                match originals
                    .get(position)
                    .and_then(|texts| texts.get(&operand.name))
                {
                    Some(text) => condition.syntax.string(text),
                    None => condition.syntax.value(values.as_ref(), position)?,
                },
            );
        }
    }
    Ok(rows)
}

impl RowFilter {
    pub(crate) fn of(target: &Target, source: &Layout) -> Result<Option<Self>> {
        if target.filter.is_none() {
            return Ok(None);
        }
        let schema = Schema::new(source.fields.clone());
        let Some(tree) = parse(target, &schema).map_err(|e| e.context("filter"))? else {
            return Ok(None);
        };
        let types = source.filter.clone().unwrap_or_default();
        let plan = Plan::new(scope(&tree, &schema, &types)).map_err(|e| e.context("filter"))?;
        Ok(Some(Self {
            tree,
            schema,
            types,
            plan,
        }))
    }

    pub(crate) fn reads(&self, column: &str) -> bool {
        self.types.columns.contains_key(column)
            || self.plan.local.columns().any(|name| name == column)
    }

    /// The warnings that hold whatever the rows are. Fails if a condition can be evaluated nowhere.
    pub(crate) async fn check(&self, evaluator: &Evaluator) -> Result<Vec<Warning>> {
        let mut warnings = Vec::new();
        for column in &self.plan.inexact {
            warnings.push(inexact_warning(
                column,
                "its condition has no translation; use =, <, IN, BETWEEN or LIKE",
            ));
        }
        for condition in &self.plan.remote {
            let Some(rejection) = evaluator.rejection(&condition.translation).await? else {
                continue;
            };
            // In Spark's dialect, an invalid constant fails only when it is evaluated.
            let nulls = new_null_array(&DataType::Null, 1);
            let row = RecordBatch::try_from_iter([("", nulls)])
                .map_err(|e| Error::internal("failed to build a row").with_source(e))?;
            let local = self
                .tree
                .compile_condition(condition.original.clone(), &self.schema);
            if local.and_then(|local| local.predicate(&row)).is_err() {
                return Err(invalid(format!(
                    "filter: the database rejects `{}`: {rejection}",
                    condition.original
                )));
            }
            warnings.extend(
                condition
                    .suspects
                    .iter()
                    .map(|column| inexact_warning(column, &rejection.to_string())),
            );
        }
        Ok(warnings)
    }

    /// The whole filter as a condition on the source table, if the database can evaluate all of it.
    pub(crate) async fn source_condition(
        &self,
        database: Dialect,
        columns: SourceTypes,
        evaluator: &Evaluator,
    ) -> Result<Option<String>> {
        let types = FilterTypes {
            is_mysql: database == Dialect::Mysql,
            is_spark: self.types.is_spark,
            columns,
        };
        let translation = translate(scope(&self.tree, &self.schema, &types), &self.tree.root);
        let Some(translation) = translation.filter(|whole| {
            whole
                .operands
                .iter()
                .all(|operand| operand.computed.is_none())
        }) else {
            return Ok(None);
        };
        if translation
            .sql
            .split('\'')
            .any(comparison::is_impossible_date)
        {
            return Ok(None);
        }
        let rejection = evaluator.rejection(&translation).await?;
        Ok(rejection.is_none().then_some(translation.sql))
    }

    pub(crate) async fn evaluate(
        &self,
        events: &RecordBatch,
        evaluator: &Evaluator,
    ) -> Result<Verdicts> {
        let mut verdicts = Box::pin(self.run(&self.plan, events, &[], evaluator)).await?;
        let lossy = LossyRows::of(events)?;
        verdicts.inexact.extend(
            lossy
                .unknown
                .iter()
                .filter(|name| self.reads(name))
                .cloned(),
        );
        if lossy.positions.is_empty() {
            return Ok(verdicts);
        }
        let plan = Plan::new(Scope {
            lossy: &lossy.columns,
            ..scope(&self.tree, &self.schema, &self.types)
        })?;
        let rows = take_record_batch(events, &UInt64Array::from(lossy.positions.clone()))
            .map_err(failed)?;
        let exact = Box::pin(self.run(&plan, &rows, &lossy.originals, evaluator)).await?;
        let mut passing = Vec::from_iter(verdicts.passing.values());
        for (position, passes) in lossy.positions.iter().zip(exact.passing.values()) {
            passing[*position as usize] = passes;
        }
        verdicts.passing = BooleanArray::from(passing);
        verdicts.inexact.extend(exact.inexact);
        verdicts.inexact.extend(&plan.inexact - &self.plan.inexact);
        Ok(verdicts)
    }

    async fn run(
        &self,
        plan: &Plan,
        events: &RecordBatch,
        originals: &[Originals],
        evaluator: &Evaluator,
    ) -> Result<Verdicts> {
        let mut fields = events.schema_ref().fields().to_vec();
        let mut columns = events.columns().to_vec();
        let mut inexact = BTreeSet::new();
        for condition in &plan.remote {
            let (results, is_exact) =
                Box::pin(self.decide(condition, events, originals, evaluator)).await?;
            inexact.extend(condition.suspects.iter().filter(|_| !is_exact).cloned());
            fields.push(Arc::new(condition.field.clone()));
            columns.push(results);
        }
        let input = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(failed)?;
        Ok(Verdicts {
            passing: plan.local.predicate(&input)?,
            inexact,
        })
    }

    /// A remote condition's results, and whether the database gave all of them. The rows that fail there are
    /// evaluated locally.
    async fn decide(
        &self,
        condition: &Remote,
        events: &RecordBatch,
        originals: &[Originals],
        evaluator: &Evaluator,
    ) -> Result<(ArrayRef, bool)> {
        if let Some(results) = Self::ask(condition, events, originals, evaluator).await? {
            return Ok((Arc::new(results), true));
        }
        let local = self
            .tree
            .compile_condition(condition.original.clone(), &self.schema)?;
        if evaluator.rejection(&condition.translation).await?.is_some() {
            return Ok((local.evaluate(events)?, false));
        }
        let mut results: Vec<Option<bool>> = Vec::new();
        let mut failures = 0;
        // The ranges without a result, the next one last. One that fails is halved.
        let mut pending = vec![(0, events.num_rows())];
        while let Some((start, count)) = pending.pop() {
            let rows = events.slice(start, count);
            match Self::ask(
                condition,
                &rows,
                originals.get(start..).unwrap_or_default(),
                evaluator,
            )
            .await?
            {
                Some(found) => results.extend(&found),
                None if count > 1 && failures < FAILURES_MAX => {
                    pending.extend([(start + count / 2, count - count / 2), (start, count / 2)]);
                }
                None => {
                    failures += 1;
                    // Another condition may guard this one, so a row that fails here too is NULL.
                    results.extend((0..count).map(|row| {
                        let result = local.evaluate(&rows.slice(row, 1)).ok()?;
                        result.as_boolean_opt()?.iter().next()?
                    }));
                }
            }
        }
        Ok((Arc::new(BooleanArray::from(results)), false))
    }

    /// None if the database rejects the condition or a value, or if an operand fails.
    async fn ask(
        condition: &Remote,
        events: &RecordBatch,
        originals: &[Originals],
        evaluator: &Evaluator,
    ) -> Result<Option<BooleanArray>> {
        let Ok(rows) = operand_rows(&condition.translation, events, originals) else {
            return Ok(None);
        };
        match evaluator.evaluate(&condition.translation, &rows).await {
            Ok(results) => Ok(Some(results)),
            Err(error) if evaluator::is_rejection(&error) => Ok(None),
            Err(error) => Err(error.context("filter")),
        }
    }

    /// The copied rows that pass, without their originals.
    pub(crate) async fn select(
        &self,
        files: Vec<Staged>,
        directory: &Path,
        evaluator: &Evaluator,
    ) -> Result<Vec<Staged>> {
        let mut output = StagedWriter::new(directory);
        for file in files {
            for events in file.batches() {
                let mut events = events?;
                let verdicts = self.evaluate(&events, evaluator).await?;
                if let Ok(position) = events.schema().index_of(ORIGINALS) {
                    events.remove_column(position);
                }
                output.write(&filter_record_batch(&events, &verdicts.passing).map_err(failed)?)?;
            }
        }
        Ok(Vec::from_iter(output.finish()?))
    }
}
