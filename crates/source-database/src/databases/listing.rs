//! Lists a database's tables before it is ready to be mirrored.

use std::collections::BTreeMap;

use tidegate_capture::Dialect;
use tidegate_capture::mirror::SourceTable;
use tidegate_change::Result;
use tidegate_mysql as my;
use tidegate_postgres as pg;

use crate::rows::Reader;
use crate::spec::DatabaseSpec;

/// A table of a source database.
#[derive(Debug)]
pub struct ListedTable {
    /// Its key columns; empty if it has no key.
    pub keys: Vec<String>,
    /// Its other columns.
    pub value_columns: Vec<String>,
    /// The database's estimate.
    pub rows: u64,
}

impl DatabaseSpec {
    /// The names of the tables and views, without reading their definitions.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn list_names(&self) -> Result<Vec<String>> {
        let mut reader = Box::pin(Reader::open(&self.address()?)).await?;
        let listed = reader.list().await;
        reader.close().await;
        Ok(listed?.into_iter().map(|table| table.source).collect())
    }

    /// The tables that the login can see, by name. No setting or grant is checked.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn list_tables(&self) -> Result<BTreeMap<String, ListedTable>> {
        let address = self.address()?;
        match self.dialect {
            Dialect::Postgres => {
                let mut connection = pg::Connection::open(&address).await?;
                let names = pg::list(&mut connection).await?;
                let oids = Vec::from_iter(names.into_iter().map(|(oid, _)| oid));
                let tables = pg::describe(&mut connection, &pg::Slot::default(), &oids).await?;
                connection.close().await;
                Ok(inventory(&tables))
            }
            Dialect::Mysql => {
                let mut connection = my::Connection::open(&address).await?;
                let mut names = my::list(&mut connection).await?;
                names.retain(|name| !name.is_view);
                let tables = my::describe(&mut connection, &names).await?;
                connection.close().await;
                Ok(inventory(&tables))
            }
        }
    }
}

fn inventory(tables: &[impl SourceTable]) -> BTreeMap<String, ListedTable> {
    let mut inventory = BTreeMap::new();
    for table in tables {
        let layout = table.layout();
        // The key of a table without one is a row id, which the database does not have.
        let keys = layout.keys();
        let columns = layout.fields.iter().map(|field| field.name().clone());
        let listed = ListedTable {
            value_columns: columns.filter(|name| !keys.contains(name)).collect(),
            keys: if layout.has_key { keys } else { Vec::new() },
            rows: table.rows(),
        };
        inventory.insert(table.name(), listed);
    }
    inventory
}
