//! Finds the views and streams that a change of a table's columns can reach.
//!
//! A logical view is never refreshed, so it has no lineage, and no view stores the columns that it reads. Both are therefore
//! taken from the text of its query, which can name too many readers, but not too few.

use tidegate_engine::lineage::{VIEW_DEFINITION, VIEW_PREFIX};
use tidegate_server::TableDescription;

/// The direct and indirect readers of one of a table's columns; of any, if none is given.
pub(super) fn of_columns(
    tables: &[TableDescription],
    table: &str,
    columns: &[&str],
) -> Vec<String> {
    let mut found: Vec<&str> = Vec::new();
    let mut open = vec![(table, columns)];
    while let Some((input, columns)) = open.pop() {
        for reader in tables.iter().filter(|reader| reads(reader, input, columns)) {
            let name = reader.name.trim_start_matches(VIEW_PREFIX);
            if !found.contains(&name) {
                found.push(name);
                open.push((name, &[]));
            }
        }
    }
    found.into_iter().map(str::to_owned).collect()
}

fn reads(reader: &TableDescription, input: &str, columns: &[&str]) -> bool {
    let mut edges = reader.lineage.iter();
    let is_input = edges.any(|edge| edge.table == reader.name && edge.input == input);
    let Some(query) = reader.spec.spec.properties.get(VIEW_DEFINITION) else {
        return is_input;
    };

    let query = query.to_lowercase().replace("(*)", "");
    let mentions = |word: &str| query.contains(&word.to_lowercase());
    let has_column = columns.is_empty() || mentions("*") || columns.iter().copied().any(mentions);
    // A query can name a table without its schema.
    let last_name = input.rsplit('.').next().unwrap_or(input);
    has_column && (is_input || (reader.name.starts_with(VIEW_PREFIX) && mentions(last_name)))
}
