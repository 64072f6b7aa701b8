//! Has the database evaluate a condition for the values of some events.
//!
//! The query reads no table. So it takes no lock, and its result is that of the event's version of the row.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::BooleanArray;
use tidegate_capture::{Address, DatabaseError, fill_cast};
use tidegate_change::{Error, Result};
use tidegate_stream::spec::StreamSpec;
use tokio::sync::Mutex;

use super::translate::Translation;
use crate::rows::reader::Reader;
use crate::spec::DatabaseSpec;

const ROWS_PER_QUERY: usize = 1_000;
/// A query ends after the row that exceeds this, which is far below MySQL's `max_allowed_packet`.
const BYTES_PER_QUERY: usize = 1 << 20;
/// The classes of PostgreSQL's errors for which the statement is at fault: invalid constants, types or collations, and
/// missing privileges.
const POSTGRES_REJECTIONS: [&str; 4] = ["0A", "22", "3F", "42"];
/// The numbers of MySQL's errors for which the statement is at fault.
const MYSQL_REJECTIONS: [u64; 11] = [
    1064, 1210, 1235, 1267, 1270, 1271, 1300, 1525, 3854, 3988, 4078,
];

/// One connection for all filters of a pipeline. It is opened when the first needs it.
#[derive(Clone, Debug)]
pub(crate) struct Evaluator {
    database: Option<Arc<DatabaseSpec>>,
    connection: Arc<Mutex<Option<Reader>>>,
}

/// Whether repeating a query cannot help.
pub(super) fn is_rejection(error: &Error) -> bool {
    DatabaseError::has_state(error, &POSTGRES_REJECTIONS)
        || DatabaseError::has_number(error, &MYSQL_REJECTIONS)
}

/// A query for the number of each row, and 1, 0 or NULL as its result. A row has one SQL value for each operand.
fn statement(condition: &Translation, rows: &[&Vec<String>]) -> String {
    let syntax = condition.syntax;
    let number = syntax.identifier("tidegate row");
    let names = condition
        .operands
        .iter()
        .map(|operand| syntax.identifier(&operand.name));
    let names = Vec::from_iter([number.clone()].into_iter().chain(names));
    let rows = rows.iter().enumerate().map(|(position, row)| {
        let values = condition.operands.iter().zip(row.iter());
        let values = values.map(|(operand, value)| fill_cast(&operand.cast, value));
        let mut values = Vec::from_iter([position.to_string()].into_iter().chain(values));
        if syntax.is_mysql && position == 0 {
            values = values
                .iter()
                .zip(&names)
                .map(|(value, name)| format!("{value} AS {name}"))
                .collect();
        }
        values.join(", ")
    });
    let rows = Vec::from_iter(rows);
    let sql = &condition.sql;
    if syntax.is_mysql {
        return format!(
            "SELECT {number}, {sql} <> 0 FROM (SELECT {}) v",
            rows.join(" UNION ALL SELECT ")
        );
    }
    let schemas: String = condition
        .schemas
        .iter()
        .flat_map(|schema| [", ", schema.as_str()])
        .collect();
    format!(
        "SET LOCAL search_path = pg_catalog{schemas}; SELECT {number}, CAST({sql} AS integer) FROM (VALUES ({})) v ({})",
        rows.join("), ("),
        names.join(", ")
    )
}

async fn connect(address: &Address) -> Result<Reader> {
    let mut reader = Reader::open(address).await?;
    if let Reader::Mysql(connection) = &mut reader {
        connection
            .query("SET sql_mode = 'ALLOW_INVALID_DATES'")
            .await?;
    }
    Ok(reader)
}

impl Evaluator {
    pub(crate) fn new(spec: &StreamSpec) -> Self {
        Self {
            database: spec.section::<DatabaseSpec>().cloned().map(Arc::new),
            connection: Arc::default(),
        }
    }

    pub(crate) async fn close(&self) {
        let reader = self.connection.lock().await.take();
        if let Some(reader) = reader {
            reader.close().await;
        }
    }

    async fn query(&self, sql: &str) -> Result<Vec<Vec<Option<String>>>> {
        let mut idle = self.connection.lock().await;
        loop {
            // A query that is cancelled or fails drops its connection.
            let is_reused = idle.is_some();
            let mut reader = match (idle.take(), &self.database) {
                (Some(reader), _) => reader,
                (None, Some(database)) => Box::pin(connect(&database.address()?)).await?,
                (None, None) => return Err(Error::internal("a filter has no database")),
            };
            match reader.query(sql).await {
                Err(error) if !is_rejection(&error) => {
                    // The server may have closed an idle connection.
                    if !is_reused {
                        return Err(error);
                    }
                }
                result => {
                    *idle = Some(reader);
                    return result;
                }
            }
        }
    }

    /// Why the database rejects a condition, if it does so whatever the values are.
    pub(super) async fn rejection(&self, condition: &Translation) -> Result<Option<Error>> {
        let nulls = vec!["NULL".to_owned(); condition.operands.len()];
        let sql = statement(condition, &[&nulls, &nulls]);
        match self.query(&sql).await {
            Ok(_) => Ok(None),
            Err(error) if is_rejection(&error) => Ok(Some(error)),
            Err(error) => Err(error),
        }
    }

    /// The condition's result for each row. Equal rows are sent once.
    pub(super) async fn evaluate(
        &self,
        condition: &Translation,
        rows: &[Vec<String>],
    ) -> Result<BooleanArray> {
        let mut results = HashMap::new();
        let mut pending = Vec::new();
        let mut bytes = 0;
        for (position, row) in rows.iter().enumerate() {
            if !results.contains_key(row) {
                results.insert(row, None);
                pending.push(row);
                bytes += row.iter().map(String::len).sum::<usize>();
            }
            let is_due = pending.len() >= ROWS_PER_QUERY
                || bytes >= BYTES_PER_QUERY
                || position + 1 == rows.len();
            if !is_due || pending.is_empty() {
                continue;
            }
            for cells in self.query(&statement(condition, &pending)).await? {
                let cell = |index: usize| cells.get(index).and_then(Option::as_deref);
                let sent = cell(0).and_then(|number| pending.get(number.parse::<usize>().ok()?));
                let sent =
                    sent.ok_or_else(|| Error::internal("a filter's result has an unknown row"))?;
                results.insert(*sent, cell(1).map(|truth| truth == "1"));
            }
            pending.clear();
            bytes = 0;
        }
        Ok(rows
            .iter()
            .map(|row| results.get(row).copied().flatten())
            .collect())
    }
}
