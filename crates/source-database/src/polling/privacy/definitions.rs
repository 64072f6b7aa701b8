//! Reads the definitions of polled views, and of the views and tables below them.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::{Dialect, source_name};
use tidegate_change::{Code, Error, Result};
use tidegate_mysql as mysql;
use tidegate_privacy::identity::{CatalogEntry, Entries, SourceColumn, TableId, ViewLineage};

use crate::privacy::trace_view;
use crate::rows::{Reader, Relation};

/// The relations that the views `{oids}` read at any depth, once for each view that reads them. It takes no locks.
const POSTGRES_ENTRIES: &str = "WITH RECURSIVE reads(reader, oid) AS (\
    SELECT 0::oid, oid FROM pg_class WHERE oid IN ({oids}) AND relkind IN ('v', 'm') \
    UNION SELECT reads.oid, refobjid FROM reads JOIN pg_rewrite r ON ev_class = reads.oid AND ev_type = '1' \
    JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = r.oid AND refclassid = 'pg_class'::regclass \
    AND refobjid <> reads.oid) \
    SELECT nspname, relname, c.oid, reader, (SELECT xmin FROM pg_rewrite WHERE ev_class = c.oid AND ev_type = '1'), \
    (SELECT coalesce(json_agg(json_build_array(attname, attnum) ORDER BY attnum), '[]') FROM pg_attribute \
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped), \
    (SELECT coalesce(json_agg(json_build_array(coalesce(proname, ''), refclassid::int8, refobjid::int8) ORDER BY refobjid), '[]') \
    FROM pg_rewrite r JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = r.oid \
    AND refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) \
    LEFT JOIN pg_proc p ON p.tableoid = refclassid AND p.oid = refobjid WHERE ev_class = c.oid) \
    FROM reads JOIN pg_class c ON c.oid = reads.oid JOIN pg_namespace n ON n.oid = relnamespace";

/// MySQL rarely shows a body to a reader, so the digest of each function covers all routines that the account can see.
const MYSQL_FUNCTIONS: &str = "SELECT routine_name, (SELECT bit_xor(crc32(concat_ws(' ', crc32(routine_name), \
    unix_timestamp(created), crc32(routine_definition)))) >> 1 FROM information_schema.routines WHERE routine_schema <> 'sys'), \
    if(routine_schema = 'sys', NULL, routine_definition) FROM information_schema.routines WHERE routine_type = 'FUNCTION' ORDER BY 1";

/// Returns a row if the account sees the routines of every database.
const MYSQL_SEES_ROUTINES: &str = "SELECT 1 FROM information_schema.user_privileges \
    WHERE privilege_type IN ('SHOW_ROUTINE', 'EXECUTE') AND hex(replace(grantee, '''', '')) = hex(current_user())";

const FUNCTION_DIGEST: &str = include_str!("function_digest.sql");

/// A cell of a catalog query; empty for NULL.
fn text(row: &[Option<String>], position: usize) -> &str {
    row.get(position)
        .and_then(Option::as_deref)
        .unwrap_or_default()
}

fn parsed<T: serde::de::DeserializeOwned>(row: &[Option<String>], position: usize) -> Result<T> {
    serde_json::from_str(text(row, position))
        .map_err(|error| Error::internal("invalid description of a view").with_source(error))
}

/// The views among some sources, and what they read. In PostgreSQL, only [`trace`] reads their definitions.
pub(super) async fn read_entries(
    reader: &mut Reader,
    database: u32,
    sources: &[&Relation],
) -> Result<Entries> {
    let descriptions = Vec::from_iter(sources.iter().map(|source| source.description()));
    if let Reader::Mysql(connection) = reader {
        let views = descriptions
            .into_iter()
            .filter(|source| source.created.is_none());
        let views = BTreeSet::from_iter(views.map(|view| view.source));
        return mysql_entries(connection, views).await;
    }
    let oids = Vec::from_iter(
        descriptions
            .iter()
            .filter_map(|source| Some(source.oid?.to_string())),
    );
    let mut entries = Entries::new();
    if oids.is_empty() {
        return Ok(entries);
    }
    let rows = reader
        .query(&POSTGRES_ENTRIES.replace("{oids}", &oids.join(", ")))
        .await?;
    let names = BTreeMap::from_iter(
        rows.iter()
            .map(|row| (text(row, 2), source_name(text(row, 0), text(row, 1)))),
    );
    for row in &rows {
        let name = source_name(text(row, 0), text(row, 1));
        if let Some(view) = names.get(text(row, 3)) {
            entries
                .entry(view.clone())
                .or_default()
                .reads
                .insert(name.clone());
        }
        let entry = entries.entry(name).or_default();
        text(row, 0).clone_into(&mut entry.schema);
        text(row, 1).clone_into(&mut entry.name);
        entry.table.id = Some(TableId(database, parsed(row, 2)?));
        entry.table.columns = parsed(row, 5)?;
        read_functions(reader, entry, parsed(row, 6)?).await?;
        if !text(row, 4).is_empty() {
            entry.created = parsed(row, 4)?;
            entry.definition = Some(String::new());
        }
    }
    Ok(entries)
}

/// Each call has a name, which is empty for an operator, the OID of its catalog, and its own OID.
async fn read_functions(
    reader: &mut Reader,
    entry: &mut CatalogEntry,
    calls: Vec<(String, u32, u32)>,
) -> Result<()> {
    // An entry is listed once for each view that reads it.
    if !entry.functions.is_empty() {
        return Ok(());
    }
    for (name, class, oid) in calls {
        let sql = FUNCTION_DIGEST
            .replace("{class}", &class.to_string())
            .replace("{oid}", &oid.to_string());
        let row = reader.last_row(&sql).await?;
        if !text(&row, 0).is_empty() {
            entry.functions.push((name, parsed(&row, 0)?));
            entry.called_code.extend([text(&row, 1), " "]);
        }
    }
    Ok(())
}

/// The creation times of the MySQL tables among some entries.
pub(super) fn creation_times(entries: &Entries) -> Vec<i64> {
    entries
        .values()
        .map(|entry| entry.created)
        .filter(|time| *time > 0)
        .collect()
}

pub(super) async fn mysql_entries(
    connection: &mut mysql::Connection,
    mut pending: BTreeSet<String>,
) -> Result<Entries> {
    let mut entries = Entries::new();
    if pending.is_empty() {
        return Ok(entries);
    }
    let listed = mysql::list(connection).await?;
    let quoted = |name: &mysql::Name| {
        format!(
            "{}.{}",
            mysql::identifier(&name.database),
            mysql::identifier(&name.table)
        )
    };
    let names = BTreeMap::from_iter(
        listed
            .iter()
            .map(|name| (name.source(), (name, quoted(name)))),
    );
    while let Some(source) = pending.pop_first() {
        let Some((name, _)) = names
            .get(&source)
            .filter(|_| !entries.contains_key(&source))
        else {
            continue;
        };
        let mut entry = mysql_entry(connection, name).await?;
        if let Some(sql) = &entry.definition {
            let mentioned = names
                .iter()
                .filter(|(_, (_, quoted))| sql.contains(quoted.as_str()));
            entry.reads = mentioned.map(|(source, _)| source.clone()).collect();
            // MySQL quotes only the names of stored functions.
            if sql.contains("`(") {
                entry.has_unseen_calls = connection.query(MYSQL_SEES_ROUTINES).await?.is_empty();
                for row in connection.query(MYSQL_FUNCTIONS).await? {
                    let function = text(&row, 0);
                    entry.called_code.extend([text(&row, 2), " "]);
                    if sql.contains(&format!("{}(", mysql::identifier(function))) {
                        entry
                            .functions
                            .push((function.to_owned(), parsed(&row, 1)?));
                    }
                }
            }
        }
        pending.extend(entry.reads.iter().cloned());
        entries.insert(source, entry);
    }
    Ok(entries)
}

async fn mysql_entry(
    connection: &mut mysql::Connection,
    name: &mysql::Name,
) -> Result<CatalogEntry> {
    let select = |value: &str, view: &str| {
        format!(
            "SELECT {value} FROM information_schema.{view} WHERE table_schema = {} AND table_name = {}",
            mysql::literal(&name.database),
            mysql::literal(&name.table)
        )
    };
    let mut entry = CatalogEntry {
        schema: name.database.clone(),
        name: name.table.clone(),
        ..CatalogEntry::default()
    };
    let columns = connection
        .query(&(select("column_name", "columns") + " ORDER BY ordinal_position"))
        .await?;
    entry.table.columns = columns
        .iter()
        .map(|row| SourceColumn(text(row, 0).to_owned(), 0))
        .collect();
    if name.is_view {
        // It is empty without the privilege `SHOW VIEW`.
        let rows = connection
            .query(&select("view_definition", "views"))
            .await?;
        entry.definition = Some(text(&rows.concat(), 0).to_owned());
    } else {
        let rows = connection
            .query(&select(
                "coalesce(floor(unix_timestamp(create_time)), 0)",
                "tables",
            ))
            .await?;
        entry.created = rows.first().map_or(Ok(0), |row| parsed(row, 0))?;
    }
    Ok(entry)
}

/// Changes with the definition of a view or of any of its dependencies.
pub(super) fn signature(dependencies: &Entries) -> u64 {
    xxhash_rust::xxh3::xxh3_64(serde_json::json!(dependencies).to_string().as_bytes())
}

pub(super) async fn trace(
    reader: &mut Reader,
    view: &str,
    mut dependencies: Entries,
) -> Result<ViewLineage> {
    let signature = signature(&dependencies);
    let mut dialect = Dialect::Mysql;
    for entry in dependencies.values_mut() {
        if let Some((TableId(_, oid), definition)) = entry.table.id.zip(entry.definition.as_mut()) {
            dialect = Dialect::Postgres;
            let mut row = reader
                .last_row(&format!("SELECT pg_get_viewdef({oid}::oid)"))
                .await?;
            *definition = row.pop().flatten().ok_or_else(|| {
                Error::new(
                    Code::Unavailable,
                    format!("{view} changed while its definition was read"),
                )
            })?;
        }
    }
    Ok(trace_view(dialect, &dependencies, view, signature))
}
