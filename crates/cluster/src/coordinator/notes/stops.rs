//! A table's stops and acceptances. They are stored in its log, so an acceptance ends with the commit that uses it.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use tidegate_change::stop::{AcceptanceTerm, BatchOwner, StopRecord};
use tidegate_change::{Error, LastingWarning, LastingWarnings, Result, WarningCode};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};

use super::TableNotes;
use crate::coordinator::BatchRequest;
use crate::format::Feature;
use crate::metadata::PIPELINE_PREFIX;

/// What an acknowledgement has done.
#[derive(Clone, Debug, Default)]
pub struct TableAcknowledgement {
    /// The warnings that it removed.
    pub warnings: Vec<LastingWarning>,
    /// Those of its codes that no longer stop a batch.
    pub accepted_codes: Vec<String>,
}

/// The stops and acceptances of a version, in a cluster with this active protocol.
///
/// # Errors
/// `CORRUPT`.
pub fn stop_record(snapshot: &TableSnapshot, protocol: u32) -> Result<StopRecord> {
    let record: StopRecord = snapshot.domain(Domain::Stops)?;
    let earlier = snapshot.domain(Domain::AcceptedCauses)?;
    Ok(record.with_earlier(earlier, !Feature::STOP_RECORDS.is_in(protocol)))
}

impl BatchRequest {
    /// Who submits this batch again if it stops its table.
    #[must_use]
    pub fn owner(&self) -> BatchOwner {
        let Some(sequence) = &self.key.sequence else {
            return BatchOwner::of_content(self.key.input_digest);
        };
        match sequence.source.strip_prefix(PIPELINE_PREFIX) {
            Some(pipeline) => BatchOwner::Pipeline(pipeline.to_owned()),
            None => BatchOwner::Source(sequence.source.clone()),
        }
    }
}

/// The action that stores an edit of a record, unless it changes nothing.
fn edited(mut record: StopRecord, edit: impl FnOnce(&mut StopRecord)) -> Result<Option<Action>> {
    let before = record.clone();
    edit(&mut record);
    if record == before {
        return Ok(None);
    }
    DomainMetadata::of(Domain::Stops, &record).map(|domain| Some(Action::Domain(domain)))
}

/// The action with which a batch ends its own stops, and uses up their acceptances.
pub(crate) fn of_batch(snapshot: &TableSnapshot, request: &BatchRequest) -> Result<Option<Action>> {
    let is_resync = request
        .snapshot
        .as_ref()
        .is_some_and(|own| own.scope.is_none());
    edited(snapshot.domain(Domain::Stops)?, |record| {
        record.follow_commit(&request.owner(), is_resync);
    })
}

/// Accepts codes as the nodes before protocol 13 do: for the whole table, and for every occurrence.
fn accept_as_earlier(snapshot: &TableSnapshot, codes: &[String]) -> Result<Option<Action>> {
    let mut accepted: BTreeSet<String> = snapshot.domain(Domain::AcceptedCauses)?;
    if codes.iter().all(|code| accepted.contains(code)) {
        return Ok(None);
    }
    accepted.extend(codes.iter().cloned());
    DomainMetadata::of(Domain::AcceptedCauses, &accepted).map(|domain| Some(Action::Domain(domain)))
}

impl TableNotes {
    /// Notes that an error has stopped a batch, as a new version, unless the table already has that stop.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or a storage error.
    pub fn note_stop<'a>(
        &'a self,
        name: &'a str,
        owner: &'a BatchOwner,
        error: &'a Error,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if !Feature::STOP_RECORDS.is_in(self.cluster.known_state().protocol) {
                return Ok(());
            }
            let note = |snapshot: &TableSnapshot, _: &mut LastingWarnings| {
                let record = snapshot.domain(Domain::Stops)?;
                Ok((edited(record, |record| record.note(owner, error))?, ()))
            };
            self.edit_notes(name, "STOP", note).await.map(drop)
        })
    }

    /// Removes the warnings with one of the codes, or all if no code is given, and accepts the stops with those codes.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, a storage error, or `UNSUPPORTED` for `Always` before protocol 13.
    pub fn acknowledge<'a>(
        &'a self,
        name: &'a str,
        codes: &'a [String],
        term: AcceptanceTerm,
    ) -> BoxFuture<'a, Result<TableAcknowledgement>> {
        Box::pin(async move {
            let protocol = self.cluster.state().await?.protocol;
            if term == AcceptanceTerm::Always {
                Feature::STOP_RECORDS.require(protocol)?;
            }
            let mut causes = Vec::from_iter(codes.iter().map(|code| code.to_ascii_uppercase()));
            causes
                .retain(|code| WarningCode::from_name(code).is_some_and(WarningCode::stops_table));

            let edit = |snapshot: &TableSnapshot, stored: &mut LastingWarnings| {
                let warnings = stored.acknowledge(codes);
                let mut accepted_codes = causes.clone();
                let action = if Feature::STOP_RECORDS.is_in(protocol) {
                    let has_warned =
                        |code: &str| warnings.iter().any(|own| own.warning.code == code);
                    edited(stop_record(snapshot, protocol)?, |record| {
                        accepted_codes.retain(|code| record.accept(code, term, has_warned(code)));
                    })?
                } else {
                    accept_as_earlier(snapshot, &causes)?
                };
                let done = TableAcknowledgement {
                    warnings,
                    accepted_codes,
                };
                Ok((action, done))
            };
            Ok(self.edit_notes(name, "ACKNOWLEDGE WARNINGS", edit).await?.1)
        })
    }
}
