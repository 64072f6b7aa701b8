//! The versions that a job's commit has replaced with its branch.
//!
//! Such a commit has files that are older than the versions before it, which vacuum must keep. It also lacks the files of
//! those versions, so a compaction that has read one of them must not commit.

use serde::{Deserialize, Serialize};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{DeltaLog, Domain, TableSnapshot};

use crate::coordinator::log::domain;

/// The domain of [`Branches`]. It describes the log, so a restore or a replacement keeps it.
const DOMAIN: Domain = Domain::Branches;
/// The branches that one version lists. The commit of the oldest lists those before it.
const LISTED_MAX: usize = 32;

/// The latest branches, oldest first: the version at which each began, and the one that committed it.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Branches {
    spans: Vec<(TableVersion, TableVersion)>,
}

/// The action that records a branch from `base`, which the version after `head` commits.
pub(crate) fn record(base: TableVersion, head: &TableSnapshot) -> Result<Action> {
    let mut branches: Branches = head.domain(DOMAIN)?;
    branches.spans.push((base, head.version.next()));
    let excess = branches.spans.len().saturating_sub(LISTED_MAX);
    branches.spans.drain(..excess);
    DomainMetadata::of(DOMAIN, &branches).map(Action::Domain)
}

/// The start of the branch that has replaced a version, if one up to `head` has.
pub(crate) async fn base_around(
    log: &DeltaLog,
    head: &TableSnapshot,
    version: TableVersion,
) -> Result<Option<TableVersion>> {
    let mut branches: Branches = head.domain(DOMAIN)?;
    while branches.spans.len() == LISTED_MAX
        && let Some(&(base, mut end)) = branches.spans.first()
        && version < base
    {
        // A commit moves to a later version if another engine takes its own.
        branches = loop {
            if let Some(earlier) = domain(&log.read_commit(end).await?.actions, DOMAIN) {
                break earlier.value()?;
            }
            end = end.next();
        };
    }
    let mut spans = branches.spans.into_iter();
    let around = spans.find(|(base, end)| *base < version && version < *end);
    Ok(around.map(|(base, _)| base))
}
