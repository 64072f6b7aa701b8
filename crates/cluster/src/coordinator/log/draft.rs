//! The exact bytes of a commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use tidegate_apply::SourceFile;
use tidegate_apply::progress::edit_rejects;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::{AttemptId, BatchResult, Digest, Result, TableVersion};
use tidegate_delta::actions::{Action, CommitInfo, DomainMetadata, Txn, parse_commit, to_bytes};
use tidegate_delta::names;

use super::{answer, marks, refresh_metrics, restores, sources};
use crate::metadata::{BatchKey, CommitKind, TableId, TableState};

/// Bytes of source names above which a commit does not record them.
const NAMES_BYTES_MAX: usize = 64 << 10;

/// Who writes the commits.
const ENGINE_INFO: &str = concat!("Tidegate/", env!("CARGO_PKG_VERSION"));

/// What a commit is made of.
#[derive(Debug)]
pub(crate) struct Draft<'a> {
    pub(crate) id: &'a TableId,
    pub(crate) table: &'a TableState,
    pub(crate) attempt: AttemptId,
    pub(crate) kind: CommitKind,
    pub(crate) batches: &'a [BatchKey],
    /// The batch's source files.
    pub(crate) sources: &'a [SourceFile],
    /// What history shows.
    pub(crate) operation: &'static str,
    pub(crate) result: Option<&'a BatchResult>,
    /// Next offsets by `source/partition`.
    pub(crate) offsets: &'a BTreeMap<String, i64>,
    pub(crate) actions: Vec<Action>,
    /// In-commit timestamp, milliseconds.
    pub(crate) time_ms: i64,
}

/// A commit as it will be written.
#[derive(Debug)]
pub(crate) struct CommitDraft {
    pub(crate) bytes: Bytes,
    /// Of the bytes.
    pub(crate) digest: Digest,
    /// What the bytes say.
    pub(crate) actions: Vec<Action>,
}

impl CommitDraft {
    fn of(actions: Vec<Action>) -> Result<Self> {
        let bytes = to_bytes(&actions)?;
        // Whoever has the draft does without reading the commit.
        debug_assert_eq!(parse_commit("a draft", &bytes)?, actions);
        Ok(Self {
            digest: Digest::of(&bytes),
            bytes,
            actions,
        })
    }

    /// The commit of a version that these bytes are.
    pub(crate) fn parse(version: TableVersion, bytes: Bytes) -> Result<Self> {
        Ok(Self {
            digest: Digest::of(&bytes),
            actions: parse_commit(&names::commit(version), &bytes)?,
            bytes,
        })
    }
}

impl Draft<'_> {
    /// Builds the commit for the version after the table's head.
    pub(crate) fn build(self) -> Result<Arc<CommitDraft>> {
        let version = self.table.next_version();
        let mut actions = vec![Action::CommitInfo(self.commit_info()?)];
        for (partition, next) in self.offsets {
            actions.push(Action::Txn(Txn {
                app_id: format!("{}/{partition}", self.id),
                version: *next,
                last_updated: Some(self.time_ms),
            }));
        }
        let new: Vec<_> = self
            .batches
            .iter()
            .map(|batch| batch.mark(version, self.time_ms))
            .collect();
        actions.extend(marks::mark_actions(self.table, &new)?);
        actions.extend(sources::batch_actions(self.table, &new)?);
        actions.extend(self.actions);
        date_removals(&mut actions, self.time_ms);
        if let [batch] = self.batches {
            for domain in actions.iter_mut().filter_map(as_domain) {
                edit_rejects(domain, version, |file| {
                    file.batch = Some(batch.id.0.clone());
                })?;
            }
        }
        CommitDraft::of(actions).map(Arc::new)
    }

    fn commit_info(&self) -> Result<CommitInfo> {
        let added = self
            .actions
            .iter()
            .filter(|action| matches!(action, Action::Add(_)))
            .count();
        let removed = self
            .actions
            .iter()
            .filter(|action| matches!(action, Action::Remove(_)))
            .count();
        let mut info = CommitInfo {
            in_commit_timestamp: Some(self.time_ms),
            timestamp: Some(self.time_ms),
            operation: Some(self.operation.to_owned()),
            engine_info: Some(ENGINE_INFO.to_owned()),
            txn_id: Some(self.attempt.to_string()),
            ..CommitInfo::default()
        };
        if let Some(result) = self.result {
            let counters = &result.counters;
            let metrics = [
                ("numTargetRowsInserted", counters.inserted),
                ("numTargetRowsUpdated", counters.updated),
                ("numTargetRowsDeleted", counters.deleted),
                ("numSourceRows", counters.events),
                ("numTargetFilesAdded", added as u64),
                ("numTargetFilesRemoved", removed as u64),
                ("numOutputBytes", counters.bytes_written),
            ];
            info.operation_metrics = metrics
                .into_iter()
                .map(|(name, count)| (name.to_owned(), count.to_string()))
                .collect();
            refresh_metrics::add(&mut info, &self.actions, self.table.next_version())?;
            let ids: Vec<_> = self.batches.iter().map(|batch| &batch.id).collect();
            info.operation_parameters
                .insert("batches".into(), json!(ids).to_string());
        }
        if let Some(head) = self.table.head {
            info.other.insert("readVersion".into(), json!(head));
        }
        info.other
            .insert("isolationLevel".into(), Value::from("Serializable"));
        info.other
            .insert("isBlindAppend".into(), Value::from(false));
        let own = answer::own_field(self.kind, self.batches, self.result, (added, removed));
        answer::put(&mut info, own);
        note_sources(&mut info, self.sources);
        if let Some(version) = restores::target_of(&self.actions)? {
            info.operation_parameters
                .insert("version".into(), version.to_string());
        }
        Ok(info)
    }
}

/// The bytes of a prepared commit for another version: everything that names the version moves with it.
pub(crate) fn rebased(
    draft: &CommitDraft,
    from: TableVersion,
    to: TableVersion,
    time_ms: i64,
) -> Result<CommitDraft> {
    let mut actions = draft.actions.clone();
    for action in &mut actions {
        match action {
            Action::CommitInfo(info) => {
                info.in_commit_timestamp = Some(time_ms);
                info.timestamp = Some(time_ms);
                info.other.insert("readVersion".into(), json!(from));
                answer::move_result(info, to);
            }
            Action::Domain(_) if is_on(Mutant::MarksKeepVersion) => {}
            Action::Domain(domain) => {
                marks::move_marks(domain, from.0, to.0, time_ms)?;
                edit_rejects(domain, from, |file| file.version = to.0)?;
            }
            _ => {}
        }
    }
    date_removals(&mut actions, time_ms);
    CommitDraft::of(actions)
}

fn as_domain(action: &mut Action) -> Option<&mut DomainMetadata> {
    match action {
        Action::Domain(domain) => Some(domain),
        _ => None,
    }
}

/// Files leave with the commit, however long ago the attempt began: their retention starts then.
fn date_removals(actions: &mut [Action], time_ms: i64) {
    for action in actions {
        if let Action::Remove(remove) = action {
            remove.deletion_timestamp = Some(time_ms);
        }
    }
}

/// A commit that changes nothing and only takes a slot away from a commit whose bytes are lost.
///
/// It names no transaction, so that everybody takes it for what it is: harmless and foreign.
pub(crate) fn fence(attempt: AttemptId, time_ms: i64) -> Result<CommitDraft> {
    let mut info = CommitInfo {
        in_commit_timestamp: Some(time_ms),
        timestamp: Some(time_ms),
        operation: Some("FENCE".to_owned()),
        engine_info: Some(ENGINE_INFO.to_owned()),
        ..CommitInfo::default()
    };
    info.operation_parameters
        .insert("attempt".into(), attempt.to_string());
    CommitDraft::of(vec![Action::CommitInfo(info)])
}

/// When a commit says that it was made, milliseconds.
pub(crate) fn time_of(info: Option<&CommitInfo>) -> Option<i64> {
    info.and_then(|info| info.in_commit_timestamp.or(info.timestamp))
}

/// Records the source names of a commit's batch, so that a retry with renamed files can be recognised.
fn note_sources(info: &mut CommitInfo, sources: &[SourceFile]) {
    let names = sources.iter().map(|source| source.name.as_str());
    let own = info.other.get_mut(CommitInfo::OWN_FIELD);
    if let Some(batch) = own.and_then(|own| own.pointer_mut("/batches/0"))
        && names.clone().map(str::len).sum::<usize>() <= NAMES_BYTES_MAX
    {
        batch["sources"] = names.collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_move_with_their_batch() {
        let file = |version: u64| json!({"path": version.to_string(), "rows": 1, "version": version, "arrived_ms": 0, "batch": "b"});
        let manifest = json!({"files": [file(1), file(2)]}).to_string();
        let domain = DomainMetadata::set(tidegate_delta::Domain::Rejects.shard(0), manifest);
        let info = CommitInfo::default();
        let actions = [Action::CommitInfo(info), Action::Domain(domain)];
        let draft = CommitDraft::of(actions.into()).unwrap();
        let moved = rebased(&draft, TableVersion(2), TableVersion(3), 5).unwrap();
        let mut actions = parse_commit("3", &moved.bytes).unwrap();
        let mut domains = actions.iter_mut().filter_map(as_domain);
        let found: Value = serde_json::from_str(&domains.next().unwrap().configuration).unwrap();
        let versions = [&found["files"][0]["version"], &found["files"][1]["version"]];
        assert_eq!(versions, [&json!(1), &json!(3)]);
    }
}
