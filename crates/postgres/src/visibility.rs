//! A commit is logged before it becomes visible to queries, so a copy must wait for the transactions before it.

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_capture::{Lsn, sleep};
use tidegate_change::{Error, Result};

use crate::wire::{Connection, cell, malformed};

/// The transactions whose changes a query sees.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    xmin: u64,
    xmax: u64,
    running: Vec<u64>,
}

impl FromStr for Snapshot {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let numbers = text.split([':', ',']).filter(|part| !part.is_empty());
        let numbers: Option<Vec<u64>> = numbers.map(|part| part.parse().ok()).collect();
        match numbers.as_deref() {
            Some([xmin, xmax, running @ ..]) => Ok(Self {
                xmin: *xmin,
                xmax: *xmax,
                running: running.to_vec(),
            }),
            _ => Err(malformed("snapshot")),
        }
    }
}

impl Snapshot {
    pub(crate) async fn current(connection: &mut Connection) -> Result<Self> {
        cell(&connection.row("SELECT pg_current_snapshot()").await?, 0)
    }

    /// Whether a committed transaction is visible. The log has 32-bit ids, so it must be within 2³¹ of the snapshot.
    pub(crate) fn sees(&self, xid: u32) -> bool {
        let distance = xid.wrapping_sub(self.xmax as u32).cast_signed();
        let full = self.xmax.saturating_add_signed(distance.into());
        distance < 0 && !self.running.contains(&full)
    }
}

/// The end of the log. A commit follows it, so the stream passes it even if the database is idle.
///
/// # Errors
/// Those of the connection.
pub async fn mark(connection: &mut Connection) -> Result<Lsn> {
    let sql = "SELECT pg_current_wal_insert_lsn(), pg_current_xact_id()";
    cell(&connection.row(sql).await?, 0)
}

/// Removes the transactions that are visible.
///
/// # Errors
/// Those of the connection.
pub async fn forget_visible(connection: &mut Connection, xids: &mut Vec<u32>) -> Result<()> {
    let snapshot = Snapshot::current(connection).await?;
    xids.retain(|xid| !snapshot.sees(*xid));
    Ok(())
}

/// Removes the transactions that are visible, waiting up to a second for the others. Returns whether none remains.
///
/// # Errors
/// Those of the connection.
pub async fn await_visible(connection: &mut Connection, xids: &mut Vec<u32>) -> Result<bool> {
    for attempt in 0..10 {
        if xids.is_empty() {
            break;
        }
        sleep(Duration::from_millis(20 * attempt)).await;
        forget_visible(connection, xids).await?;
    }
    Ok(xids.is_empty())
}

/// Passes once every transaction that had written before it was raised has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Barrier(pub u64);

impl Barrier {
    /// Takes a transaction id. A snapshot's `xmax` would not do, because running transactions can be above it.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn raise(connection: &mut Connection) -> Result<Self> {
        cell(&connection.row("SELECT pg_current_xact_id()").await?, 0).map(Self)
    }

    /// Every barrier below the result has passed.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn horizon(connection: &mut Connection) -> Result<Self> {
        Ok(Self(Snapshot::current(connection).await?.xmin))
    }

    /// Describes the transactions that it waits for.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn blockers(self, connection: &mut Connection) -> Result<String> {
        let age = format!("age('{}'::xid8::xid)", self.0);
        let sql = format!(
            "SELECT 'process ' || pid FROM pg_stat_activity WHERE age(backend_xid) > {age} UNION ALL \
             SELECT 'prepared transaction ' || gid FROM pg_prepared_xacts WHERE age(transaction) > {age} LIMIT 5"
        );
        let names = connection.query(&sql).await?.into_iter().flatten();
        Ok(names.flatten().collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visibility_holds_across_the_wraparound_of_transaction_ids() {
        let snapshot: Snapshot = "4294967290:4294967300:4294967290,4294967298"
            .parse()
            .unwrap();
        let seen = [u32::MAX - 6, u32::MAX - 5, u32::MAX, 2, 3, 4].map(|xid| snapshot.sees(xid));
        assert_eq!(seen, [true, false, true, false, true, false]);
    }
}
