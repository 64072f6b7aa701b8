//! A snapshot as chunks of log actions, for a process that would otherwise replay a long log.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use tidegate_change::{Result, TableVersion};

use super::TableSnapshot;
use super::snapshot::Builder;
use crate::actions::{Action, CommitInfo, parse_commit, to_bytes};

/// About a megabyte.
const CHUNK_ACTIONS: usize = 1024;

impl TableSnapshot {
    /// Encodes the snapshot for [`Self::from_chunks`], one chunk at a time.
    pub fn to_chunks(&self) -> impl Iterator<Item = Result<Bytes>> + Send + use<> {
        let mut others = vec![Action::CommitInfo(CommitInfo {
            in_commit_timestamp: self.in_commit_timestamp_ms,
            ..CommitInfo::default()
        })];
        others.extend(self.transactions.values().cloned().map(Action::Txn));
        for name in self.domains.names() {
            others.push(Action::Domain(self.domains.action(name)));
        }
        others.push(Action::Metadata(self.metadata.as_ref().clone()));
        // The protocol comes last, so that an incomplete transfer is an invalid snapshot.
        others.push(Action::Protocol(self.protocol.clone()));
        let files: Vec<_> = self.files.iter().cloned().collect();
        let adds = files.into_iter().map(Arc::unwrap_or_clone).map(Action::Add);
        let mut actions = adds.chain(others);
        std::iter::from_fn(move || {
            let chunk: Vec<_> = actions.by_ref().take(CHUNK_ACTIONS).collect();
            (!chunk.is_empty()).then(|| to_bytes(&chunk))
        })
    }

    /// Decodes the result of [`Self::to_chunks`].
    ///
    /// # Errors
    /// The stream's error, or `CORRUPT` if it ends early.
    pub async fn from_chunks(
        version: TableVersion,
        mut chunks: BoxStream<'_, Result<Bytes>>,
    ) -> Result<Self> {
        let mut builder = Builder::at(version);
        while let Some(chunk) = chunks.try_next().await? {
            for action in parse_commit("transferred snapshot", &chunk)? {
                builder.apply(action);
            }
        }
        builder.finish()
    }
}
