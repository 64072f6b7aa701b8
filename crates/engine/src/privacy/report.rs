//! The receipt of an erasure, and its cost in a dry run. Neither has a key or a value.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value;
use tidegate_apply::VerifyWork;
use tidegate_apply::erasure::{ErasedHash, Estimate, Rewritten, Search, Selection, add_warnings};
use tidegate_change::spec::SourceFormat;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{Error, Result, TableSpec, TableVersion, Warning, WarningCode};
use tidegate_cluster::metadata::NodeId;
use tidegate_delta::{SidePath, TableRoot};

use super::Order;
use super::consumers::{Consumer, Consumers};
use super::remains::Remains;

/// Most hashes in a result. The stored receipt has all of them.
const HASHES_LISTED: usize = 100;

pub(super) fn json(report: &impl Serialize) -> Result<Value> {
    serde_json::to_value(report)
        .map_err(|e| Error::internal("failed to serialize a result").with_source(e))
}

#[derive(Debug, Serialize)]
pub(super) struct Cost {
    table: String,
    dry_run: bool,
    /// The columns that are hidden instead of keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub columns: Option<Vec<String>>,
    keys: usize,
    #[serde(flatten)]
    rewritten: Rewritten,
    matched: bool,
    keys_unmatched: usize,
    /// The first and the last; empty without a match.
    versions_lost: Vec<TableVersion>,
    downstream: Vec<Consumer>,
    pub warnings: Vec<Warning>,
}

impl Cost {
    pub(super) fn new(
        work: &VerifyWork,
        estimate: &Estimate,
        oldest: TableVersion,
        consumers: Consumers,
    ) -> Self {
        Self {
            table: work.resolved.spec.name.clone(),
            dry_run: true,
            columns: None,
            keys: estimate.hashes.len(),
            rewritten: estimate.rewritten,
            matched: true,
            keys_unmatched: 0,
            versions_lost: vec![oldest, work.snapshot.version],
            downstream: consumers.tables,
            warnings: consumers.warnings,
        }
    }

    pub(super) fn note_match(&mut self, selection: &Selection, estimate: &Estimate) {
        self.matched = estimate.has_match;
        self.keys_unmatched = unmatched_keys(selection, estimate);
        self.warnings.extend(warnings(selection, estimate));
        if !estimate.has_match {
            self.versions_lost.clear();
        }
    }
}

fn unmatched_keys(selection: &Selection, estimate: &Estimate) -> usize {
    estimate
        .unmatched
        .len()
        .saturating_sub(selection.alternatives)
}

/// What a selection has not found, or leaves out.
fn warnings(selection: &Selection, estimate: &Estimate) -> Vec<Warning> {
    let count = unmatched_keys(selection, estimate);
    let message = match (estimate.has_match, count) {
        (true, 0) => return estimate.warnings.clone(),
        (true, _) => "no version has a row of some of the keys; check their spelling and case",
        (false, 0) if !selection.hashes.is_empty() => {
            "the keys were erased before, so all versions are kept"
        }
        (false, 0) => {
            "no version has a match in columns of these names, so nothing is removed from this table; check the \
            condition, or erase by key if a new copy or a replacement of the table has renamed a column"
        }
        (false, _) => {
            "no version has a match, so nothing is removed from this table; check the spelling and case of the keys"
        }
    };
    let unmatched = Warning::new(WarningCode::ErasureUnmatched, message).times(count.max(1) as u64);
    std::iter::once(unmatched)
        .chain(estimate.warnings.clone())
        .collect()
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Receipt {
    table: String,
    /// The id of the order, if a job has run it.
    #[serde(skip_serializing_if = "Option::is_none")]
    erasure_id: Option<String>,
    requested_by: String,
    finished_at: String,
    keys: usize,
    hashes: Vec<ErasedHash>,
    blocked: bool,
    /// The columns that are hidden instead of keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub columns: Option<Vec<String>>,
    /// Whether it found anything, and so deleted the earlier versions.
    pub matched: bool,
    /// The keys that neither this erasure nor an earlier one has found.
    keys_unmatched: usize,
    /// For a mirror: whose clock dates the erasure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock: Option<&'static str>,
    /// And the end of its database's log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_position: Option<i64>,
    #[serde(skip)]
    pub started_ms: Option<i64>,
    pub oldest_version: u64,
    #[serde(flatten)]
    rewritten: Rewritten,
    pub files_deleted: u64,
    pub search: Search,
    /// Nodes that were offline, and clean up before they serve again.
    pub nodes_pending: Vec<NodeId>,
    /// Workers that had stopped before the erasure, and clean up if they return.
    pub workers_absent: Vec<NodeId>,
    /// The source locations with directories that were not searched for staged files.
    pub sources_partly_searched: BTreeSet<String>,
    pub downstream: Vec<Consumer>,
    #[serde(flatten)]
    pub remains: Remains,
    pub warnings: Vec<Warning>,
    /// Where it is stored; none if the erasure neither found nor recorded anything.
    receipt: Option<String>,
}

impl Receipt {
    pub(super) fn new(table: &str, order: &Order) -> Self {
        Self {
            table: table.to_owned(),
            erasure_id: order.id.clone(),
            requested_by: order.requested_by.clone(),
            blocked: order.selection.blocks,
            matched: true,
            remains: Remains::new(),
            ..Self::default()
        }
    }

    /// Notes the keys, and what the estimate and the search have not reached.
    pub(super) fn note_match(&mut self, order: &Order, estimate: &Estimate) {
        self.keys = estimate.hashes.len();
        self.hashes = estimate.hashes.iter().copied().collect();
        self.matched = estimate.has_match;
        self.keys_unmatched = unmatched_keys(&order.selection, estimate);
        self.warnings.extend(warnings(&order.selection, estimate));
        if order.names_keys && self.search.rejects_without_key > 0 {
            let message = "some rejects have no key, and remain; check `tidegate rejects`, and erase them with --where";
            self.warnings.push(
                Warning::new(WarningCode::RejectsNotMatched, message)
                    .times(self.search.rejects_without_key),
            );
        }
    }

    pub(super) fn note_consumers(&mut self, consumers: Consumers) {
        self.downstream = consumers.tables;
        self.warnings.extend(consumers.warnings);
    }

    pub(super) fn note_rewritten(&mut self, rewritten: Rewritten, spec: &TableSpec) {
        self.rewritten = rewritten;
        self.remains.note_source(spec);
        if rewritten.rows_deleted > 0 && spec.source.format == SourceFormat::Postgres {
            let message = match spec.keeps_history() || spec.is_soft_delete() {
                true => {
                    "the source database still has these rows, unless they were deleted there; without --block, an update restores them"
                }
                false => {
                    "the source database still has these rows; delete them there too, or without --block an update restores them"
                }
            };
            self.warnings
                .push(Warning::new(WarningCode::ErasedKeyInSource, message));
        }
    }

    pub(super) fn conclude(&mut self, now_ms: i64) {
        let mut time = Vec::new();
        write_timestamp(now_ms.saturating_mul(1_000), true, &mut time);
        self.finished_at = String::from_utf8_lossy(&time).into_owned();
        for other in self.downstream.iter().filter(|other| other.is_uncertain) {
            let message = format!(
                "table {} may be filled from the same source, or from its replica; if so, run this command for it too",
                other.table
            );
            self.warnings
                .push(Warning::new(WarningCode::ErasureIncomplete, message));
        }
        // A step that ran twice has warned twice.
        let warnings = std::mem::take(&mut self.warnings);
        add_warnings(&mut self.warnings, warnings);
    }

    pub(super) async fn store(
        &mut self,
        root: &TableRoot,
        location: &str,
        version: u64,
    ) -> Result<()> {
        let path = receipt_path(version);
        self.receipt = Some(format!("{location}/{path}"));
        root.write(&path, json(self)?.to_string().into_bytes())
            .await
    }

    pub(super) fn summary(mut self) -> Result<Value> {
        self.hashes.truncate(HASHES_LISTED);
        json(&self)
    }
}

fn receipt_path(version: u64) -> String {
    format!("{}/{version}.json", SidePath::Erasures)
}

/// The versions that have a stored receipt.
pub(super) async fn stored_versions(root: &TableRoot) -> Result<BTreeSet<u64>> {
    let directory = SidePath::Erasures.name();
    let files = root.list(directory).await?;
    let stems = files
        .iter()
        .filter_map(|file| file.location.filename()?.strip_suffix(".json"));
    Ok(stems.filter_map(|stem| stem.parse().ok()).collect())
}

/// The [summary](Receipt::summary) of the receipt that is stored for a version. A damaged receipt counts as missing,
/// because it must not prevent later erasures.
pub(super) async fn stored_summary(root: &TableRoot, version: u64) -> Result<Option<Value>> {
    let path = receipt_path(version);
    let Some(bytes) = root.read_if_there(&path).await? else {
        return Ok(None);
    };
    let mut receipt: Value = match serde_json::from_slice(&bytes) {
        Ok(receipt) => receipt,
        Err(error) => {
            tracing::warn!(path, %error, "failed to parse the receipt of an earlier erasure");
            return Ok(None);
        }
    };
    if let Some(Value::Array(hashes)) = receipt.get_mut("hashes") {
        hashes.truncate(HASHES_LISTED);
    }
    Ok(Some(receipt))
}
