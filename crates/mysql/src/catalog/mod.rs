//! Reads the definitions of tables from `information_schema`.

pub(crate) mod ddl;
pub(crate) mod preflight;
pub(crate) mod shape;
pub(crate) mod statement;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::source_name;
use tidegate_change::{Code, Result};

use crate::wire::{Connection, Row, cell, literal};
use shape::{Column, Shape};

/// A table or view that the account can see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// Its database.
    pub database: String,
    /// Its name in the database.
    pub table: String,
    /// Whether it is a view, whose changes are not in the binlog.
    pub is_view: bool,
}

/// A source table as it is now.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// Its definition.
    pub shape: Shape,
    /// The storage engine's estimate of its rows.
    pub rows: u64,
    /// Whether it is a view.
    pub is_view: bool,
    /// Whether a foreign key changes its rows without a trace in the binlog.
    pub has_hidden_cascades: bool,
    pub(crate) engine: String,
    /// By column name: the text of its default, which is none for an expression. It has no entry for NULL.
    pub(crate) defaults: BTreeMap<String, Option<String>>,
    /// The account, if it may not read every column.
    pub(crate) denied: Option<String>,
}

impl Name {
    /// `database.table`, as `match` sees it.
    #[must_use]
    pub fn source(&self) -> String {
        source_name(&self.database, &self.table)
    }
}

/// The tables and views outside the server's own databases.
///
/// # Errors
/// Those of the connection.
pub async fn list(connection: &mut Connection) -> Result<Vec<Name>> {
    let sql = "SELECT table_schema, table_name, table_type = 'VIEW' FROM information_schema.tables \
        WHERE table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') ORDER BY 1, 2";
    let name = |row| {
        Ok(Name {
            database: cell(row, 0)?,
            table: cell(row, 1)?,
            is_view: cell::<u8>(row, 2)? == 1,
        })
    };
    connection.query(sql).await?.iter().map(name).collect()
}

/// The rows of a catalog query, which start with a database and a table, by those two.
async fn by_table(
    connection: &mut Connection,
    sql: &str,
) -> Result<BTreeMap<[String; 2], Vec<Row>>> {
    let mut tables: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for row in connection.query(sql).await? {
        let name = [cell(&row, 0)?, cell(&row, 1)?];
        tables.entry(name).or_default().push(row);
    }
    Ok(tables)
}

/// Describes those of the tables that still exist.
///
/// # Errors
/// Those of the connection.
pub async fn describe(connection: &mut Connection, names: &[Name]) -> Result<Vec<Table>> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let listed = |part: fn(&Name) -> &str| {
        let distinct: BTreeSet<_> = names.iter().map(|own| literal(part(own))).collect();
        Vec::from_iter(distinct).join(", ")
    };
    let (databases, tables) = (listed(|own| &own.database), listed(|own| &own.table));
    let select = |view: &str, schema: &str, columns: &str, rest: &str| {
        format!(
            "SELECT {schema}, table_name, {columns} FROM information_schema.{view} \
             WHERE {schema} IN ({databases}) AND table_name IN ({tables}) {rest}"
        )
    };
    let own = "column_name, column_type, character_set_name, is_nullable = 'NO', column_default, extra, \
        generation_expression, find_in_set('select', privileges), current_user()";
    let sql = select("columns", "table_schema", own, "ORDER BY ordinal_position");
    let mut columns = by_table(connection, &sql).await?;
    let own = "column_name, sub_part IS NOT NULL OR collation <=> 'D'";
    let rest = "AND index_name = 'PRIMARY' ORDER BY seq_in_index";
    let keys = by_table(connection, &select("statistics", "table_schema", own, rest)).await?;
    let own = "coalesce(engine, ''), coalesce(table_rows, 0)";
    let sizes = by_table(connection, &select("tables", "table_schema", own, "")).await?;
    let rest =
        "AND (delete_rule IN ('CASCADE', 'SET NULL') OR update_rule IN ('CASCADE', 'SET NULL'))";
    let sql = select("referential_constraints", "constraint_schema", "1", rest);
    let mut cascades = by_table(connection, &sql).await?;
    if !cascades.is_empty() && logs_cascades(connection).await? {
        cascades.clear();
    }
    let mut found = Vec::new();
    for name in names {
        let id = [name.database.clone(), name.table.clone()];
        let size = sizes.get(&id).and_then(|rows| rows.first());
        let Some((columns, size)) = columns.remove(&id).zip(size) else {
            continue;
        };
        let mut table = Table {
            rows: cell(size, 3)?,
            is_view: name.is_view,
            has_hidden_cascades: cascades.contains_key(&id),
            engine: cell(size, 2)?,
            ..Table::default()
        };
        columns.iter().try_for_each(|row| table.add_column(row))?;
        table.set_primary_key(keys.get(&id).map_or(&[], Vec::as_slice))?;
        [table.shape.database, table.shape.name] = id;
        found.push(table);
    }
    Ok(found)
}

/// From MySQL 9.6 the server runs cascades itself, and logs them, unless this setting leaves them to InnoDB.
async fn logs_cascades(connection: &mut Connection) -> Result<bool> {
    let rows = connection
        .query("SHOW GLOBAL VARIABLES LIKE 'innodb_native_foreign_keys'")
        .await?;
    rows.first()
        .map_or(Ok(false), |row| Ok(cell::<String>(row, 1)? == "OFF"))
}

impl Table {
    fn add_column(&mut self, row: &Row) -> Result<()> {
        let text = |position: usize| row.get(position).cloned().flatten();
        let (name, extra): (String, _) = (cell(row, 2)?, text(7).unwrap_or_default());
        let generation = match extra.contains("auto_increment") {
            true => Some("auto_increment".to_owned()),
            false => text(8).filter(|expression| !expression.is_empty()),
        };
        if let Some(default) = text(6) {
            let constant = (!extra.contains("DEFAULT_GENERATED")).then_some(default);
            self.defaults.insert(name.clone(), constant);
        }
        if cell::<u8>(row, 9)? == 0 {
            self.denied = Some(cell(row, 10)?);
        }
        self.shape.columns.push(Column {
            name,
            type_text: cell(row, 3)?,
            charset: text(4),
            is_required: cell::<u8>(row, 5)? == 1,
            generation: generation.map(|own| xxhash_rust::xxh3::xxh3_64(own.as_bytes()) as u32),
        });
        Ok(())
    }

    /// A key with a column that the account cannot see is no key.
    fn set_primary_key(&mut self, parts: &[Row]) -> Result<()> {
        let mut key = Vec::new();
        for part in parts {
            let name: String = cell(part, 2)?;
            key.push(self.shape.columns.iter().position(|own| own.name == name));
            self.shape.is_unordered |= cell::<u8>(part, 3)? == 1;
        }
        self.shape.key = key.into_iter().collect::<Option<_>>().unwrap_or_default();
        Ok(())
    }
}

/// Whether a session waits for an exclusive lock on a table. All later queries wait behind it, as this one does.
///
/// # Errors
/// Those of the connection.
pub async fn is_awaited(connection: &mut Connection, shape: &Shape) -> Result<bool> {
    let relation = shape.relation();
    let sql = format!("SELECT /*+ SET_VAR(lock_wait_timeout = 1) */ 1 FROM {relation} LIMIT 0");
    match connection.query(&sql).await {
        Ok(_) => Ok(false),
        // The catalog shows what became of a table that cannot be read.
        Err(error) if connection.is_usable().await => Ok(error.code() == Code::TimedOut),
        Err(error) => Err(error),
    }
}
