//! Notices that a mirror's URL names another database than the one that it has read.
//!
//! Failovers and restores change the address too, so another address alone is never an error.

use std::time::Duration;

use tidegate_capture::{Address, Dialect};
use tidegate_change::{Code, Error, Result, StopRemedy};
use tidegate_engine::embedded::origin::{Relation, SourceOrigin};
use tidegate_engine::runtime::within;
use tidegate_postgres::{Connection, Slot};
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::session::Session;

use crate::progress::{HasDatabase, HasDatabaseTable};

/// A new copy can be requested while the database is down, so the lookup waits only briefly.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Records that the mirror reads this database.
pub(crate) fn remember(checkpoint: &mut Checkpoint, address: &Address) {
    checkpoint.database_mut().last_address = Some(address.to_string());
}

/// The address that the mirror last read, if it is not this one.
pub(crate) fn earlier_address(checkpoint: &Checkpoint, address: &Address) -> Option<String> {
    let current = address.to_string();
    checkpoint
        .database()
        .last_address
        .clone()
        .filter(|earlier| *earlier != current)
}

/// Names both databases, if they are known to differ.
pub(crate) async fn describe(checkpoint: &Checkpoint, address: &Address) -> Option<String> {
    let earlier =
        match earlier_address(checkpoint, address) {
            Some(earlier) => earlier,
            // The checkpoint may have no address yet, or the two databases may have swapped names.
            None => {
                let lookup = Box::pin(slot_database(
                    &checkpoint.database().postgres.log.slot,
                    address,
                ));
                within(LOOKUP_TIMEOUT, lookup).await?.unwrap_or_else(|error| {
                tracing::info!(%error, "failed to look up the database of a replication slot");
                None
            })?
            }
        };
    Some(format!(
        "the mirror last read database {earlier}, but its URL now names {address}"
    ))
}

/// Has a mirror without a log read all rows again, if its URL names a replica or a copy of the database that it has read.
/// Polls from the first one's watermarks could skip rows.
///
/// # Errors
/// `SOURCE_RESET` if the URL names an unrelated database, whose rows would replace those of all tables.
pub(crate) async fn restart_polls(
    session: &mut Session,
    address: &Address,
    origin: &SourceOrigin,
) -> Result<()> {
    let (checkpoint, pipeline) = (&session.checkpoint, session.spec.name());
    let relation = origin.relation(&checkpoint.origin);
    if relation == Some(Relation::Same) {
        return Ok(());
    }
    let Some(change) = describe(checkpoint, address).await else {
        return Ok(());
    };

    let has_polled = checkpoint
        .tables
        .values()
        .any(|table| table.database().poll.is_some());
    if has_polled && relation.is_none() && !checkpoint.origin.is_empty() {
        let error = Error::new(
            Code::SourceReset,
            format!("{change}, which is unrelated to it"),
        );
        return Err(with_url_hint(error, pipeline, address));
    }
    for table in session.checkpoint.tables.values_mut() {
        table.database_mut().poll = None;
    }
    Ok(())
}

fn recopy_all(pipeline: &str) -> StopRemedy {
    StopRemedy::Recopy {
        pipeline: pipeline.to_owned(),
        table: None,
        source: None,
    }
}

fn with_url_hint(error: Error, pipeline: &str, address: &Address) -> Error {
    let remedy = recopy_all(pipeline);
    let hint = format!(
        "correct the URL; only if {address} is the new source, run `{}` to replace the rows of all tables with its rows",
        remedy.command()
    );
    error.with_hint(hint).with_remedy(remedy)
}

async fn slot_database(slot: &Slot, address: &Address) -> Result<Option<String>> {
    if address.dialect != Dialect::Postgres || slot.name.is_empty() {
        return Ok(None);
    }
    let mut connection = Connection::open(address).await?;
    let database = slot.other_database(&mut connection).await;
    connection.close().await;
    database
}

/// Adds the remedy to the error of a log that does not continue where the mirror stopped.
pub(crate) async fn explain_gap(
    error: Error,
    pipeline: &str,
    checkpoint: &Checkpoint,
    address: &Address,
) -> Error {
    if let Some(change) = describe(checkpoint, address).await {
        return with_url_hint(error.context(change), pipeline, address);
    }
    let remedy = recopy_all(pipeline);
    let hint = format!(
        "run `{}` to copy all tables again, which removes the current rows that the source lacks",
        remedy.command()
    );
    error.with_hint(hint).with_remedy(remedy)
}
