//! Keeps the changes of a stopped table that no copy can rebuild, such as one with history.
//!
//! Such a table must neither lose its changes nor make the database retain them forever. So at the limit for failing
//! tables, it *parks* them: it follows the log again, but each event becomes a reject with the reason `PARKED`. Masks
//! and erasures reach rejects already. When the table continues, its rejects are replayed before its next batch.

use std::collections::BTreeMap;

use tidegate_capture::mirror::{Checkpoint, Delivery, MirrorName, News, Status};
use tidegate_change::pipeline::HaltCause;
use tidegate_change::{Kind, Result};
use tidegate_query::replayable;
use tidegate_stream::session;
use tidegate_stream::spec::{Target, is_plain};

use super::MirrorSession;
use crate::progress::HasDatabaseTable;
use crate::rows::events;

/// Whether a table may have rows that its source no longer has.
fn is_irreplaceable(target: &Target) -> bool {
    target.appends() || target.settings().is_ok_and(|spec| !is_plain(&spec))
}

/// Turns the events of a delivery into those that the table parks.
pub(super) fn park_events(delivery: &mut Delivery) -> Result<()> {
    for (name, file) in std::mem::take(&mut delivery.files) {
        delivery
            .files
            .extend(events::parked(&file)?.map(|file| (name, file)));
    }
    Ok(())
}

impl MirrorSession {
    /// Finds the tables that have parked changes in earlier runs.
    pub(crate) fn recall_parked(&mut self) {
        let tables = self.session.checkpoint.tables.iter();
        let parked = tables.filter(|(_, progress)| progress.has_parked);
        self.parked = parked.map(|(table, _)| table.clone()).collect();
    }

    /// See [`Status::park`].
    pub(super) fn try_parking(&mut self, name: &str) -> bool {
        if self.stops().is_parking(name) {
            return self.stops().retried_error(name).is_none();
        }
        let table = MirrorName::parse(name).table;
        if self.stored(table).is_none() || !self.target(table).is_some_and(is_irreplaceable) {
            return false;
        }

        // Only an invalid change waits for the user. Any other cause, such as an unreachable lake, would fail to park too.
        let error = self
            .stops()
            .retried_error(name)
            .filter(|error| error.kind() == Kind::Invalid);
        if let Some(error) = error {
            self.session
                .stops_mut()
                .halt(name, HaltCause::LastingFailure, &error);
        }
        self.stops_mut().begin_parking(name);
        let is_parking = self.stops().is_parking(name);
        if is_parking {
            self.parked.insert(table.to_owned());
            let message =
                "parking its changes among its rejects, so that the database need not retain them";
            self.report(News::Event(name, message));
        }
        is_parking
    }

    /// Applies the parked changes of the tables that have continued.
    ///
    /// # Errors
    /// Those that end the run. The failure of one table is recorded, and its replay is retried.
    pub(super) async fn replay_parked(&mut self) -> Result<()> {
        self.parked.retain(|table| {
            let progress = self.session.checkpoint.tables.get(table);
            progress.is_some_and(|progress| progress.has_parked)
        });
        for table in self.parked.clone() {
            let progress = self.checkpoint.tables.get(&table);
            let has_continued = progress.is_some_and(|progress| progress.halts.is_empty());
            if !has_continued
                || self.target(&table).is_none()
                || !self.session.stops().is_due(&table)
            {
                continue;
            }
            match Box::pin(self.replay(&table)).await {
                Ok(()) => {
                    let progress = self.progress(&table);
                    progress.has_parked = false;
                    let message = if std::mem::take(&mut progress.database_mut().discards_parked) {
                        "discarded its parked changes, because it is copied again"
                    } else {
                        "applied its parked changes"
                    };
                    self.session.stops_mut().succeed(&table);
                    self.report(News::Event(&table, message));
                }
                Err(error) if error.code().is_interruption() => return Err(error),
                Err(error) => self
                    .session
                    .stops_mut()
                    .fail(&table, &error.context("its parked changes")),
            }
        }
        Ok(())
    }

    async fn replay(&mut self, table: &str) -> Result<()> {
        if self.progress(table).database().discards_parked {
            return self.discard_parked(table).await;
        }
        // The edit that has ended the halt may be what lets the changes apply.
        self.ensure_table(table, &[]).await?;
        self.host.sink.tables().replay_rejects(table, false).await?;
        self.reread(table).await
    }

    /// Marks the rejects so far as replayed.
    async fn discard_parked(&mut self, table: &str) -> Result<()> {
        let version = self.next_version(table);
        let delivery = session::Delivery {
            offsets: BTreeMap::from([(replayable::OFFSET.to_owned(), version)]),
            ..session::Delivery::default()
        };
        let mut errors = self
            .try_commit(BTreeMap::from([(table.to_owned(), delivery)]))
            .await?;
        errors.remove(table).map_or(Ok(()), Err)?;
        self.continue_after_commit(table).await
    }
}
