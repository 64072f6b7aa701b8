//! Decides whether the log has all changes of a new partition.
//!
//! It lacks a partition's truncates, and its changes while it is not attached. A truncate gives the partition a new
//! file, except in the transaction that created it. So a write by that transaction leaves the rows in doubt.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_capture::Lsn;
use tidegate_change::Result;

use crate::wire::{Connection, cell};
use crate::{Shape, mark};

/// New partitions whose first changes the stream may not have reached yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPartitions {
    /// By OID: the last transaction whose rows may have been removed without a trace in the log.
    doubted: BTreeMap<u32, u32>,
    /// From here on, their first changes are not in doubt.
    pub until: Lsn,
}

impl NewPartitions {
    /// Adds partitions that the `known` shape lacks. Returns false if one may have rows that are not in the log.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn admit(
        &mut self,
        connection: &mut Connection,
        known: &Shape,
        oids: &[u32],
    ) -> Result<bool> {
        let known: Vec<_> = known.files.keys().map(u32::to_string).collect();
        let sql = include_str!("partitions.sql").replace("{known}", &known.join(","));
        for oid in oids {
            let sql = sql.replace("{partition}", &oid.to_string());
            let Some(row) = connection.query(&sql).await?.pop() else {
                return Ok(false);
            };
            self.doubted.insert(*oid, cell(&row, 0)?);
        }
        self.until = mark(connection).await?;
        Ok(true)
    }

    /// Whether the rows that a transaction wrote to a partition may be gone.
    pub(crate) fn doubts(&self, partition: u32, xid: u32) -> bool {
        // A subtransaction's id follows that of its transaction, and ids wrap around.
        let last = self.doubted.get(&partition);
        last.is_some_and(|last| last.wrapping_sub(xid).cast_signed() >= 0)
    }
}
