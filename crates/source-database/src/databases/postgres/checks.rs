//! Selects the tables of a PostgreSQL mirror, and checks that they can be mirrored.

use std::collections::BTreeSet;

use tidegate_capture::{Address, Problem, source_name};
use tidegate_change::{Code, Error, Result};
use tidegate_postgres::{
    self as pg, Connection, Coverage, Descriptions, Preflight, Slot, Table, table_problems,
};
use tidegate_privacy::identity::follow_catalog;
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::source::Listing;
use tidegate_stream::spec::StreamSpec;

use super::notices::omission;
use crate::privacy::{self, describe_postgres};
use crate::progress::HasDatabase;
use crate::spec::DatabaseSettings;

/// The tables that the pipeline file selects, and the list of all.
async fn select(
    connection: &mut Connection,
    spec: &StreamSpec,
    slot: &Slot,
    known: &mut Descriptions,
) -> Result<(Vec<Table>, Listing)> {
    let mut oids = Vec::new();
    let mut listing = Listing::default();
    for (oid, name) in pg::list(connection).await? {
        oids.extend(spec.follows_log(&name).then_some(oid));
        listing.ids.insert(name.clone(), oid);
        listing.names.insert(name);
    }
    let mut tables = known.describe(connection, slot, &oids).await?;
    tables.sort_by_cached_key(|table| table.shape.source());
    // A pattern means the application's tables, or those that an administrator has published.
    let is_shared = slot.shared_publication().is_some();
    let is_foreign = |table: &mut Table| {
        let (source, is_published) = (table.shape.source(), table.is_published());
        (table.is_of_extension && (is_shared || !is_published) && !spec.names_table(&source))
            || (is_shared && table.is_logged() && !is_published && !spec.names_exactly(&source))
    };
    let foreign = Vec::from_iter(tables.extract_if(.., is_foreign));
    let unlogged = tables.iter().filter(|table| !table.is_logged());
    listing.omitted = foreign
        .iter()
        .chain(unlogged)
        .map(|table| (table.shape.source(), omission(table, spec)))
        .collect();
    Ok((tables, listing))
}

/// As [`select`], after publishing the partitions that have gained a replica identity.
pub(super) async fn select_published(
    connection: &mut Connection,
    spec: &StreamSpec,
    slot: &Slot,
    known: &mut Descriptions,
) -> Result<(Vec<Table>, Listing)> {
    let (tables, listing) = select(connection, spec, slot, known).await?;
    let mut has_published = false;
    for table in tables.iter().filter(|table| table.is_logged()) {
        for sql in slot.partition_transactions(table) {
            match connection.query(&sql).await {
                Ok(_) => has_published = true,
                Err(error) if !connection.is_usable().await => return Err(error),
                // The table stays as it is described, and the next reading of the catalog retries.
                Err(error) => {
                    let table = table.shape.source();
                    tracing::warn!(table, %error, "failed to publish a partition; retrying");
                }
            }
        }
    }
    if has_published {
        return select(connection, spec, slot, known).await;
    }
    Ok((tables, listing))
}

/// The schemas that the pipeline file selects whole.
fn coverage(spec: &StreamSpec, tables: &[Table], listing: &Listing) -> Coverage {
    let left_out = listing.names.iter().filter(|name| !spec.follows_log(name));
    let partial = BTreeSet::from_iter(left_out.filter_map(|name| name.split_inclusive('.').next()));
    let mut schemas = BTreeSet::from_iter(tables.iter().map(|table| table.schema().to_owned()));
    schemas.retain(|schema| {
        // Only a pattern for all of a schema's tables matches a table that is named `*`.
        spec.follows_log(&source_name(schema, "*"))
            && !partial.contains(source_name(schema, "").as_str())
    });
    Coverage {
        schemas,
        has_all_tables: partial.is_empty(),
    }
}

/// Fails with every problem of the server and the tables. Gives a new slot its publication.
pub(super) async fn check(
    (address, connection): (&Address, &mut Connection),
    spec: &StreamSpec,
    slot: &mut Slot,
    is_new: bool,
) -> Result<(Preflight, Vec<Table>, Listing)> {
    let preflight = Preflight::read(connection).await?;
    if is_new {
        slot.choose_publication(connection, spec.publication())
            .await?;
    }
    let (tables, listing) = select(connection, spec, slot, &mut Descriptions::default()).await?;
    let mut problems = preflight.problems(is_new);
    // A mirror keeps its slot's name when it copies all tables again.
    let is_first_slot = slot.name.is_empty();
    if is_first_slot && !spec.allows_unlimited_wal() {
        problems.extend(preflight.wal_problem());
    }
    let logged = Vec::from_iter(tables.iter().filter(|table| table.is_logged()));
    match is_new {
        true => problems.extend(preflight.problems_of(
            slot,
            spec.publication(),
            &logged,
            &coverage(spec, &tables, &listing),
        )),
        false => problems.extend(logged.into_iter().flat_map(table_problems)),
    }
    if is_first_slot {
        problems.extend(preflight.standby_problem());
    }
    Problem::check(&problems)?;
    connection.check_replicates(address).await?;
    Ok((preflight, tables, listing))
}

/// Runs all checks. Returns the selected tables, and the list of all.
pub(crate) async fn survey(
    address: &Address,
    spec: &StreamSpec,
    checkpoint: &Checkpoint,
) -> Result<(Vec<Table>, Listing)> {
    let capture = &checkpoint.database().postgres;
    let (mut connection, mut slot) = (Connection::open(address).await?, capture.log.slot.clone());
    let checked = check(
        (address, &mut connection),
        spec,
        &mut slot,
        capture.position.is_none(),
    )
    .await;
    let database = privacy::postgres_database(&mut connection).await;
    connection.close().await;
    let (_, mut tables, mut listing) = checked?;
    let mut identities = checkpoint.database().identities(false).clone();
    let sighting = privacy::sighting(database?, &listing, tables.iter().map(describe_postgres));
    follow_catalog(&mut identities, &sighting, |source| {
        spec.exclusion(source).is_some()
    });
    let withheld = privacy::withhold(spec, checkpoint, &identities, &mut listing);
    tables.retain(|table| !withheld.contains(&table.shape.source()));
    tables.retain(Table::is_logged);
    for table in &mut tables {
        spec.choose_decimals(table);
    }
    Ok((tables, listing))
}

/// Checks that a slot that exists can still be read, with the publication that the pipeline file names.
pub(super) async fn check_again(
    connection: &mut Connection,
    spec: &StreamSpec,
    slot: &Slot,
) -> Result<Preflight> {
    if let Some(name) = spec
        .publication()
        .filter(|name| slot.shared_publication() != Some(name))
    {
        let message = format!("the mirror began with another publication than {name}");
        return Err(Error::new(Code::SourceReset, message));
    }
    let preflight = Preflight::read(connection).await?;
    Problem::check(&preflight.problems(false))?;
    Ok(preflight)
}
