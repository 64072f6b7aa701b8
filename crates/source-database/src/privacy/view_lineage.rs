//! Traces the columns of a view to those of tables, through the views between them.

use std::collections::BTreeMap;

use tidegate_capture::Dialect;
use tidegate_privacy::identity::{Derivation, Entries, ViewLineage, base_columns};

use super::view_sql::{self, Named};

/// The columns of an entry. `traced` has those of the entries that were visited.
fn resolve(
    dialect: Dialect,
    entries: &Entries,
    name: &str,
    traced: &mut BTreeMap<String, Named>,
) -> Named {
    let Some(entry) = entries.get(name).filter(|_| !traced.contains_key(name)) else {
        return traced.get(name).cloned().unwrap_or_default();
    };
    let mut named = Named {
        schema: entry.schema.clone(),
        name: entry.name.clone(),
        columns: base_columns(name, &entry.table),
        arguments: None,
    };
    // First, because PostgreSQL allows a cycle of views.
    traced.insert(name.to_owned(), named.clone());
    let Some(sql) = &entry.definition else {
        return named;
    };
    let tables = Vec::from_iter(
        entry
            .reads
            .iter()
            .map(|read| resolve(dialect, entries, read, traced)),
    );
    let mentioned = tables
        .iter()
        .flat_map(|table| &table.columns)
        .filter(|column| sql.contains(&column.0));
    let context = serde_json::json!([sql, entry.functions, Vec::from_iter(mentioned)]);
    let results = view_sql::trace(dialect, sql, tables, &entry.functions)
        .filter(|results| results.len() == named.columns.len());
    for (at, column) in named.columns.iter_mut().enumerate() {
        column.1 = match &results {
            Some(results) => results[at].1.clone(),
            None => Derivation::opaque(&format!("{at} {context}")),
        };
    }
    traced.insert(name.to_owned(), named.clone());
    named
}

/// `entries` are the view and everything that it reads.
pub(crate) fn trace_view(
    dialect: Dialect,
    entries: &Entries,
    view: &str,
    signature: u64,
) -> ViewLineage {
    let mut lineage = ViewLineage {
        signature,
        ..ViewLineage::default()
    };
    if entries
        .values()
        .all(|entry| entry.definition.as_deref() != Some(""))
    {
        lineage
            .columns
            .extend(resolve(dialect, entries, view, &mut BTreeMap::new()).columns);
        let tables = entries
            .iter()
            .filter(|(_, entry)| entry.definition.is_none());
        lineage
            .tables
            .extend(tables.map(|(name, entry)| (name.clone(), entry.table.clone())));
    }
    lineage
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tidegate_privacy::identity::{BaseTable, CatalogEntry, SourceColumn};

    use super::*;

    fn entry(name: &str, columns: &str, definition: Option<&str>) -> (String, CatalogEntry) {
        let columns = columns
            .split(' ')
            .map(|column| SourceColumn(column.to_owned(), 0))
            .collect();
        let entry = CatalogEntry {
            schema: "s".to_owned(),
            name: name.to_owned(),
            table: BaseTable { id: None, columns },
            created: 0,
            functions: Vec::new(),
            has_unseen_calls: false,
            called_code: String::new(),
            definition: definition.map(str::to_owned),
            reads: definition.iter().map(|_| "t".to_owned()).collect(),
        };
        (name.to_owned(), entry)
    }

    fn lineage(columns: &str, sql: &str) -> ViewLineage {
        let entries = Entries::from([
            entry("t", columns, None),
            entry("v", "email note", Some(sql)),
        ]);
        trace_view(Dialect::Postgres, &entries, "v", 0)
    }

    #[test]
    fn a_column_is_suspected_when_it_gains_a_hidden_or_unknown_input() {
        let before = lineage("a b c", "SELECT a, b FROM t");
        let hidden = BTreeSet::from(["email".to_owned()]);
        for (columns, sql, expected) in [
            (
                "a b c d",
                "SELECT p.a, upper(p.b) FROM s.t p WHERE a <> ''",
                false,
            ),
            (
                "a b c",
                "WITH w AS (SELECT a AS b, b AS a FROM t) SELECT b, a FROM w",
                false,
            ),
            (
                "a b c",
                "SELECT a, b FROM (SELECT a AS b, b AS a FROM t) w",
                true,
            ),
            ("a b c", "SELECT a, b FROM t UNION SELECT a, a FROM t", true),
            ("a b c", "SELECT a, (SELECT max(u.a) FROM t u) FROM t", true),
            ("a b c", "SELECT a, to_jsonb(t.*) FROM t", true),
            ("a b c", "SELECT a, c FROM t", true),
            ("b a c", "SELECT a, b FROM t", true),
            ("a b c", "SELECT a, b FROM unknown_table", true),
        ] {
            let gained = before.gained(&lineage(columns, sql), "note", &hidden);
            assert_eq!(gained.contains("email"), expected, "{sql}");
        }
    }
}
