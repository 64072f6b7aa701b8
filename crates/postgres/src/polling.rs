//! What polling needs beyond a copy: views, keys that the log does not use, and the server's clock.

use tidegate_capture::{Problem, source_name};
use tidegate_change::{Code, Error, Result};

use crate::catalog::preflight::read_problems;
use crate::wire::{Connection, cell};
use crate::{Identity, Table};

const REPLAY_TIME: &str = "pg_last_xact_replay_timestamp()";

/// Whether the server is a standby that does not tell when it last replayed a commit, as Aurora's readers do not. It is
/// asked once, outside a transaction, because a refusal is an error.
pub async fn hides_replay_time(connection: &mut Connection) -> bool {
    if connection.is_standby && connection.hides_replay_time.is_none() {
        // If the connection has failed instead, the next query reports that.
        let answer = connection.query(&format!("SELECT {REPLAY_TIME}")).await;
        connection.hides_replay_time = Some(answer.is_err());
    }
    connection.hides_replay_time == Some(true)
}

/// The query for the time, the start of the oldest open transaction, and the lowest and highest id of the write
/// transactions whose start is not known. Times are in microseconds.
#[must_use]
pub fn clock_query(hides_replay_time: bool) -> String {
    let replay_time = if hides_replay_time {
        "NULL"
    } else {
        REPLAY_TIME
    };
    include_str!("clock.sql").replace("{replay_time}", replay_time)
}

/// The OID and name of each user table, view and foreign table, and whether the log lacks it as a table.
///
/// # Errors
/// Those of the connection.
pub async fn list_readable(connection: &mut Connection) -> Result<Vec<(u32, String, bool)>> {
    let sql = "SELECT c.oid, nspname, relname, (relkind NOT IN ('r', 'p'))::text \
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
        WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND NOT relispartition AND relpersistence <> 't' \
        AND c.oid >= 16384 AND nspname <> 'information_schema' ORDER BY 2, 3";
    let rows = connection.query(sql).await?;
    let relation = |row| {
        let (schema, name): (String, String) = (cell(row, 1)?, cell(row, 2)?);
        Ok((cell(row, 0)?, source_name(&schema, &name), cell(row, 3)?))
    };
    rows.iter().map(relation).collect()
}

impl Table {
    /// Describes it as `SELECT` sees it: with generated columns, and with its key whatever the replica identity.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY` if the role cannot read all its rows.
    pub fn prepare_polling(&mut self) -> Result<()> {
        Problem::check(&read_problems(self, false))?;
        let columns = std::sync::Arc::make_mut(&mut self.shape.columns);
        columns.append(&mut self.omitted);
        columns.sort_by_key(|own| own.number);
        self.shape.identity = match self.indexed_key.is_empty() {
            true => Identity::Full,
            false => Identity::Key(self.indexed_key.clone()),
        };
        Ok(())
    }

    /// The number and the name of each column that the log lacks.
    pub fn omitted_columns(&self) -> impl Iterator<Item = (i16, &str)> {
        self.omitted
            .iter()
            .map(|column| (column.number, column.name.as_str()))
    }

    /// Makes these columns the key.
    ///
    /// # Errors
    /// `UNKNOWN_COLUMN`.
    pub fn set_key(&mut self, names: &[String]) -> Result<()> {
        let number = |name: &String| {
            let column = self.shape.columns.iter().find(|own| own.name == *name);
            column.map(|own| own.number).ok_or_else(|| {
                let message = format!("keys: {} has no column {name}", self.shape.source());
                Error::new(Code::UnknownColumn, message)
            })
        };
        self.shape.identity = Identity::Key(names.iter().map(number).collect::<Result<_>>()?);
        Ok(())
    }

    /// Whether a column is a `uuid`, whose order is that of its text.
    #[must_use]
    pub fn is_uuid(&self, name: &str) -> bool {
        const UUID_OID: u32 = 2950;
        let mut columns = self.shape.columns.iter();
        columns.any(|column| column.name == name && column.type_oid == UUID_OID)
    }

    /// Whether an index has its key.
    #[must_use]
    pub fn has_indexed_key(&self) -> bool {
        let key = self.shape.key();
        !key.is_empty() && (key == self.indexed_key || key == self.shape.unique_key)
    }
}
