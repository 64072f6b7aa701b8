//! Finds what a table stores for a key, and the commit that wrote it.

use std::sync::Arc;

use futures::future::BoxFuture;
use serde_json::{Value, json};
use tidegate_apply::{KeyState, Limits, VerifyWork, is_index_damage, key_state};
use tidegate_change::{Code, Result, TableVersion};
use tidegate_cluster::coordinator::restore_versions;
use tidegate_delta::TableSnapshot;

use crate::reader::Reader;
use crate::reader::description::resolved_spec;

impl Reader {
    /// Returns a key's row or tombstone and its sequence, with the version and batch that wrote it.
    /// Those two are null if the write is older than the retained history.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `INVALID_ARGUMENT` for an invalid key, or storage errors.
    pub fn explain<'a>(&'a self, table: &'a str, key: &'a Value) -> BoxFuture<'a, Result<Value>> {
        Box::pin(async move {
            let snapshot = self.snapshot(table, None).await?;
            let latest = snapshot.version;
            let state = self.key_state(table, snapshot, key).await?;
            let version = match state.state {
                "absent" => None,
                _ => self.written_in(table, key, &state, latest).await?,
            };
            let commit = match version {
                Some(version) => self.log(table)?.read_commit_if_there(version).await?,
                None => None,
            };
            let info = commit.as_ref().and_then(|commit| commit.info());
            let batch = info.map(|info| info.batch_result()).transpose()?.flatten();
            Ok(json!({
                "table": table,
                "key": key,
                "state": state.state,
                "sequence": state.sequence,
                "row": state.row,
                "file": state.file,
                "version": version,
                "batch_id": batch.map(|batch| batch.batch_id),
            }))
        })
    }

    /// Bisects the versions. File names cannot identify the commit, because compaction moves rows.
    async fn written_in(
        &self,
        table: &str,
        key: &Value,
        state: &KeyState,
        latest: TableVersion,
    ) -> Result<Option<TableVersion>> {
        // Version 0 creates the table, and has no rows.
        let (mut before, mut after, mut before_is_readable) = (0, latest.0, true);
        // A restore lets a key return to an earlier state, so first find the span between two restores.
        let restores = restore_versions(&self.snapshot(table, Some(latest)).await?)?;
        let mut bounds: Vec<u64> = restores
            .iter()
            .flat_map(|version| [version.0, version.0 - 1])
            .collect();
        while after - before > 1 {
            bounds.retain(|bound| (before + 1..after).contains(bound));
            let middle = bounds
                .first()
                .copied()
                .unwrap_or_else(|| before.midpoint(after));
            let earlier = async {
                let snapshot = self.snapshot(table, Some(TableVersion(middle))).await?;
                self.key_state(table, snapshot, key).await
            };
            match Box::pin(earlier).await {
                Ok(earlier) if state.continues(&earlier) => after = middle,
                Ok(_) => (before, before_is_readable) = (middle, true),
                Err(error)
                    if matches!(error.code(), Code::Expired | Code::NotFound)
                        || is_index_damage(&error) =>
                {
                    (before, before_is_readable) = (middle, false);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(before_is_readable.then_some(TableVersion(after)))
    }

    async fn key_state(
        &self,
        table: &str,
        snapshot: TableSnapshot,
        key: &Value,
    ) -> Result<KeyState> {
        let work = VerifyWork {
            root: self.root(table)?,
            resolved: resolved_spec(table, &snapshot)?,
            snapshot: Arc::new(snapshot),
            with_index: true,
            limits: Limits::default(),
        };
        Box::pin(key_state(&work, key)).await
    }
}
