//! The receipt of an erasure, and its cost in a dry run. Neither has a key or a value.

use serde::Serialize;
use serde_json::Value;
use tidegate_apply::VerifyWork;
use tidegate_apply::erasure::{ErasedHash, Estimate, HistoryStart, Rewritten, Search};
use tidegate_change::spec::SourceFormat;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{Error, Result, TableSpec, TableVersion, Warning, WarningCode};
use tidegate_cluster::metadata::NodeId;
use tidegate_delta::{TableRoot, names};

use super::Order;
use super::consumers::Consumer;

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
    keys: usize,
    #[serde(flatten)]
    rewritten: Rewritten,
    /// The first and the last.
    versions_lost: [TableVersion; 2],
    downstream: Vec<Consumer>,
}

impl Cost {
    pub(super) fn new(
        work: &VerifyWork,
        estimate: &Estimate,
        oldest: TableVersion,
        downstream: Vec<Consumer>,
    ) -> Self {
        Self {
            table: work.resolved.spec.name.clone(),
            dry_run: true,
            keys: estimate.hashes.len(),
            rewritten: estimate.rewritten,
            versions_lost: [oldest, work.snapshot.version],
            downstream,
        }
    }
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Receipt {
    table: String,
    requested_by: String,
    finished_at: String,
    keys: usize,
    hashes: Vec<ErasedHash>,
    blocked: bool,
    oldest_version: u64,
    #[serde(flatten)]
    rewritten: Rewritten,
    pub files_deleted: u64,
    pub search: Search,
    /// Nodes that were offline, and clean up before they serve again.
    pub nodes_pending: Vec<NodeId>,
    downstream: Vec<Consumer>,
    warnings: Vec<Warning>,
    /// Where it is stored; none if the keys were erased already.
    receipt: Option<String>,
}

impl Receipt {
    pub(super) fn new(table: &str, order: &Order, estimate: &Estimate) -> Self {
        let message = "the condition selects rows, so the rejects of other keys remain; check `tidegate rejects`, and \
             erase their keys";
        let unmatched = order
            .selection
            .may_miss_rejects
            .then(|| Warning::new(WarningCode::RejectsNotMatched, message));
        Self {
            warnings: Vec::from_iter(unmatched),
            table: table.to_owned(),
            requested_by: order.requested_by.clone(),
            keys: estimate.hashes.len(),
            hashes: estimate.hashes.iter().copied().collect(),
            blocked: order.selection.blocks,
            ..Self::default()
        }
    }

    pub(super) fn note_rewritten(&mut self, rewritten: Rewritten, spec: &TableSpec) {
        self.rewritten = rewritten;
        if rewritten.rows_deleted > 0 && spec.source.format == SourceFormat::Postgres {
            let message = match spec.keeps_history() || spec.is_soft_delete() {
                true => "the source database still has these rows, unless they were deleted there",
                false => "the source database still has these rows; delete them there too",
            };
            self.warnings
                .push(Warning::new(WarningCode::ErasedKeyInSource, message));
        }
    }

    pub(super) fn conclude(&mut self, start: HistoryStart, downstream: Vec<Consumer>, now_ms: i64) {
        let mut time = Vec::new();
        write_timestamp(now_ms.saturating_mul(1_000), true, &mut time);
        self.finished_at = String::from_utf8_lossy(&time).into_owned();
        (self.oldest_version, self.downstream) = (start.version, downstream);
    }

    pub(super) async fn store(&mut self, root: &TableRoot, location: &str) -> Result<()> {
        let path = format!(
            "{}/erasures/{}.json",
            names::PRIVATE_DIRECTORY,
            self.oldest_version
        );
        self.receipt = Some(format!("{location}/{path}"));
        root.write(&path, json(self)?.to_string().into_bytes())
            .await
    }

    pub(super) fn summary(mut self) -> Result<Value> {
        self.hashes.truncate(HASHES_LISTED);
        json(&self)
    }
}
