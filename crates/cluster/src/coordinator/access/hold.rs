//! The hold on a table's place, while files are deleted there whose names the next table at the same place uses
//! too: those of its log.

use tidegate_change::{Code, Error, Result};

use super::ClusterAccess;
use crate::metadata::{Epoch, TableId, TableStatus};

/// How long the group's word counts. Others take over from a node that was silent for several times as long.
const CONFIRMED_NS: u64 = 500_000_000;

/// The hold of one task on the place of a table.
#[derive(Debug)]
pub(crate) struct Hold<'a> {
    cluster: &'a ClusterAccess,
    id: &'a TableId,
    /// Whoever drops the table; none for upkeep of one that stays.
    drops_as: Option<Epoch>,
    confirmed_ns: Option<u64>,
}

impl<'a> Hold<'a> {
    pub(crate) fn new(
        cluster: &'a ClusterAccess,
        id: &'a TableId,
        drops_as: Option<Epoch>,
    ) -> Self {
        Self {
            cluster,
            id,
            drops_as,
            confirmed_ns: None,
        }
    }

    /// To be called before files are deleted, each time: a process that stood still may find that others finished
    /// its work long ago, and that a new table lies there.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `FENCED`, `QUARANTINED`, or when nobody can tell.
    pub(crate) async fn check(&mut self) -> Result<()> {
        let now_ns = self.cluster.clock.monotonic_ns();
        let confirmed = self
            .confirmed_ns
            .filter(|then| now_ns.saturating_sub(*then) < CONFIRMED_NS);
        let table = match confirmed {
            Some(_) => self.cluster.known_table(self.id).await?,
            None => self.cluster.table(self.id).await?,
        };
        self.confirmed_ns = confirmed.or(Some(now_ns));
        let is_dropping = matches!(table.status, TableStatus::Dropping { .. });
        match self.drops_as {
            Some(epoch) if is_dropping && table.owner == Some(epoch) => Ok(()),
            Some(_) => {
                let message = format!("table {}: another node took over the drop", table.name);
                Err(Error::new(Code::Fenced, message))
            }
            None => table
                .require_active()
                .map_err(|refusal| refusal.into_error(&table.name)),
        }
    }
}
