//! Foreign keys with `CASCADE` or `SET NULL`. Before MySQL 9.6, the rows that they change are not in the binlog.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::{Reference, source_name};
use tidegate_change::Result;

use super::shape::{Shape, is_same_name};
use super::{Table, by_table};
use crate::wire::{Connection, cell, literal};

/// A database and a table.
type Id = [String; 2];

#[derive(Clone, Debug, Default)]
struct ForeignKey {
    parent: Id,
    columns: Vec<String>,
    parent_columns: Vec<String>,
    delete_rule: String,
    update_rule: String,
}

/// Changes of another table, or of the same one, that may change rows of a table without a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    /// Only the names of the watched table.
    pub(crate) table: Shape,
    /// Its columns that are referred to.
    pub(crate) columns: Vec<String>,
    /// Whether its deletes, and its updates of those columns, have an effect.
    pub(crate) effects: (bool, bool),
    /// The foreign key through which the effect arrives.
    pub reference: Reference,
    /// Whether the watched table is the parent, and not an ancestor of that.
    pub is_direct: bool,
}

fn acts(rule: &str) -> bool {
    matches!(rule, "CASCADE" | "SET NULL")
}

impl Watch {
    /// Identifies it in a checkpoint.
    #[must_use]
    pub fn fingerprint(&self) -> u32 {
        let parts = serde_json::json!([
            self.table.source(),
            self.columns,
            self.effects,
            self.reference.columns
        ]);
        xxhash_rust::xxh3::xxh3_64(parts.to_string().as_bytes()) as u32
    }

    fn of(key: &ForeignKey, effects: (bool, bool), reference: &Reference, is_direct: bool) -> Self {
        let [database, name] = key.parent.clone();
        Self {
            table: Shape {
                database,
                name,
                ..Shape::default()
            },
            columns: key.parent_columns.clone(),
            effects,
            reference: reference.clone(),
            is_direct,
        }
    }

    /// The changes of a key's parent that cause those of the watched table, which has the key.
    fn through(&self, key: &ForeignKey) -> Self {
        let (deletes, updates) = self.effects;
        let is_referred =
            |name: &String| self.columns.iter().any(|column| is_same_name(column, name));
        let updates = updates && key.columns.iter().any(is_referred);
        let deletes = match key.delete_rule.as_str() {
            "CASCADE" => deletes,
            rule => updates && acts(rule),
        };
        Self::of(
            key,
            (deletes, updates && acts(&key.update_rule)),
            &self.reference,
            false,
        )
    }
}

/// What to watch for a table, through all levels.
fn watches(id: &Id, keys: &BTreeMap<Id, Vec<ForeignKey>>) -> Vec<Watch> {
    let direct = keys.get(id).into_iter().flatten().map(|key| {
        let reference = Reference {
            parent: source_name(&key.parent[0], &key.parent[1]),
            columns: key.columns.clone(),
            parent_columns: key.parent_columns.clone(),
            deletes_rows: key.delete_rule == "CASCADE",
        };
        Watch::of(
            key,
            (acts(&key.delete_rule), acts(&key.update_rule)),
            &reference,
            true,
        )
    });
    let (mut all, mut next): (Vec<Watch>, _) = (direct.collect(), 0);
    while let Some(watch) = all.get(next).cloned() {
        let watched = [watch.table.database.clone(), watch.table.name.clone()];
        for above in keys
            .get(&watched)
            .into_iter()
            .flatten()
            .map(|key| watch.through(key))
        {
            if above.effects != (false, false) && !all.contains(&above) {
                all.push(above);
            }
        }
        next += 1;
    }
    all
}

/// The foreign keys with an action in one database.
async fn read(
    connection: &mut Connection,
    database: &str,
) -> Result<BTreeMap<Id, Vec<ForeignKey>>> {
    let database = literal(database);
    let sql = format!(
        "SELECT constraint_schema, table_name, constraint_name, delete_rule, update_rule \
         FROM information_schema.referential_constraints WHERE constraint_schema = {database} \
         AND (delete_rule IN ('CASCADE', 'SET NULL') OR update_rule IN ('CASCADE', 'SET NULL')) ORDER BY 3"
    );
    let (rules, mut keys) = (
        by_table(connection, &sql).await?,
        BTreeMap::<Id, Vec<_>>::new(),
    );
    if rules.is_empty() {
        return Ok(keys);
    }
    let sql = format!(
        "SELECT table_schema, table_name, constraint_name, column_name, referenced_table_schema, referenced_table_name, \
         referenced_column_name FROM information_schema.key_column_usage \
         WHERE table_schema = {database} AND referenced_table_name IS NOT NULL ORDER BY ordinal_position"
    );
    let columns = by_table(connection, &sql).await?;
    for (id, rule) in rules
        .iter()
        .flat_map(|(id, rows)| rows.iter().map(move |row| (id, row)))
    {
        let mut key = ForeignKey {
            delete_rule: cell(rule, 3)?,
            update_rule: cell(rule, 4)?,
            ..ForeignKey::default()
        };
        for part in columns
            .get(id)
            .into_iter()
            .flatten()
            .filter(|part| part.get(2) == rule.get(2))
        {
            key.columns.push(cell(part, 3)?);
            key.parent = [cell(part, 4)?, cell(part, 5)?];
            key.parent_columns.push(cell(part, 6)?);
        }
        keys.entry(id.clone())
            .or_default()
            .extend((!key.columns.is_empty()).then_some(key));
    }
    Ok(keys)
}

/// From MySQL 9.6 the server runs cascades itself, and logs them, unless this setting leaves them to InnoDB.
async fn logs_cascades(connection: &mut Connection) -> Result<bool> {
    let rows = connection
        .query("SHOW GLOBAL VARIABLES LIKE 'innodb_native_foreign_keys'")
        .await?;
    rows.first()
        .map_or(Ok(false), |row| Ok(cell::<String>(row, 1)? == "OFF"))
}

/// Gives each table its [`Table::watches`].
///
/// # Errors
/// Those of the connection.
pub async fn add_watches(connection: &mut Connection, tables: &mut [Table]) -> Result<()> {
    if logs_cascades(connection).await? {
        return Ok(());
    }
    let mut waiting: BTreeSet<String> = tables
        .iter()
        .map(|table| table.shape.database.clone())
        .collect();
    let (mut keys, mut known) = (BTreeMap::new(), waiting.clone());
    while let Some(database) = waiting.pop_first() {
        let found = read(connection, &database).await?;
        let parents = found.values().flatten().map(|key| key.parent[0].clone());
        waiting.extend(parents.filter(|parent| known.insert(parent.clone())));
        keys.extend(found);
    }
    let id = |shape: &Shape| [shape.database.clone(), shape.name.clone()];
    let shapes: BTreeMap<Id, &Shape> = tables
        .iter()
        .map(|table| (id(&table.shape), &table.shape))
        .collect();
    for key in keys.values_mut().flatten() {
        // A key keeps the spelling of its definition.
        for column in shapes
            .get(&key.parent)
            .into_iter()
            .flat_map(|shape| &shape.columns)
        {
            for name in key
                .parent_columns
                .iter_mut()
                .filter(|name| is_same_name(name, &column.name))
            {
                name.clone_from(&column.name);
            }
        }
    }
    for table in tables {
        table.watches = watches(&id(&table.shape), &keys);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ancestor_is_watched_only_if_its_changes_pass_through() {
        let id = |name: &str| ["shop".to_owned(), name.to_owned()];
        let key = |parent: &str, column: &str, delete_rule: &str| ForeignKey {
            parent: id(parent),
            columns: vec![column.to_owned()],
            parent_columns: vec!["id".to_owned()],
            delete_rule: delete_rule.to_owned(),
            update_rule: "CASCADE".to_owned(),
        };
        let keys = BTreeMap::from([
            (id("items"), vec![key("orders", "order", "CASCADE")]),
            (
                id("orders"),
                vec![
                    key("customers", "customer", "CASCADE"),
                    key("clerks", "clerk", "SET NULL"),
                    key("carts", "id", "RESTRICT"),
                ],
            ),
            (
                id("customers"),
                vec![key("customers", "referrer", "CASCADE")],
            ),
        ]);
        let found = watches(&id("items"), &keys);
        let found: Vec<_> = found
            .iter()
            .map(|watch| (watch.table.name.as_str(), watch.effects, watch.is_direct))
            .collect();
        assert_eq!(
            found,
            [
                ("orders", (true, true), true),
                ("customers", (true, false), false),
                ("carts", (false, true), false)
            ]
        );
    }
}
