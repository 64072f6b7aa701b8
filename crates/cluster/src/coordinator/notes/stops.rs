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
    /// Those of them that never stop the table again.
    pub always_codes: Vec<String>,
}

/// The stops and acceptances of a version, in a cluster with this active protocol.
///
/// # Errors
/// `CORRUPT`.
pub fn stop_record(snapshot: &TableSnapshot, protocol: u32) -> Result<StopRecord> {
    let record = stored_record(snapshot)?;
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

fn stored_record(snapshot: &TableSnapshot) -> Result<StopRecord> {
    Ok(StopRecord {
        standing: snapshot.domain(Domain::StandingCauses)?,
        pending: snapshot.domain(Domain::Stops)?,
    })
}

/// The actions that store what an edit changes in a record.
fn edited(before: &StopRecord, edit: impl FnOnce(&mut StopRecord)) -> Result<Vec<Action>> {
    let mut after = before.clone();
    edit(&mut after);
    let mut domains = Vec::new();
    if after.standing != before.standing {
        domains.push(DomainMetadata::of(Domain::StandingCauses, &after.standing)?);
    }
    if after.pending != before.pending {
        domains.push(DomainMetadata::of(Domain::Stops, &after.pending)?);
    }
    Ok(domains.into_iter().map(Action::Domain).collect())
}

/// The actions with which a batch ends its own stops, and uses up their acceptances. A statement's edit has no stops.
pub(crate) fn of_batch(snapshot: &TableSnapshot, request: &BatchRequest) -> Result<Vec<Action>> {
    if request.editor.is_some() {
        return Ok(Vec::new());
    }
    let is_resync = request
        .snapshot
        .as_ref()
        .is_some_and(|dump| dump.scope.is_none());
    edited(&stored_record(snapshot)?, |record| {
        record.follow_commit(&request.owner(), is_resync);
    })
}

/// Accepts codes for the whole table and for every occurrence, which is the rule before protocol 13.
fn accept_as_earlier(snapshot: &TableSnapshot, codes: &[String]) -> Result<Vec<Action>> {
    let mut accepted: BTreeSet<String> = snapshot.domain(Domain::AcceptedCauses)?;
    if codes.iter().all(|code| accepted.contains(code)) {
        return Ok(Vec::new());
    }
    accepted.extend(codes.iter().cloned());
    DomainMetadata::of(Domain::AcceptedCauses, &accepted).map(|domain| vec![Action::Domain(domain)])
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
                let record = stored_record(snapshot)?;
                Ok((edited(&record, |record| record.note(owner, error))?, ()))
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
            causes.retain(|_| term != AcceptanceTerm::Nothing);

            let edit = |snapshot: &TableSnapshot, stored: &mut LastingWarnings| {
                let mut done = TableAcknowledgement {
                    warnings: stored.acknowledge(codes),
                    accepted_codes: causes.clone(),
                    always_codes: causes.clone(),
                };
                if !Feature::STOP_RECORDS.is_in(protocol) {
                    return Ok((accept_as_earlier(snapshot, &causes)?, done));
                }
                let has_warned = |code: &str| {
                    done.warnings
                        .iter()
                        .any(|lasting| lasting.warning.code == code)
                };
                let actions = edited(&stop_record(snapshot, protocol)?, |record| {
                    done.accepted_codes
                        .retain(|code| record.accept(code, term, has_warned(code)));
                    done.always_codes
                        .retain(|code| record.is_always_accepted(code));
                })?;
                Ok((actions, done))
            };
            Ok(self.edit_notes(name, "ACKNOWLEDGE WARNINGS", edit).await?.1)
        })
    }
}
