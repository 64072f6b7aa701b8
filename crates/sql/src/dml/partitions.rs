//! The `PARTITION` clause of `INSERT`, and overwrites of some partitions, as in Delta for Spark.
//!
//! In static mode, `INSERT OVERWRITE t PARTITION (d = 1, c)` deletes every partition with `d = 1`, even if its query has
//! no rows. In dynamic mode, it deletes exactly the partitions that receive a row. The query runs only once, so those are
//! known only after its last row.
//!
//! A file belongs to one partition, so both modes select files. They compare parsed values, because other engines write
//! another text for the same value.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{Expr, LogicalPlanBuilder};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tidegate_apply::edit::{RowEdit, RowEdits};
use tidegate_change::{Error, Result};
use tidegate_delta::schema::parse_value;
use tidegate_delta::split_by_partition;

use super::edits::project;
use super::modify_subset;
use super::target::Target;
use crate::catalog::spec::find_column;
use crate::context::Context;
use crate::error::{from_arrow, from_datafusion, invalid};
use crate::execution::spawn;
use crate::functions::{FieldMatch, Function};
use crate::plan::Planner;
use crate::sources::Subset;
use crate::syntax::Fragment;
use crate::syntax::statement::{Action, PartitionClause};

/// The values of some partition columns.
type PartitionKey = Vec<ScalarValue>;

/// Checks the clause, and computes the values that it gives to columns.
pub(super) async fn static_values(
    planner: &mut Planner<'_>,
    target: &Target,
    clause: &PartitionClause,
) -> Result<Vec<(String, ScalarValue)>> {
    let mut named = HashSet::new();
    let mut values = Vec::new();
    for (name, value) in &clause.columns {
        let column = find_column(&target.visible, name)?;
        if !target.partition_columns().contains(&column) {
            let table = &target.name;
            let error = invalid(format!("{column} is not a partition column of {table}"));
            return Err(error.with_hint("use INSERT INTO … REPLACE WHERE for other columns"));
        }
        if !named.insert(column.clone()) {
            return Err(invalid(format!("PARTITION names column {column} twice")));
        }

        if let Some(value) = value {
            let value = constant(planner, target, &column, value).await?;
            values.push((column, value));
        }
    }
    Ok(values)
}

/// Spark converts the value through its text, so 1.5 is not a value of an integer column.
async fn constant(
    planner: &mut Planner<'_>,
    target: &Target,
    column: &str,
    value: &Fragment,
) -> Result<ScalarValue> {
    let field = target.visible.field_with_name(column).map_err(from_arrow)?;
    let text = value.between("CAST((", ") AS STRING)")?;
    let text = planner.expression(&text, &DFSchema::empty()).await?;
    let data_type = field.data_type().clone();
    let value = Function::Assign(column.to_owned(), data_type, FieldMatch::Name).call(vec![text]);

    let plan = project(LogicalPlanBuilder::empty(true), vec![value])?;
    let row = planner.execute(&plan).await?.next_batch().await?;
    let row = row.ok_or_else(|| Error::internal("a partition value has no row"))?;
    ScalarValue::try_from_array(row.column(0), 0).map_err(from_datafusion)
}

/// A dynamic overwrite that omits a partition column would replace the partition of its default, which Delta rejects too.
pub(super) fn check_assigned(target: &Target, assigned: &[(String, Expr)]) -> Result<()> {
    let is_omitted = |column: &&String| {
        let mut names = assigned.iter().map(|(name, _)| name);
        !target.is_generated(column) && !names.any(|name| name.eq_ignore_ascii_case(column))
    };
    match target.partition_columns().iter().find(is_omitted) {
        Some(column) if target.overwrites_dynamically => Err(invalid(format!(
            "a dynamic overwrite expects a value for the partition column {column}"
        ))),
        _ => Ok(()),
    }
}

/// Deletes the partitions that have the target's static values.
pub(super) async fn delete_static(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
) -> Result<RowEdits> {
    let (columns, mut key): (Vec<_>, PartitionKey) = target.static_values.iter().cloned().unzip();
    // Delta stores an empty partition value as NULL.
    for value in &mut key {
        if value.try_as_str() == Some(Some("")) {
            *value = ScalarValue::Utf8(None);
        }
    }
    delete(planner, target, &columns, &HashSet::from([key])).await
}

/// Follows the inserts with the deletes of the partitions that they write to.
pub(super) fn with_dynamic_deletes(
    context: &Context,
    target: &Arc<Target>,
    inserts: RowEdits,
) -> RowEdits {
    let written = Arc::new(Mutex::new(HashSet::new()));
    let inserts = {
        let (target, written) = (Arc::clone(target), Arc::clone(&written));
        inserts.map(move |edit| {
            if let Ok(RowEdit::Insert(rows)) = &edit {
                let keys = keys_of_rows(&target, rows)?;
                let mut written = written.lock().unwrap_or_else(PoisonError::into_inner);
                written.extend(keys);
            }
            edit
        })
    };

    let (context, target) = (context.clone(), Arc::clone(target));
    let deletes = async move {
        let keys = std::mem::take(&mut *written.lock().unwrap_or_else(PoisonError::into_inner));
        let mut planner = Planner::open(&context).await?;
        delete(&mut planner, &target, target.partition_columns(), &keys).await
    };
    let deletes = deletes.boxed();
    let deletes = stream::once(async move { spawn(deletes).await });
    inserts.chain(deletes.try_flatten()).boxed()
}

async fn delete(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    columns: &[String],
    keys: &HashSet<PartitionKey>,
) -> Result<RowEdits> {
    let mut paths = HashSet::new();
    for file in target.scan.snapshot.files.iter() {
        if keys.contains(&parse_key(target, columns, &file.partition_values)?) {
            paths.insert(file.path.clone());
        }
    }

    let files = Subset::Files(Arc::new(paths));
    let deletes = modify_subset(planner, target, files, &Action::Delete, None);
    Ok(deletes.boxed().await?.0)
}

fn keys_of_rows(target: &Target, rows: &RecordBatch) -> Result<Vec<PartitionKey>> {
    if rows.num_rows() == 0 {
        return Ok(Vec::new());
    }
    let columns = target.partition_columns();
    let positions = columns.iter().map(|name| rows.schema_ref().index_of(name));
    let values = positions
        .collect::<Result<Vec<_>, _>>()
        .and_then(|positions| rows.project(&positions))
        .map_err(from_arrow)?;

    let partitions = split_by_partition(target.scan.snapshot.schema(), &values)?;
    partitions
        .iter()
        .map(|(partition, _)| parse_key(target, columns, partition.values()))
        .collect()
}

/// `texts` are the partition values of the Delta log.
fn parse_key(
    target: &Target,
    columns: &[String],
    texts: &BTreeMap<String, Option<String>>,
) -> Result<PartitionKey> {
    let value = |column: &String| {
        let field = target.visible.field_with_name(column).map_err(from_arrow)?;
        let text = texts.get(target.scan.snapshot.schema().physical_name(column));
        let value = parse_value(field.data_type(), text.and_then(Option::as_deref))?;
        ScalarValue::try_from_array(&value, 0).map_err(from_datafusion)
    };
    columns.iter().map(value).collect()
}
