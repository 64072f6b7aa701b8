//! InnoDB's ids of tables. A truncate assigns new, higher ones, which shows it even if the binlog does not.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use tidegate_change::{Code, Result};

use super::Table;
use crate::wire::{Connection, cell};

/// A name as InnoDB stores it. Most letters beyond ASCII have other codes, so their tables are not found.
fn file_name(name: &str) -> String {
    let encode = |character: char| match character {
        '0'..='9' | 'A'..='Z' | 'a'..='z' | '_' => character.to_string(),
        _ => format!("@{:04x}", u32::from(character)),
    };
    name.chars().map(encode).collect()
}

/// The ids of all tables. A rename keeps them, and a rebuild does not.
#[derive(Debug, Default)]
pub struct StorageIds(HashMap<String, RangeInclusive<u64>>);

impl StorageIds {
    /// Reads them. There are none unless the account has the `PROCESS` privilege.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn read(connection: &mut Connection) -> Result<Self> {
        let view = if connection.server.is_mariadb {
            "innodb_sys_tables"
        } else {
            "innodb_tables"
        };
        let sql = format!(
            "SELECT CAST(substring_index(name, '#', 1) AS BINARY), min(table_id), max(table_id) \
         FROM information_schema.{view} GROUP BY 1"
        );
        let rows = match connection.query(&sql).await {
            // `BINLOG_FILTERED` names the privilege.
            Err(error) if error.code() == Code::PermissionDenied => return Ok(Self::default()),
            rows => rows?,
        };
        let mut ids = HashMap::new();
        for row in &rows {
            ids.insert(cell::<String>(row, 0)?, cell(row, 1)?..=cell(row, 2)?);
        }
        Ok(Self(ids))
    }

    /// The lowest and the highest id of a table's partitions.
    #[must_use]
    pub fn of(&self, database: &str, table: &str) -> Option<RangeInclusive<u64>> {
        self.0
            .get(&format!("{}/{}", file_name(database), file_name(table)))
            .cloned()
    }
}

/// Gives each table its [`Table::storage_ids`].
///
/// # Errors
/// Those of the connection.
pub async fn add_storage_ids(connection: &mut Connection, tables: &mut [Table]) -> Result<()> {
    let ids = StorageIds::read(connection).await?;
    for table in tables {
        table.storage_ids = ids.of(&table.shape.database, &table.shape.name);
    }
    Ok(())
}
