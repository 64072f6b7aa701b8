//! A commit is logged before it becomes visible to queries, so a copy must wait for the transactions before it.

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_capture::{Lsn, sleep};
use tidegate_change::{Code, Error, Result};

use crate::wire::{Connection, cell, malformed};

/// How often a snapshot on a standby is taken again, because a transaction ended at that moment.
const SNAPSHOT_ATTEMPTS: usize = 2_000;
/// The next transaction id. A standby cannot take one, but `age` counts from it.
const NEXT_ID: &str =
    "(SELECT xmax::text::int8 + age(xmax::xid) FROM pg_snapshot_xmax(pg_current_snapshot()) xmax)";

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

    /// Takes the snapshot of the transaction that `begin` starts.
    ///
    /// A standby's snapshot does not list the running transactions. They are asked for just before and just after it,
    /// until both answers agree.
    pub(crate) async fn take(connection: &mut Connection, begin: &str) -> Result<Self> {
        if !connection.is_standby {
            connection.query(begin).await?;
            return Self::current(connection).await;
        }
        let (mut known, mut from) = (String::new(), Self::current(connection).await?.xmin);
        for _ in 0..SNAPSHOT_ATTEMPTS {
            let probe = format!(
                "SELECT pg_current_snapshot(), next, array_to_string(ARRAY(SELECT id FROM unnest('{{{known}}}'::int8[] || \
                 ARRAY(SELECT generate_series({from}, next - 1))) id \
                 WHERE pg_xact_status(id::text::xid8) = 'in progress'), ',') FROM {NEXT_ID} ids(next)"
            );
            let rows = connection
                .query(&format!("BEGIN; {probe}; COMMIT; {begin}; {probe}"))
                .await?;
            let [before, after] = &rows[..] else {
                return Err(malformed("query result"));
            };
            let Self { xmin, xmax, .. } = cell(after, 0)?;
            let running = |row| -> Result<Self> {
                let mut own: Self = format!("{xmin}:{xmax}:{}", cell::<String>(row, 2)?).parse()?;
                own.running.retain(|id| *id < xmax);
                Ok(own)
            };
            if xmax <= cell(before, 1)? && running(before)? == running(after)? {
                return running(after);
            }
            (from, known) = (cell(after, 1)?, cell(after, 2)?);
            connection.query("ROLLBACK").await?;
        }
        Err(Error::new(
            Code::Unavailable,
            "the standby replays commits too fast for a snapshot of a table without a key",
        ))
    }

    /// Whether a committed transaction is visible. The log has 32-bit ids, so it must be within 2³¹ of the snapshot.
    pub(crate) fn sees(&self, xid: u32) -> bool {
        let distance = xid.wrapping_sub(self.xmax as u32).cast_signed();
        let full = self.xmax.saturating_add_signed(distance.into());
        distance < 0 && !self.running.contains(&full)
    }
}

/// The end of the log. A commit follows it, so the stream passes it even if the database is idle. On a standby it is
/// the end of the last record that was replayed.
///
/// # Errors
/// Those of the connection.
pub async fn mark(connection: &mut Connection) -> Result<Lsn> {
    let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END, \
        CASE WHEN NOT pg_is_in_recovery() THEN pg_current_xact_id() END";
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
    /// Takes a transaction id, or on a standby the latest one. A snapshot's `xmax` would not do, because running transactions can be above it.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn raise(connection: &mut Connection) -> Result<Self> {
        let sql = format!(
            "SELECT CASE WHEN pg_is_in_recovery() THEN {NEXT_ID} - 1 ELSE pg_current_xact_id()::text::int8 END"
        );
        cell(&connection.row(&sql).await?, 0).map(Self)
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
