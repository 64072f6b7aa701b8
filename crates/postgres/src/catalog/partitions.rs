//! Decides whether the log has all changes of a partition, and where its rows are if not.
//!
//! It lacks a partition's truncates, and its changes while it is not attached. A truncate gives the partition a new
//! file, except in the transaction that created it. So a write by that transaction leaves the rows in doubt.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_capture::{Lsn, Ranges, Scope, ValueRange};
use tidegate_change::Result;

use crate::wire::{Connection, cell};
use crate::{Shape, mark};

/// New partitions whose first changes the stream may not have reached yet, and removed ones whose last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPartitions {
    /// By OID: the last transaction whose rows may have been removed without a trace in the log.
    doubted: BTreeMap<u32, u32>,
    /// The partitions that are gone, and whose range is compared.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    removed: BTreeSet<u32>,
    /// From here on, their first changes are not in doubt.
    pub until: Lsn,
}

/// Whether partitions had updates or deletes while the log had only their inserts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnloggedUpdates {
    /// The partitions had no rows.
    Impossible,
    /// They had rows, and the server's statistics, which lag, have counted no update or delete.
    Possible,
    /// The statistics have counted some, or a partition has lost its identity.
    Found,
}

impl NewPartitions {
    /// Notes the partitions that differ between two shapes. Returns the rows whose changes may not be in the log.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn follow(
        &mut self,
        connection: &mut Connection,
        known: &Shape,
        live: &Shape,
    ) -> Result<Option<Scope>> {
        let mut scopes = Vec::new();
        for (oid, (file, attached)) in &known.files {
            match live.files.get(oid) {
                None => {
                    self.removed.insert(*oid);
                    scopes.push(scope(known, *oid, false));
                }
                Some((_, again)) if again != attached => {
                    scopes.extend([scope(known, *oid, true), scope(live, *oid, true)]);
                }
                Some((new, _)) if new != file => scopes.push(match scope(live, *oid, false) {
                    Scope::Ranges(ranges) => Scope::Ranges(Ranges {
                        is_rewritten: true,
                        ..ranges
                    }),
                    Scope::Whole => Scope::Whole,
                }),
                Some(_) => {}
            }
        }
        let oids: Vec<_> = known.files.keys().map(u32::to_string).collect();
        let sql = include_str!("partitions.sql").replace("{known}", &oids.join(","));
        for oid in live
            .files
            .keys()
            .filter(|oid| !known.files.contains_key(oid))
        {
            match connection
                .query(&sql.replace("{partition}", &oid.to_string()))
                .await?
                .pop()
            {
                Some(row) => drop(self.doubted.insert(*oid, cell(&row, 0)?)),
                None => scopes.push(scope(live, *oid, true)),
            }
        }
        self.until = mark(connection).await?;
        Ok(scopes.into_iter().reduce(Scope::join))
    }

    /// Checks the partitions of a split table that were created, published or unpublished between two shapes.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn follow_publication(
        &mut self,
        connection: &mut Connection,
        known: &Shape,
        live: &Shape,
    ) -> Result<UnloggedUpdates> {
        let mut updates = UnloggedUpdates::Impossible;
        for (oid, entry) in live.late_partitions.as_deref().into_iter().flatten() {
            let earlier = known
                .late_partitions
                .as_ref()
                .and_then(|late| late.get(oid));
            if earlier == Some(entry) {
                continue;
            }
            if known.files.contains_key(oid) && earlier.is_none_or(Option::is_some) {
                return Ok(UnloggedUpdates::Found);
            }

            let sql = format!(
                "SELECT pg_stat_get_tuples_updated({oid}) + pg_stat_get_tuples_deleted({oid}), \
                 coalesce(pg_relation_size({oid}), 1), \
                 (pg_snapshot_xmax(pg_current_snapshot())::text::int8 - 1) % 4294967296"
            );
            let row = connection.row(&sql).await?;
            let modifications: u64 = cell(&row, 0)?;
            let bytes: u64 = cell(&row, 1)?;
            if modifications > 0 {
                return Ok(UnloggedUpdates::Found);
            } else if bytes > 0 {
                updates = UnloggedUpdates::Possible;
            } else {
                // Vacuum also empties the file, so the log must have no earlier insert either.
                self.doubted.insert(*oid, cell(&row, 2)?);
            }
        }
        Ok(updates)
    }

    pub(crate) fn was_removed(&self, partition: u32) -> bool {
        self.removed.contains(&partition)
    }

    /// Ends the doubts about rows that the log has.
    pub fn trust(&mut self) {
        self.doubted.clear();
    }

    /// Whether the rows that a transaction wrote to a partition may be gone.
    pub(crate) fn doubts(&self, partition: u32, xid: u32) -> bool {
        // A subtransaction's id follows that of its transaction, and ids wrap around.
        let last = self.doubted.get(&partition);
        last.is_some_and(|last| last.wrapping_sub(xid).cast_signed() >= 0)
    }
}

/// Where the rows of a partition are.
fn scope(shape: &Shape, oid: u32, adds_rows: bool) -> Scope {
    let column = shape
        .columns
        .iter()
        .find(|own| own.number == shape.partition_column && own.is_exact());
    let ranges = shape.bounds.get(&oid).and_then(|bounds| ranges(bounds));
    column.zip(ranges).map_or(Scope::Whole, |(column, ranges)| {
        Scope::Ranges(Ranges {
            column: column.name.clone(),
            ranges,
            adds_rows,
            is_rewritten: false,
        })
    })
}

/// The values of a list in parentheses, without quotes, and what follows it. Keywords, such as `MAXVALUE`, are none.
fn values(text: &str) -> Option<(Vec<Option<String>>, &str)> {
    let (mut values, mut rest) = (Vec::new(), text.strip_prefix('(')?);
    loop {
        let (value, after) = match rest.strip_prefix('\'') {
            Some(quoted) => quoted
                .split_once('\'')
                .filter(|(value, _)| !value.contains('\\'))?,
            None => rest.split_at(rest.find([',', ')'])?),
        };
        let is_keyword = !rest.starts_with('\'') && value.starts_with(char::is_alphabetic);
        values.push((!is_keyword).then(|| value.to_owned()));
        match after.strip_prefix(", ") {
            Some(more) => rest = more,
            None => return Some((values, after.strip_prefix(')')?)),
        }
    }
}

/// The values that the first column has within partition bounds; none for a default or hash partition.
fn ranges(bounds: &str) -> Option<Vec<ValueRange>> {
    if let Some(list) = bounds.strip_prefix("FOR VALUES IN ") {
        return values(list)?
            .0
            .iter()
            .map(|value| value.as_deref().map(ValueRange::only))
            .collect();
    }
    let (from, rest) = values(bounds.strip_prefix("FOR VALUES FROM ")?)?;
    let (to, _) = values(rest.strip_prefix(" TO ")?)?;
    Some(vec![ValueRange {
        has_end: to.len() > 1,
        from: from.into_iter().next()?,
        to: to.into_iter().next()?,
    }])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_become_ranges_of_the_first_column() {
        let condition = |bounds| {
            Some(
                Ranges {
                    column: String::new(),
                    ranges: ranges(bounds)?,
                    adds_rows: false,
                    is_rewritten: false,
                }
                .condition("c", str::to_owned),
            )
        };
        assert_eq!(
            condition("FOR VALUES FROM ('-5') TO (2)").unwrap(),
            "(c >= -5 AND c < 2)"
        );
        assert_eq!(
            condition("FOR VALUES FROM ('2024-01-01') TO (MAXVALUE)").unwrap(),
            "c >= 2024-01-01"
        );
        assert_eq!(
            condition("FOR VALUES FROM (1, 5) TO (3, MINVALUE)").unwrap(),
            "(c >= 1 AND c <= 3)"
        );
        assert_eq!(
            condition("FOR VALUES IN ('a, b)', 'NULL')").unwrap(),
            "c = a, b) OR c = NULL"
        );
        for other in [
            "DEFAULT",
            "FOR VALUES IN (1, NULL)",
            "FOR VALUES IN ('it''s')",
            "FOR VALUES WITH (modulus 2, remainder 0)",
        ] {
            assert_eq!(condition(other), None, "{other}");
        }
    }
}
