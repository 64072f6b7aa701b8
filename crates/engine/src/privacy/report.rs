//! The receipt of an erasure, and its cost in a dry run. Neither has a key or a value.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_apply::VerifyWork;
use tidegate_apply::erasure::{ErasedHash, Estimate, Rewritten, Search, Selection, add_warnings};
use tidegate_change::spec::SourceFormat;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{Error, Result, TableSpec, TableVersion, Warning, WarningCode};
use tidegate_cluster::metadata::NodeId;
use tidegate_delta::{SidePath, TableRoot};
use tidegate_privacy::erasure::outcome::{
    self, CascadeOutcome, NotReached, RemovedData, RemovedHistory, TableOutcome,
};

use super::consumers::{Consumer, Consumers};
use super::remains::Remains;
use super::{KeyOrder, OrderTerms};

/// Most hashes in a result. The stored receipt has all of them.
const HASHES_LISTED: usize = 100;

fn json(report: &impl Serialize) -> Result<Value> {
    serde_json::to_value(report)
        .map_err(|e| Error::internal("failed to serialize a result").with_source(e))
}

/// The result of an erasure or of a dry run, which is displayed as JSON.
#[derive(Debug)]
pub struct Report {
    /// Only for output. A stored receipt keeps the fields that its release wrote.
    json: Value,
    pub(super) outcome: TableOutcome,
    not_reached: Vec<NotReached>,
}

impl Report {
    fn new(json: Value, outcome: TableOutcome) -> Self {
        Self {
            json,
            outcome,
            not_reached: Vec::new(),
        }
    }

    /// Adds the outcome for the derived tables, and names those in which the condition was not tested.
    pub(super) fn add_cascade(&mut self, cascade: CascadeOutcome, untested_tables: &[String]) {
        self.outcome.warnings.extend(cascade.warnings);
        self.not_reached = cascade.not_reached;
        self.json["cascade"] = serde_json::json!(cascade.steps);
        self.json["not_reached"] = serde_json::json!(self.not_reached);
        self.json["warnings"] = serde_json::json!(self.outcome.warnings);
        if !untested_tables.is_empty() {
            let text = format!(
                "these tables lack a column of the condition, so only the selected keys were followed there: {}",
                untested_tables.join(", ")
            );
            self.json["not_searched"]["untested_tables"] = text.into();
        }
    }

    pub(super) fn note_cascade_receipt(&mut self, location: String) {
        self.json["cascade_receipt"] = location.into();
    }

    /// Fails if values are known to remain.
    ///
    /// # Errors
    /// `ERASURE_INCOMPLETE`, with the reasons and the commands.
    pub fn require_complete(&self) -> Result<()> {
        outcome::require_complete(&self.not_reached, &self.outcome.warnings)
    }

    pub(super) fn has_reached_all(&self) -> bool {
        self.not_reached.is_empty()
    }

    /// Returns the report as clients receive it.
    #[must_use]
    pub fn into_json(self) -> Value {
        self.json
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.json)
    }
}

/// Like [`Report::require_complete`], for a receipt that a client has received.
///
/// # Errors
/// `ERASURE_INCOMPLETE`, or `INTERNAL` if the receipt is invalid.
pub fn require_complete(receipt: &Value) -> Result<()> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct ListedRemains {
        not_reached: Vec<NotReached>,
        warnings: Vec<Warning>,
    }

    let listed = ListedRemains::deserialize(receipt)
        .map_err(|e| Error::internal("failed to parse a receipt").with_source(e))?;
    outcome::require_complete(&listed.not_reached, &listed.warnings)
}

fn removed_data(rewritten: Rewritten, history: RemovedHistory) -> RemovedData {
    RemovedData {
        rows_deleted: rewritten.rows_deleted,
        rejects_deleted: rewritten.rejects_deleted,
        bytes_rewritten: rewritten.bytes_rewritten,
        history,
    }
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

    pub(super) fn summary(self) -> Result<Report> {
        let document = json(&self)?;
        let history = RemovedHistory::Estimated {
            versions_lost: self.versions_lost,
        };
        let outcome = TableOutcome {
            matched: self.matched,
            keys_unmatched: self.keys_unmatched,
            removed: Some(removed_data(self.rewritten, history)),
            warnings: self.warnings,
        };
        Ok(Report::new(document, outcome))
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

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Receipt {
    table: String,
    /// The id of the order, if a job has run it.
    #[serde(skip_serializing_if = "Option::is_none")]
    erasure_id: Option<String>,
    requested_by: String,
    finished_at: String,
    keys: usize,
    hashes: Vec<ErasedHash>,
    pub blocked: bool,
    /// The columns that are hidden instead of keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub columns: Option<Vec<String>>,
    /// Whether it found anything, and so deleted the earlier versions.
    pub matched: bool,
    /// The keys that neither this erasure nor an earlier one has found.
    keys_unmatched: usize,
    /// For a mirror: whose clock dates the erasure.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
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
    #[serde(skip_deserializing)]
    pub downstream: Vec<Consumer>,
    #[serde(flatten)]
    pub remains: Remains,
    pub warnings: Vec<Warning>,
    /// Where it is stored; none if the erasure neither found nor recorded anything.
    receipt: Option<String>,
}

impl Receipt {
    pub(super) fn new(table: &str, terms: &OrderTerms) -> Self {
        Self {
            table: table.to_owned(),
            erasure_id: terms.id.clone(),
            requested_by: terms.requested_by.clone(),
            matched: true,
            remains: Remains::new(),
            ..Self::default()
        }
    }

    /// Notes the keys, and what the estimate and the search have not reached.
    pub(super) fn note_match(&mut self, order: &KeyOrder, estimate: &Estimate) {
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

    pub(super) fn summary(mut self) -> Result<Report> {
        self.hashes.truncate(HASHES_LISTED);
        Ok(Report::new(json(&self)?, self.into_outcome()))
    }

    fn into_outcome(self) -> TableOutcome {
        let history = RemovedHistory::Deleted {
            oldest_version: self.oldest_version,
            nodes_pending: self.nodes_pending.iter().map(|node| node.0).collect(),
            receipt: self.receipt,
        };
        TableOutcome {
            matched: self.matched,
            keys_unmatched: self.keys_unmatched,
            removed: Some(removed_data(self.rewritten, history)),
            warnings: self.warnings,
        }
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

/// The [summary](Receipt::summary) of the receipt that the order with this id has stored for a version. A damaged receipt
/// counts as missing, because it must not prevent later erasures.
pub(super) async fn stored_summary(
    root: &TableRoot,
    version: u64,
    id: &str,
) -> Result<Option<Report>> {
    let path = receipt_path(version);
    let Some(bytes) = root.read_if_there(&path).await? else {
        return Ok(None);
    };
    Ok(parse_summary(&bytes, id).unwrap_or_else(|error| {
        tracing::warn!(path, %error, "failed to parse the receipt of an earlier erasure");
        None
    }))
}

fn parse_summary(bytes: &[u8], id: &str) -> serde_json::Result<Option<Report>> {
    /// The receipts of other orders may come from any release, so only this field is read of them.
    #[derive(Deserialize)]
    struct ReceiptId {
        erasure_id: Option<String>,
    }

    let mut document: Value = serde_json::from_slice(bytes)?;
    if ReceiptId::deserialize(&document)?.erasure_id.as_deref() != Some(id) {
        return Ok(None);
    }
    if let Some(Value::Array(hashes)) = document.get_mut("hashes") {
        hashes.truncate(HASHES_LISTED);
    }
    let outcome = Receipt::deserialize(&document)?.into_outcome();
    Ok(Some(Report::new(document, outcome)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_runs_again_gets_the_same_report_from_its_stored_receipt() {
        let receipt = Receipt {
            erasure_id: Some("first".to_owned()),
            hashes: (0..200).map(ErasedHash).collect(),
            matched: true,
            keys_unmatched: 2,
            clock: Some("database"),
            source_position: Some(-1),
            rewritten: Rewritten {
                rows_deleted: 3,
                ..Rewritten::default()
            },
            nodes_pending: vec![NodeId(u64::MAX)],
            downstream: vec![Consumer::default()],
            remains: Remains::new(),
            warnings: vec![Warning::new(WarningCode::ErasureIncomplete, "incomplete")],
            ..Receipt::default()
        };
        let stored = json(&receipt).unwrap().to_string().into_bytes();
        let original = receipt.summary().unwrap();
        let parsed = parse_summary(&stored, "first").unwrap().unwrap();
        assert_eq!(parsed.json, original.json);
        assert_eq!(parsed.outcome, original.outcome);
        assert!(parse_summary(&stored, "second").unwrap().is_none());
    }

    #[test]
    fn a_client_and_its_node_agree_on_the_tables_that_were_not_reached() {
        let mut cascade = CascadeOutcome::default();
        cascade.not_reached.push(NotReached {
            table: "totals".to_owned(),
            reason: "no key".to_owned(),
            command: "erase".to_owned(),
        });
        let mut report = Receipt::default().summary().unwrap();
        require_complete(&report.json).unwrap();
        report.add_cascade(cascade, &[]);
        assert_eq!(
            require_complete(&report.json).unwrap_err().to_string(),
            report.require_complete().unwrap_err().to_string()
        );
    }

    #[test]
    fn only_warnings_of_remains_fail_an_erasure() {
        for (code, fails) in [
            (WarningCode::ErasureIncomplete, true),
            (WarningCode::RejectsNotMatched, true),
            (WarningCode::ErasureUnverified, false),
            (WarningCode::ErasureUnmatched, false),
        ] {
            let receipt = Receipt {
                warnings: vec![Warning::new(code, "finding")],
                nodes_pending: vec![NodeId(2)],
                workers_absent: vec![NodeId(3)],
                ..Receipt::default()
            };
            let report = receipt.summary().unwrap();
            assert_eq!(report.require_complete().is_err(), fails);
            assert_eq!(require_complete(&report.json).is_err(), fails);
        }
    }
}
