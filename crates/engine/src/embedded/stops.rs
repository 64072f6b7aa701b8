//! Notes, accepts and lists the stops of a table, whichever path has written it.

use futures::future::BoxFuture;
use tidegate_change::stop::{AcceptanceTerm, BatchOwner, StopRecord, StopRemedy, TableStop};
use tidegate_change::{AcceptedCauses, Code, Error, LastingWarnings, Result};
use tidegate_cluster::coordinator::{TableAcknowledgement, stop_record};
use tidegate_cluster::format::PROTOCOL;
use tidegate_cluster::metadata::PipelineRecord;
use tidegate_delta::TableSnapshot;

use super::TableEngine;

/// Reads the error that keeps the named pipeline from writing the table with this name and id, if there is one.
pub type StopReader =
    fn(pipeline: &str, record: &PipelineRecord, table: &str, id: &str) -> Result<Option<TableStop>>;

/// What a table itself knows to be wrong with it.
#[derive(Debug, Default)]
pub struct TableProblems {
    /// Its unacknowledged warnings.
    pub warnings: LastingWarnings,
    /// Its stops and their acceptances.
    pub stops: StopRecord,
    /// Why its Iceberg metadata or a catalog entry is not current, if that was checked.
    pub publication_error: Option<String>,
}

impl TableProblems {
    /// Those that a version stores.
    ///
    /// # Errors
    /// `CORRUPT`.
    pub fn of(snapshot: &TableSnapshot) -> Result<Self> {
        Ok(Self {
            warnings: snapshot.domain(LastingWarnings::DOMAIN)?,
            stops: stop_record(snapshot, PROTOCOL)?,
            publication_error: None,
        })
    }
}

/// The stops of one table.
#[derive(Clone, Copy, Debug)]
pub struct StopNotes<'a> {
    tables: &'a TableEngine,
    table: &'a str,
}

impl<'a> StopNotes<'a> {
    /// Those of the table with this name.
    #[must_use]
    pub fn new(tables: &'a TableEngine, table: &'a str) -> Self {
        Self { tables, table }
    }

    /// The causes that do not stop the next batch of an owner.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `CORRUPT`, or a storage error.
    pub async fn accepted_for(self, owner: &BatchOwner) -> Result<AcceptedCauses> {
        let snapshot = self.tables.cluster().snapshot(self.table).await?;
        let record = stop_record(&snapshot, self.tables.member().protocol())?;
        Ok(record.accepted_for(owner))
    }

    /// Notes the error of a batch with the table, if it is a stop that can be accepted.
    ///
    /// The batch's own error is the one to report, so a failure is only logged. The next attempt notes the stop again.
    pub async fn note(self, owner: &BatchOwner, error: &Error) {
        if !matches!(error.remedy(), Some(StopRemedy::Acknowledge { .. })) {
            return;
        }
        let notes = &self.tables.coordinator.notes;
        match notes.note_stop(self.table, owner, error).await {
            Ok(()) => self.tables.after_commit(self.table).await,
            // The batch would have created the table.
            Err(failure) if failure.code() == Code::TableNotFound => {}
            Err(error) => tracing::warn!(table = self.table, %error, "failed to record a stop"),
        }
    }

    /// Removes the warnings with one of the codes, or all if no code is given, and accepts the stops with those codes.
    ///
    /// # Errors
    /// As [`tidegate_cluster::coordinator::TableNotes::acknowledge`].
    pub fn acknowledge(
        self,
        codes: &'a [String],
        term: AcceptanceTerm,
    ) -> BoxFuture<'a, Result<TableAcknowledgement>> {
        Box::pin(async move {
            let notes = &self.tables.coordinator.notes;
            let done = notes.acknowledge(self.table, codes, term).await?;
            self.tables.after_commit(self.table).await;
            Ok(done)
        })
    }

    /// The errors that keep pipelines from writing the table, which has this id.
    ///
    /// # Errors
    /// `CORRUPT`.
    pub fn of_pipelines(self, id: &str) -> Result<Vec<TableStop>> {
        let Some(read) = self.tables.options.stop_reader else {
            return Ok(Vec::new());
        };
        let mut stops = Vec::new();
        for (pipeline, record) in &self.tables.member().state().pipelines {
            stops.extend(read(pipeline, record, self.table, id)?);
        }
        Ok(stops)
    }
}
