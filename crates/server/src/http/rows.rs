//! Handlers that return rows. Cells are text, so that JavaScript does not round longs and decimals.

use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use arrow::util::display::array_value_to_string;
use axum::extract::State;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result, TableVersion};
use tidegate_engine::access::Caller;
use tidegate_engine::reader::tickets;
use tidegate_rpc::batch::version_message;
use tidegate_rpc::flight::{ChangesTicket, ReadTicket, RejectsTicket, Ticket};

use super::{Failure, Site, TableQuery};

const ROWS_MAX: usize = 500;
const SAMPLE_ROWS: u64 = 100;
const CELL_BYTES_MAX: usize = 2_000;

/// Some rows of one version; by default, of the latest.
pub(super) async fn sample(
    State(site): State<Arc<Site>>,
    Extension(query): Extension<TableQuery>,
) -> Result<Json<Grid>, Failure> {
    let ticket = ReadTicket {
        table: query.table,
        version: query.version.map(TableVersion).map(version_message),
        limit: Some(SAMPLE_ROWS),
        ..ReadTicket::default()
    };
    Ok(Json(read(&site, Ticket::Read(ticket)).await?))
}

/// The changes of one version; by default, of the latest.
pub(super) async fn changes(
    State(site): State<Arc<Site>>,
    Extension(query): Extension<TableQuery>,
) -> Result<Json<Grid>, Failure> {
    let version = match query.version {
        Some(version) => Some(TableVersion(version)),
        None => {
            site.serving()?
                .embedded
                .newest_version(&query.table)
                .await?
        }
    };
    let version = version.map(version_message);
    let ticket = ChangesTicket {
        table: query.table,
        from_version: version,
        to_version: version,
        ..ChangesTicket::default()
    };
    Ok(Json(read(&site, Ticket::Changes(ticket)).await?))
}

pub(super) async fn rejects(
    State(site): State<Arc<Site>>,
    Extension(query): Extension<TableQuery>,
) -> Result<Json<Grid>, Failure> {
    let ticket = RejectsTicket {
        table: query.table,
        limit: None,
    };
    Ok(Json(read(&site, Ticket::Rejects(ticket)).await?))
}

#[derive(Deserialize)]
pub(super) struct Statement {
    sql: String,
}

pub(super) async fn sql(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Json(statement): Json<Statement>,
) -> Result<Json<Grid>, Failure> {
    let queries = site.queries()?;
    let (batch, warnings) = queries.query(&caller, &statement.sql, ROWS_MAX + 1).await?;
    let mut grid = Grid::new(batch.schema_ref());
    grid.append(&batch)?;
    grid.warnings = warnings.iter().map(ToString::to_string).collect();
    Ok(Json(grid))
}

async fn read(site: &Site, ticket: Ticket) -> Result<Grid> {
    let reader = site.serving()?.embedded.reader();
    let mut rows = tickets::open(&reader, ticket).await?.rows;
    let mut grid = Grid::new(rows.schema());
    while !grid.is_truncated
        && let Some(batch) = rows.next_batch().await?
    {
        grid.append(&batch)?;
    }
    Ok(grid)
}

/// The first rows of a result.
#[derive(Serialize)]
pub(super) struct Grid {
    columns: Vec<Column>,
    rows: Vec<Vec<Option<String>>>,
    is_truncated: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct Column {
    name: String,
    is_numeric: bool,
}

impl Grid {
    fn new(schema: &Schema) -> Self {
        let columns = schema.fields().iter().map(|field| Column {
            name: field.name().clone(),
            is_numeric: field.data_type().is_numeric(),
        });
        Self {
            columns: columns.collect(),
            rows: Vec::new(),
            is_truncated: false,
            warnings: Vec::new(),
        }
    }

    fn append(&mut self, batch: &RecordBatch) -> Result<()> {
        let room = ROWS_MAX - self.rows.len();
        self.is_truncated = batch.num_rows() > room;
        for row in 0..batch.num_rows().min(room) {
            let cells: Result<_, _> = batch
                .columns()
                .iter()
                .map(|column| cell(column, row))
                .collect();
            self.rows.push(
                cells.map_err(|e| Error::internal("failed to format a value").with_source(e))?,
            );
        }
        Ok(())
    }
}

fn cell(column: &dyn Array, row: usize) -> Result<Option<String>, ArrowError> {
    if column.slice(row, 1).logical_null_count() > 0 {
        return Ok(None);
    }
    let text = array_value_to_string(column, row)?;
    Ok(Some(match text.len() > CELL_BYTES_MAX {
        true => format!("{}…", &text[..text.floor_char_boundary(CELL_BYTES_MAX)]),
        false => text,
    }))
}
