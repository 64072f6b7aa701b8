//! Notifies monitoring of commits.

use std::fmt::Debug;

use tidegate_change::TableVersion;
use tidegate_delta::actions::{Action, CommitInfo};

use crate::coordinator::Publisher;
use crate::coordinator::log::draft::CommitDraft;

/// Sees each commit that a coordinator finalizes. During a failover, two coordinators can report the same one.
pub trait CommitObserver: Debug + Send + Sync {
    /// `info` is missing if another coordinator has deleted the staged commit already.
    fn committed(&self, table: &str, version: TableVersion, info: Option<&CommitInfo>);
}

impl Publisher {
    pub(crate) fn report_commit(
        &self,
        table: &str,
        version: TableVersion,
        draft: Option<&CommitDraft>,
    ) {
        let Some(observer) = &self.cluster.options.observer else {
            return;
        };
        let mut actions = draft.into_iter().flat_map(|draft| draft.actions.iter());
        let info = actions.find_map(|action| match action {
            Action::CommitInfo(info) => Some(info),
            _ => None,
        });
        observer.committed(table, version, info);
    }
}
