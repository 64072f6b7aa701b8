//! The keys that domains hold as ranks: the boundaries of key ranges, and the spans of index runs and state files.
//!
//! A boundary or a run's span can outlast its key's rows. A state file's span is always that of its own rows.

use std::collections::BTreeSet;

use arrow::array::RecordBatch;
use serde::Deserialize;
use tidegate_change::Result;
use tidegate_delta::stored::RowValues;
use tidegate_delta::{Domain, TableSnapshot};
use tidegate_index::{Boundaries, IndexManifest, KeyRank, KeySpan};
use tidegate_privacy::hashes::ErasedHash;

use crate::read::privacy::ledger::key_hasher;
use crate::table::{TableView, rank_values};

/// A longer rank may end within a decimal, the widest fixed column, and then decodes as another key.
const WHOLE_KEY_BYTES_MAX: usize = 47;

/// The members with ranks, in any domain that holds keys.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredRanks {
    boundaries: Vec<KeyRank>,
    #[serde(alias = "files")]
    runs: Vec<StoredSpan>,
}

#[derive(Deserialize)]
struct StoredSpan {
    keys: Option<KeySpan>,
}

/// The ranks in a domain. A damaged one has none, as for every other reader.
pub(super) fn in_domain(name: &str, content: &str) -> Vec<KeyRank> {
    if Domain::rules_of(name).values != RowValues::Keys {
        return Vec::new();
    }
    let stored: StoredRanks = serde_json::from_str(content).unwrap_or_default();
    let spans = stored.runs.into_iter().filter_map(|run| run.keys);
    spans
        .flat_map(|span| [span.first, span.last])
        .chain(stored.boundaries)
        .filter(|rank| ![KeyRank::MIN, KeyRank::MAX].contains(rank))
        .collect()
}

/// The ranks in all domains of a version.
pub(crate) fn in_version(snapshot: &TableSnapshot) -> Vec<KeyRank> {
    let domains = snapshot.domains.iter();
    domains
        .flat_map(|(name, content)| in_domain(name, content))
        .collect()
}

/// The ranks that reveal some keys. A range starts at the successor of a boundary.
pub(crate) fn revealing(keys: &RecordBatch) -> Result<BTreeSet<KeyRank>> {
    let ranks = KeyRank::of(keys.columns())?.into_iter();
    Ok(ranks.flat_map(|rank| [rank, rank.successor()]).collect())
}

/// Whether one of the ranks is a whole key with one of the hashes.
pub(super) fn have_hash(
    table: &TableView,
    ranks: &[KeyRank],
    wanted: &BTreeSet<ErasedHash>,
) -> Result<bool> {
    let mut whole = ranks.to_vec();
    whole.retain(|rank| rank.unpadded().len() <= WHOLE_KEY_BYTES_MAX);
    // The ranks of a table without keys are those of row positions.
    if whole.is_empty() || table.resolved.spec.keys.is_empty() {
        return Ok(false);
    }
    let types = Vec::from_iter(table.layout.key_columns().map(|key| key.data_type.clone()));
    let keys = rank_values::values(&whole, &types)?;
    let hashes = key_hasher(&table.snapshot)?.hashes(&keys)?;
    Ok(hashes.iter().flatten().any(|hash| wanted.contains(hash)))
}

/// Moves each erased bound of a run outwards, to the nearest other bound. It stops at the end of its range, because a
/// run that crosses a boundary must be rebuilt. `boundaries` has no erased rank.
pub(crate) fn widen_runs(
    manifest: &mut IndexManifest,
    boundaries: &Boundaries,
    erased: &BTreeSet<KeyRank>,
) {
    let ranges = (0..boundaries.count()).map(|range| boundaries.span_of(range));
    let spans = manifest.runs.iter().filter_map(|run| run.keys);
    let kept: BTreeSet<KeyRank> = spans
        .chain(ranges)
        .flat_map(|span| [span.first, span.last])
        .filter(|rank| !erased.contains(rank))
        .collect();
    for span in manifest.runs.iter_mut().filter_map(|run| run.keys.as_mut()) {
        span.first = *kept
            .range(..=span.first)
            .next_back()
            .unwrap_or(&KeyRank::MIN);
        span.last = *kept.range(span.last..).next().unwrap_or(&KeyRank::MAX);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rank(hex: &str) -> KeyRank {
        serde_json::from_value(hex.into()).unwrap()
    }

    #[test]
    fn an_erased_bound_moves_outwards_within_its_range() {
        let mut manifest = IndexManifest::with_seed(0);
        for (first, last) in [("01", "03"), ("05", "06"), ("07", "08")] {
            let run = json!({"path": first, "bytes": 0, "entries": 1, "live": 1, "tombstones": 0, "level": 0,
                "first": "0", "last": "0", "keys": {"first": first, "last": last}});
            manifest.runs.push(serde_json::from_value(run).unwrap());
        }
        let boundary = rank("04");
        let erased = BTreeSet::from(["01", "03", "05", "07", "08"].map(rank));
        widen_runs(&mut manifest, &Boundaries::from_iter([boundary]), &erased);
        // Without the first and the last bound, which are unlimited now.
        assert_eq!(
            in_domain(Domain::Index.name(), &manifest.to_json().unwrap()),
            [boundary, boundary.successor(), rank("06"), rank("06")]
        );
    }

    #[test]
    fn boundaries_and_the_spans_of_state_files_are_found() {
        let states = r#"{"files": [{"path": "a"}, {"keys": {"first": "01", "last": "02"}}]}"#;
        let ranges = r#"{"key": ["bytes"], "boundaries": ["01", "02"]}"#;
        for (domain, content) in [(Domain::State, states), (Domain::Ranges, ranges)] {
            assert_eq!(in_domain(domain.name(), content), ["01", "02"].map(rank));
        }
    }
}
