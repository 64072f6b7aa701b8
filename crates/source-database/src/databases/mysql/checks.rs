//! Selects the tables of a MySQL mirror, and checks that they can be mirrored.

use std::collections::BTreeSet;

use tidegate_capture::{Address, Lsn, Problem};
use tidegate_change::Result;
use tidegate_mysql::{
    self as my, Connection, Name, Preflight, Table, log_problems, table_problems,
};
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::source::{Listing, Omission};
use tidegate_stream::spec::StreamSpec;
use tidegate_stream::spec::match_line;

use crate::privacy::withhold;
use crate::progress::HasDatabase;
use crate::spec::DatabaseSettings;

/// The table that gh-ost or pt-online-schema-change would be altering with one of this name.
fn shadowed(name: &str) -> Option<&str> {
    let (table, suffix) = name
        .strip_prefix('_')?
        .trim_start_matches('_')
        .rsplit_once('_')?;
    // gh-ost can add a timestamp to the name of the old table.
    let stamped = table
        .rsplit_once('_')
        .filter(|(_, time)| time.len() == 14 && time.bytes().all(|byte| byte.is_ascii_digit()));
    matches!(suffix, "gho" | "ghc" | "del" | "new" | "old")
        .then(|| stamped.map_or(table, |(table, _)| table))
}

/// The tables that the pipeline file selects, and the list of all. `known` are looked up by name if the server's list
/// omits them, as it may while they are altered.
pub(super) async fn select(
    connection: &mut Connection,
    preflight: &Preflight,
    spec: &StreamSpec,
    known: &[Name],
) -> Result<(Vec<Table>, Listing)> {
    let mut names = my::list(connection).await?;
    let listed = BTreeSet::from_iter(names.iter().map(Name::source));
    let mut omitted = BTreeSet::from_iter(known.iter().cloned());
    omitted.retain(|name| !listed.contains(&name.source()));
    let found = my::describe(connection, &Vec::from_iter(omitted)).await?;
    names.extend(found.iter().map(|table| table.shape.name()));
    names.retain(|name| !name.is_view);
    let all: BTreeSet<_> = names
        .iter()
        .map(|name| (name.database.clone(), name.table.clone()))
        .collect();
    let is_selected = |name: &Name| {
        let is_shadow = shadowed(&name.table)
            .is_some_and(|table| all.contains(&(name.database.clone(), table.to_owned())));
        let source = name.source();
        spec.follows_log(&source)
            && (!is_shadow || spec.names_table(&source) || spec.has_table_for(&source))
    };
    let (selected, others): (Vec<_>, Vec<_>) = names.into_iter().partition(is_selected);
    let mut tables = my::describe(connection, &selected).await?;
    for table in &mut tables {
        spec.choose_mysql_decimals(table);
    }
    my::add_watches(connection, &mut tables).await?;
    if preflight.filter_warning().is_some() {
        my::add_storage_ids(connection, &mut tables).await?;
        for table in &mut tables {
            table.is_excluded = preflight.excludes(table);
        }
    }
    let shadows = others
        .iter()
        .map(Name::source)
        .filter(|source| spec.follows_log(source));
    let omission = |source: String| {
        let reason = "it is named like the temporary table of an online schema change".to_owned();
        let remedy = format!("add an entry with `{}`", match_line(&source));
        (source, Omission { reason, remedy })
    };
    let listing = Listing {
        names: selected.iter().chain(&others).map(Name::source).collect(),
        omitted: shadows.map(omission).collect(),
        ..Listing::default()
    };
    Ok((tables, listing))
}

/// Fails with every problem of the server and the grants, or if the binlog can follow none of the tables.
pub(super) fn check(preflight: &Preflight, reached: Option<Lsn>, tables: &[Table]) -> Result<()> {
    let mut problems = preflight.problems(reached.is_some_and(|own| !my::is_in_file(own)));
    for table in tables {
        problems.extend(
            table_problems(table)
                .into_iter()
                .chain(preflight.problems_of(table)),
        );
    }
    if tables.iter().all(|table| !log_problems(table).is_empty()) {
        problems.extend(tables.iter().flat_map(log_problems));
    }
    Problem::check(&problems)
}

/// Checks that the binlog can keep one table current.
pub(super) fn check_table(table: &Table) -> Result<()> {
    Problem::check(&log_problems(table))
}

/// Runs all checks. Returns the selected tables, and the list of all.
pub(crate) async fn survey(
    address: &Address,
    spec: &StreamSpec,
    checkpoint: &Checkpoint,
) -> Result<(Vec<Table>, Listing)> {
    let mut connection = Connection::open(address).await?;
    let preflight = Preflight::read(&mut connection, address, address.database()).await?;
    let (mut tables, mut listing) = select(&mut connection, &preflight, spec, &[]).await?;
    let withheld = withhold(
        spec,
        checkpoint,
        checkpoint.database().identities(false),
        &mut listing,
    );
    tables.retain(|table| !withheld.contains(&table.shape.source()));
    super::add_revoked_tables(&mut connection, checkpoint, &mut listing).await?;
    connection.close().await;
    check(&preflight, None, &tables).map(|()| (tables, listing))
}
