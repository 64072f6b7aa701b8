//! Batch marks and producers in the table's own log, so that it alone can rebuild the replicated state.
//!
//! Mark number `n` lies in domain `tidegate.batches.<n mod 16>`, which holds the newest 16 marks of its
//! residue: together always exactly the newest 256, of which a commit of one batch rewrites a sixteenth.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{Action, DomainMetadata};

use crate::metadata::limits::BATCH_MARKS_MAX;
use crate::metadata::{BatchMark, ProducerMark, TableState, remember};

/// Domains that the marks are spread over.
const DOMAINS: u64 = 16;
/// Prefix of these domains' names.
pub(super) const BATCHES_PREFIX: &str = "tidegate.batches.";
/// Domain of the sources with sequence numbers.
pub(super) const PRODUCERS_DOMAIN: &str = "tidegate.producers";

#[derive(Debug, Default, Serialize, Deserialize)]
struct BatchesDomain {
    marks: Vec<NumberedMark>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NumberedMark {
    n: u64,
    mark: BatchMark,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct ProducersDomain {
    producers: BTreeMap<String, ProducerMark>,
}

/// The actions that add marks to those of the table.
pub(super) fn mark_actions(table: &TableState, new: &[BatchMark]) -> Result<Vec<Action>> {
    let first = table.first_mark_number();
    let all: Vec<_> = (first..).zip(table.marks.iter().chain(new)).collect();
    let next = first + all.len() as u64;
    let keep_from = next.saturating_sub(BATCH_MARKS_MAX as u64);
    let touched: std::collections::BTreeSet<u64> =
        (table.batches_count..next).map(|n| n % DOMAINS).collect();
    touched
        .into_iter()
        .map(|domain| {
            let marks = all
                .iter()
                .filter(|(n, _)| n % DOMAINS == domain && *n >= keep_from)
                .map(|(n, mark)| NumberedMark {
                    n: *n,
                    mark: (*mark).clone(),
                })
                .collect();
            let domain = format!("{BATCHES_PREFIX}{domain}");
            DomainMetadata::of(domain, &BatchesDomain { marks }).map(Action::Domain)
        })
        .collect()
}

/// The action that stores the producers, where marks change them.
pub(super) fn producers_action(table: &TableState, new: &[BatchMark]) -> Result<Option<Action>> {
    if table.producers.is_empty() && new.iter().all(|mark| mark.sequence.is_none()) {
        return Ok(None);
    }
    let (mut marks, mut producers) = (table.marks.clone(), table.producers.clone());
    for mark in new {
        remember(&mut marks, &mut producers, mark.clone());
    }
    match producers == table.producers {
        true => Ok(None),
        false => store_producers(producers).map(Some),
    }
}

/// The action that replaces the stored producers.
pub(super) fn store_producers(producers: BTreeMap<String, ProducerMark>) -> Result<Action> {
    DomainMetadata::of(PRODUCERS_DOMAIN, &ProducersDomain { producers }).map(Action::Domain)
}

/// Number of batches, and the newest marks, oldest first, as the log has them.
pub(super) fn read_marks(snapshot: &TableSnapshot) -> Result<(u64, Vec<BatchMark>)> {
    let mut numbered = Vec::new();
    for domain in 0..DOMAINS {
        let stored: BatchesDomain = snapshot.domain(&format!("{BATCHES_PREFIX}{domain}"))?;
        numbered.extend(stored.marks);
    }
    numbered.sort_by_key(|numbered| numbered.n);
    let count = numbered.last().map_or(0, |newest| newest.n + 1);
    Ok((
        count,
        numbered.into_iter().map(|numbered| numbered.mark).collect(),
    ))
}

/// The producers, as the log has them.
pub(super) fn read_producers(snapshot: &TableSnapshot) -> Result<BTreeMap<String, ProducerMark>> {
    let stored: ProducersDomain = snapshot.domain(PRODUCERS_DOMAIN)?;
    Ok(stored.producers)
}

/// Moves the marks that a staged commit holds of itself to another version.
pub(super) fn move_marks(
    domain: &mut DomainMetadata,
    from: u64,
    to: u64,
    time_ms: i64,
) -> Result<()> {
    if !domain.domain.starts_with(BATCHES_PREFIX) {
        return Ok(());
    }
    let mut stored: BatchesDomain = domain.value()?;
    for numbered in stored
        .marks
        .iter_mut()
        .filter(|numbered| numbered.mark.version.0 == from)
    {
        numbered.mark.version.0 = to;
        numbered.mark.time_ms = time_ms;
    }
    *domain = DomainMetadata::of(&domain.domain, &stored)?;
    Ok(())
}
