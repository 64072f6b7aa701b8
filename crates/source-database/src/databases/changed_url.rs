//! Notices that a mirror's URL names another database than the one that it has read.
//!
//! Failovers and restores change the address too, so another address alone is never an error.

use std::time::Duration;

use tidegate_capture::{Address, Dialect};
use tidegate_change::{Error, Result, Warning, WarningCode};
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

/// If the URL of a mirror without a log has changed, warns and reads all rows again.
///
/// Nothing shows whether the other database has the same data, and polls from the first one's watermarks would skip rows.
pub(crate) async fn restart_polls(session: &mut Session, address: &Address) -> Result<()> {
    let Some(change) = describe(&session.checkpoint, address).await else {
        return Ok(());
    };
    let mut has_polled = false;
    for table in session.checkpoint.tables.values_mut() {
        has_polled |= table.database_mut().poll.take().is_some();
    }
    if !has_polled {
        return Ok(());
    }
    let message = format!(
        "{change}, whose rows replace those of all tables; if that is a mistake, correct the URL"
    );
    session
        .warn(
            None,
            Warning::new(WarningCode::SourceDatabaseChanged, message),
        )
        .await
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
    let recopy = format!("run `tidegate pipeline recopy {pipeline}`");
    match describe(checkpoint, address).await {
        Some(change) => error.context(change).with_hint(format!(
            "correct the URL; only if {address} is the new source, {recopy} to replace the rows of all tables with its rows"
        )),
        None => error.with_hint(format!("{recopy} to copy all tables again")),
    }
}
