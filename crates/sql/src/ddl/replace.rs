//! `CREATE OR REPLACE TABLE` with other columns.
//!
//! The query can read the table, and can fail, so its rows are staged in a file before anything changes.

use std::fs::File;
use std::future::ready;
use std::path::Path;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use futures::{FutureExt, StreamExt, stream};
use tidegate_change::spec::alter::alter;
use tidegate_change::spec::{ResolvedSpec, TableMode};
use tidegate_change::{Error, Result, TableSpec};
use tidegate_server::access::Permission;

use super::{fill_new_table, insert, overwrite, write};
use crate::engine::Context;
use crate::error::{from_arrow, invalid, unsupported};
use crate::flows;
use crate::functions::convert;
use crate::outcome::Outcome;
use crate::plan::Planner;
use crate::sources::StreamedRows;
use crate::syntax::Fragment;
use crate::syntax::statement::CreateTable;

/// The table function that returns the staged rows.
const STAGED: &str = "__tidegate_staged";

pub(super) async fn replace(
    context: &Context,
    stored: &ResolvedSpec,
    spec: TableSpec,
    statement: CreateTable,
) -> Result<Outcome> {
    let (table, writer) = (spec.name.clone(), context.engine.host.writer().await?);
    spec.validate()?;
    let old = stored.columns.iter().map(|own| own.column.clone());
    let only_adds = spec
        .schema
        .as_ref()
        .is_some_and(|new| new.starts_with(&old.collect::<Vec<_>>()))
        && alter(stored, spec.clone()).is_ok();
    let definition = &statement.definition;
    let can_reject_rows = spec.mode != TableMode::Append
        || !definition.expectations.is_empty()
        || definition.columns.iter().any(|own| own.not_null);
    if !only_adds {
        context.caller.require_on(Permission::Admin, &table)?;
        if stored.spec.location.is_some() || (can_reject_rows && statement.query.is_some()) {
            let what = "replacing the columns of a table that has a LOCATION, or both constraints and a query,";
            return Err(unsupported(what).with_hint("use DROP TABLE, then CREATE TABLE"));
        }
    }
    let (scratch, mut context) = (writer.scratch_directory()?, context.clone());
    let mut query = statement.query;
    if let Some(query) = &mut query {
        let rows = stage(&context, query, &spec, &scratch.path().join("rows.arrow"))
            .boxed()
            .await?;
        context.provided.insert(STAGED, Arc::new(rows));
        *query = Fragment::of(&format!("SELECT * FROM {STAGED}()"))?;
    }
    if only_adds {
        writer.alter_table(&table, spec).boxed().await?;
        return overwrite(&context, &table, query).boxed().await;
    }
    let fill = match query {
        Some(query) => write(&context, &table, insert(query, false)).boxed(),
        None => ready(Outcome::status(format!("replaced table {table}"))).boxed(),
    };
    flows::drop_all(&context, &table).await?;
    writer.drop_table(&table, false).boxed().await?;
    let note =
        format!("warning: table {table} has other columns, so its earlier versions were removed");
    Ok(fill_new_table(&writer, spec, fill)
        .await?
        .with_notes(vec![note]))
}

/// Writes the rows of a query to a file, with the types of the new table.
async fn stage(
    context: &Context,
    query: &Fragment,
    spec: &TableSpec,
    path: &Path,
) -> Result<StreamedRows> {
    let schema = ResolvedSpec::declared(spec.clone())
        .layout()?
        .table_schema();
    let mut planner = Planner::open(context).await?;
    let plan = context.deadline.bound(planner.query(query)).await?;
    let mut rows = context.deadline.stream(planner.result(plan).await?);
    let (expected, found) = (schema.fields().len(), rows.schema().fields().len());
    if expected != found {
        return Err(invalid(format!(
            "expected a query with {expected} columns, found {found}"
        )));
    }
    let file = File::create(path).map_err(|e| Error::io(path.display(), e))?;
    let mut staged = StreamWriter::try_new_buffered(file, &schema).map_err(from_arrow)?;
    while let Some(batch) = rows.next_batch().await? {
        let columns = batch.columns().iter().zip(schema.fields());
        let columns = columns.map(|(values, field)| convert(values, field.data_type(), false));
        columns
            .collect::<Result<_, _>>()
            .and_then(|columns| RecordBatch::try_new(Arc::clone(&schema), columns))
            .and_then(|batch| staged.write(&batch))
            .map_err(from_arrow)?;
    }
    staged
        .finish()
        .and_then(|()| staged.flush())
        .map_err(from_arrow)?;
    let path = path.to_owned();
    let open = move || {
        let file = File::open(&path).map_err(|e| Error::io(path.display(), e));
        match file.and_then(|file| StreamReader::try_new_buffered(file, None).map_err(from_arrow)) {
            Ok(batches) => stream::iter(batches.map(|batch| batch.map_err(from_arrow))).boxed(),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    };
    Ok(StreamedRows::new(
        "staged rows".to_owned(),
        &schema,
        vec![Arc::new(open)],
    ))
}
