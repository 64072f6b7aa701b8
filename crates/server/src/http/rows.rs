//! Handlers that return rows. Cells are text, so that JavaScript does not round longs and decimals.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use axum::extract::State;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result, TableVersion};
use tidegate_engine::access::Caller;
use tidegate_engine::reader::tickets;
use tidegate_query::output::ColumnText;
use tidegate_query::{Rows, latest_rejects};
use tidegate_rpc::batch::version_message;
use tidegate_rpc::flight::{ChangesTicket, ReadTicket, Ticket};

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

/// The latest rejects.
pub(super) async fn rejects(
    State(site): State<Arc<Site>>,
    Extension(query): Extension<TableQuery>,
) -> Result<Json<Grid>, Failure> {
    let embedded = &site.serving()?.embedded;
    let snapshot = embedded.cluster().known_snapshot(&query.table).await?;
    let rows = latest_rejects(&embedded.reader().log(&query.table)?, &snapshot)?;
    Ok(Json(Grid::of(rows).await?))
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
    let mut grids = Vec::new();
    for (batch, warnings) in queries.query(&caller, &statement.sql, ROWS_MAX + 1).await? {
        let mut grid = Grid::new(batch.schema_ref());
        grid.append(&batch)?;
        grid.warnings = warnings.iter().map(ToString::to_string).collect();
        grids.push(grid);
    }
    let last = grids
        .pop()
        .ok_or_else(|| Error::internal("a script has no result"))?;
    Ok(Json(Grid {
        earlier: grids,
        ..last
    }))
}

async fn read(site: &Site, ticket: Ticket) -> Result<Grid> {
    let reader = site.serving()?.embedded.reader();
    Grid::of(tickets::open(&reader, ticket).await?.rows).await
}

/// The first rows of a result.
#[derive(Serialize)]
pub(super) struct Grid {
    columns: Vec<Column>,
    rows: Vec<Vec<Option<String>>>,
    is_truncated: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The results of a script's earlier queries.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<Self>,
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
            earlier: Vec::new(),
        }
    }

    async fn of(mut rows: Rows) -> Result<Self> {
        let mut grid = Self::new(rows.schema());
        while !grid.is_truncated
            && let Some(batch) = rows.next_batch().await?
        {
            grid.append(&batch)?;
        }
        Ok(grid)
    }

    fn append(&mut self, batch: &RecordBatch) -> Result<()> {
        let room = ROWS_MAX - self.rows.len();
        self.is_truncated = batch.num_rows() > room;
        let shown = batch.slice(0, batch.num_rows().min(room));
        let columns = shown.columns().iter().map(ColumnText::new);
        let columns = columns.collect::<Result<Vec<_>>>()?;
        for row in 0..shown.num_rows() {
            let cells = columns.iter().map(|column| column.at(row).map(shortened));
            self.rows.push(cells.collect());
        }
        Ok(())
    }
}

fn shortened(text: String) -> String {
    match text.len() > CELL_BYTES_MAX {
        true => format!("{}…", &text[..text.floor_char_boundary(CELL_BYTES_MAX)]),
        false => text,
    }
}
