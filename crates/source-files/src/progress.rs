//! What the checkpoint holds about a source of files. The tables' own ledgers are in the lake.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_stream::checkpoint::Progress;
use tidegate_stream::session::Session;

/// The progress that belongs to no single table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FilesProgress {
    /// The ledger of mixed files that all their tables have committed.
    pub(crate) ledger: Option<i64>,
    /// The source tables of each Kafka topic in the dumps, for records that name none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) dumped_topics: BTreeMap<String, BTreeSet<String>>,
}

impl Progress for FilesProgress {}

pub(crate) fn of(session: &Session) -> &FilesProgress {
    session.checkpoint.by_source.get()
}

pub(crate) fn of_mut(session: &mut Session) -> &mut FilesProgress {
    session.checkpoint.by_source.get_mut()
}
