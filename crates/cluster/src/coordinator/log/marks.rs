//! Batch marks in the table's own log, so that it alone can rebuild the replicated state.
//!
//! Mark number `n` lies in domain `tidegate.batches.<n mod 16>`, which holds the newest 16 marks of its
//! residue: together always exactly the newest 256, of which a commit of one batch rewrites a sixteenth.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};

use crate::metadata::limits::BATCH_MARKS_MAX;
use crate::metadata::{BatchMark, TableState};

/// Domains that the marks are spread over.
const DOMAINS: u64 = 16;

#[derive(Debug, Default, Serialize, Deserialize)]
struct BatchesDomain {
    marks: Vec<NumberedMark>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NumberedMark {
    n: u64,
    mark: BatchMark,
}

/// The actions that add marks to those of the table.
pub(crate) fn mark_actions(table: &TableState, new: &[BatchMark]) -> Result<Vec<Action>> {
    let first = table.first_mark_number();
    let all: Vec<_> = (first..).zip(table.marks.iter().chain(new)).collect();
    store(&all, table.batches_count..first + all.len() as u64)
}

/// The actions that replace the table's marks by edited copies.
pub(crate) fn edit_actions(table: &TableState, edited: &[BatchMark]) -> Result<Vec<Action>> {
    let all: Vec<_> = (table.first_mark_number()..).zip(edited).collect();
    let pairs = all.iter().zip(&table.marks);
    let changed = pairs.filter(|((_, after), before)| after != before);
    store(&all, changed.map(|((n, _), _)| *n))
}

/// Returns the actions that store the table's marks after some were removed, which renumbers the others. They omit the
/// domain of the next mark, because [`mark_actions`] rewrites it in the same commit.
pub(crate) fn renumber_actions(table: &TableState) -> Result<Vec<Action>> {
    let all: Vec<_> = (table.first_mark_number()..).zip(&table.marks).collect();
    store(&all, table.batches_count + 1..table.batches_count + DOMAINS)
}

/// The actions that rewrite the domains of the marks with the `changed` numbers.
fn store(all: &[(u64, &BatchMark)], changed: impl Iterator<Item = u64>) -> Result<Vec<Action>> {
    let next = all.last().map_or(0, |(n, _)| n + 1);
    let keep_from = next.saturating_sub(BATCH_MARKS_MAX as u64);
    let touched: BTreeSet<u64> = changed.map(|n| n % DOMAINS).collect();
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
            let domain = Domain::Batches.shard(domain);
            DomainMetadata::of(domain, &BatchesDomain { marks }).map(Action::Domain)
        })
        .collect()
}

/// Number of batches, and the newest marks, oldest first, as the log has them.
pub(crate) fn read_marks(snapshot: &TableSnapshot) -> Result<(u64, Vec<BatchMark>)> {
    let mut numbered = Vec::new();
    for domain in 0..DOMAINS {
        let stored: BatchesDomain = snapshot.domain(Domain::Batches.shard(domain))?;
        numbered.extend(stored.marks);
    }
    numbered.sort_by_key(|numbered| numbered.n);
    let count = numbered.last().map_or(0, |newest| newest.n + 1);
    Ok((
        count,
        numbered.into_iter().map(|numbered| numbered.mark).collect(),
    ))
}

/// Moves the marks that a staged commit holds of itself to another version.
pub(crate) fn move_marks(
    domain: &mut DomainMetadata,
    from: u64,
    to: u64,
    time_ms: i64,
) -> Result<()> {
    if !Domain::Batches.includes(&domain.domain) {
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
    *domain = DomainMetadata::of(domain.name(), &stored)?;
    Ok(())
}
