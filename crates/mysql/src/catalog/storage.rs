//! InnoDB's ids of tables. A truncate assigns new, higher ones, which shows it even if the binlog does not.

use std::collections::HashMap;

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

/// Gives each table its [`Table::storage_ids`], if the account has the `PROCESS` privilege.
///
/// # Errors
/// Those of the connection.
pub async fn add_storage_ids(connection: &mut Connection, tables: &mut [Table]) -> Result<()> {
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
        Err(error) if error.code() == Code::PermissionDenied => return Ok(()),
        rows => rows?,
    };
    let mut ids = HashMap::new();
    for row in &rows {
        ids.insert(cell::<String>(row, 0)?, cell(row, 1)?..=cell(row, 2)?);
    }
    for table in tables {
        let name = format!(
            "{}/{}",
            file_name(&table.shape.database),
            file_name(&table.shape.name)
        );
        table.storage_ids = ids.remove(&name);
    }
    Ok(())
}
