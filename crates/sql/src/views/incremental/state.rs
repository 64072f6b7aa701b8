//! The private table that stores the result of an aggregate or a window. Its columns are named by position.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::common::{DFSchema, Result as PlanResult};
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{
    Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Projection, Window, ident,
};
use serde_json::json;
use tidegate_apply::STATISTICS_COLUMNS;
use tidegate_change::{Digest, Error, Result, TableSpec, json, types};

use super::rows::{Change, column_name, conform, numbered};
use super::{Attempt, Evaluator};
use crate::catalog::spec::{columns_of, parse_spec};
use crate::error::from_arrow;
use crate::functions::sql_type;
use crate::plan::lineage::column_position;
use crate::sources::TableRows;
use crate::sources::lookup::is_searchable;
use crate::syntax::statement::TableDefinition;

/// The key of an aggregate's table. The groups cannot be the key, because they may be NULL.
const GROUP_KEY: &str = "group_key";

pub(crate) fn is_stateful(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_))
}

fn stored_type(data_type: &DataType) -> DataType {
    match data_type {
        DataType::Decimal256(..) => DataType::Utf8,
        other => sql_type(other),
    }
}

/// Whether a table returns values of this type unchanged.
pub(super) fn is_storable(data_type: &DataType) -> bool {
    let stored = stored_type(data_type);
    let is_lossless = stored.equals_datatype(data_type)
        || matches!(
            data_type,
            DataType::Decimal256(..) | DataType::UInt64 | DataType::Utf8View
        );
    is_lossless
        && has_storable_names(&stored)
        && types::sql_type_name(&stored)
            .and_then(|name| types::parse_sql_type(&name))
            .is_ok()
}

/// Whether the nested fields have names, which differ by more than case.
fn has_storable_names(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) | DataType::Map(item, _) => has_storable_names(item.data_type()),
        DataType::Struct(fields) => {
            let mut names = BTreeSet::new();
            fields.iter().all(|field| {
                !field.name().is_empty()
                    && names.insert(field.name().to_lowercase())
                    && has_storable_names(field.data_type())
            })
        }
        _ => true,
    }
}

/// The expressions that partition every function of a window.
pub(super) fn partition_keys(node: &Window) -> Vec<Expr> {
    let partitions =
        node.window_expr
            .iter()
            .map(|value| match value.clone().unalias_nested().data {
                Expr::WindowFunction(call) => call.params.partition_by,
                _ => Vec::new(),
            });
    let common = partitions.reduce(|common, keys| {
        common
            .into_iter()
            .filter(|key| keys.contains(key))
            .collect()
    });
    let mut keys = common.unwrap_or_default();
    keys.retain(|key| {
        key.get_type(node.input.schema())
            .is_ok_and(|data_type| is_searchable(&data_type))
    });
    keys
}

/// A digest of each group. It is taken from JSON, which unlike Arrow's row format is the same in every release.
pub(super) fn group_keys(groups: &RecordBatch) -> Result<ArrayRef> {
    let columns = groups
        .columns()
        .iter()
        .map(|values| arrow::compute::cast(values, &stored_type(values.data_type())));
    let columns = columns
        .collect::<std::result::Result<Vec<_>, _>>()
        .map_err(from_arrow)?;
    let mut lines = Vec::new();
    if columns.is_empty() {
        lines.resize(groups.num_rows(), b'\n');
    } else {
        json::write_rows(
            &numbered(&columns, groups.num_rows()).map_err(from_arrow)?,
            &mut lines,
        )?;
    }
    let keys = lines
        .split_inclusive(|byte| *byte == b'\n')
        .map(|line| Some(Digest::of(line).to_hex()[..32].to_owned()));
    Ok(Arc::new(keys.collect::<StringArray>()))
}

/// Gives values the names and types of the plan that they replace.
pub(super) fn project_as(
    input: LogicalPlan,
    values: Vec<Expr>,
    schema: &DFSchema,
) -> PlanResult<LogicalPlan> {
    let named = values
        .into_iter()
        .zip(schema.iter())
        .map(|(value, (qualifier, field))| {
            Ok(value
                .cast_to(field.data_type(), input.schema())?
                .alias_qualified(qualifier.cloned(), field.name()))
        });
    Projection::try_new(named.collect::<PlanResult<_>>()?, Arc::new(input))
        .map(LogicalPlan::Projection)
}

/// Reads the first columns of a relation, which are named by position, in place of a plan with this schema.
pub(super) fn read_as(
    name: &str,
    relation: Arc<dyn TableProvider>,
    schema: &DFSchema,
) -> PlanResult<LogicalPlan> {
    let positions = 0..schema.fields().len();
    let scan = LogicalPlanBuilder::scan(
        name,
        provider_as_source(relation),
        Some(positions.clone().collect()),
    )?;
    project_as(
        scan.build()?,
        positions
            .map(|position| ident(column_name(position)))
            .collect(),
        schema,
    )
}

#[derive(Clone, Debug)]
pub(crate) struct StateTable {
    pub(crate) node: LogicalPlan,
}

impl StateTable {
    pub(crate) fn new(node: LogicalPlan) -> Self {
        Self { node }
    }

    pub(crate) fn columns(&self) -> SchemaRef {
        let fields = self.node.schema().fields().iter().enumerate();
        let mut fields: Vec<_> = fields
            .map(|(position, field)| {
                Field::new(column_name(position), stored_type(field.data_type()), true)
            })
            .collect();
        if matches!(self.node, LogicalPlan::Aggregate(_)) {
            fields.push(Field::new(GROUP_KEY, DataType::Utf8, true));
        }
        Arc::new(Schema::new(fields))
    }

    pub(crate) fn spec(&self, name: &str, view: &TableSpec) -> Result<TableSpec> {
        let mut definition = TableDefinition {
            columns: columns_of(&self.columns())?,
            ..TableDefinition::default()
        };
        definition.properties.insert(
            "comment".to_owned(),
            format!("State of the materialized view {}", view.name),
        );
        let mode = if let LogicalPlan::Window(node) = &self.node {
            let keys = partition_keys(node);
            let names: Vec<_> = keys
                .iter()
                .filter_map(|key| column_position(key, &node.schema))
                .map(column_name)
                .collect();
            if !names.is_empty() {
                definition
                    .properties
                    .insert(STATISTICS_COLUMNS.to_owned(), names.join(","));
            }
            "append"
        } else {
            definition.primary_key.push(GROUP_KEY.to_owned());
            "insert_only"
        };
        definition.apply_to(parse_spec(&json!({
            "name": name,
            "mode": mode,
            "dialect": "spark",
            "deleted_file_retention": view.deleted_file_retention,
            "log_retention": view.log_retention,
        }))?)
    }

    /// A plan that reads the operator's result from its table.
    pub(crate) fn read(&self, table: TableRows) -> PlanResult<LogicalPlan> {
        read_as("state", Arc::new(table), self.node.schema())
    }

    /// The indexed column of an aggregate's table and its values, if `keys` has every grouping column.
    pub(super) fn indexed_key(
        &self,
        keys: &[(usize, ArrayRef)],
    ) -> Attempt<Option<(usize, ArrayRef)>> {
        let LogicalPlan::Aggregate(node) = &self.node else {
            return Ok(None);
        };
        let values_of = |column: usize| {
            let (_, values) = keys.iter().find(|(position, _)| *position == column)?;
            Some(Arc::clone(values))
        };
        let groups: Option<Vec<_>> = (0..node.group_expr.len()).map(values_of).collect();
        let Some(groups) = groups.filter(|groups| !groups.is_empty()) else {
            return Ok(None);
        };
        let digests = group_keys(&numbered(&groups, groups[0].len())?)?;
        Ok(Some((node.schema.fields().len(), digests)))
    }

    /// Rows of the operator as rows of its table.
    pub(crate) fn encode(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let mut columns = rows.columns().to_vec();
        if let LogicalPlan::Aggregate(node) = &self.node {
            let groups =
                numbered(&columns[..node.group_expr.len()], rows.num_rows()).map_err(from_arrow)?;
            columns.push(group_keys(&groups)?);
        }
        conform(&self.columns(), &columns, rows.num_rows()).map_err(from_arrow)
    }

    /// The change of the table's rows.
    pub(crate) async fn change(&self, evaluator: &Evaluator, table: &TableRows) -> Attempt<Change> {
        let change = match &self.node {
            LogicalPlan::Aggregate(node) => evaluator.group_change(node, table).await?,
            LogicalPlan::Window(node) => {
                let keys = partition_keys(node);
                let changed = evaluator
                    .change(&node.input)
                    .await?
                    .consolidated()?
                    .all_rows()?;
                let partitions = evaluator
                    .compile(&keys, node.input.schema())?
                    .evaluate(&changed)?;
                let current = evaluator
                    .matching(&node.input, &keys, partitions.clone())
                    .await?;
                // The earlier result is read instead of computed, because ties may have been ordered differently.
                Change {
                    removed: evaluator
                        .matching(&self.read(table.clone())?, &keys, partitions)
                        .await?,
                    added: evaluator.apply(&self.node, current).await?,
                }
            }
            _ => return Err(Error::internal("the operator has no state").into()),
        };
        let change = change.consolidated()?;
        Ok(Change {
            removed: self.encode(&change.removed)?,
            added: self.encode(&change.added)?,
        })
    }
}
