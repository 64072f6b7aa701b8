//! The key ranges of a table, as a caller may see them.
//!
//! A boundary is a row's value, so it needs the permission to read rows. An owner needs the permission to see nodes.

use serde::Serialize;
use serde_json::Value;
use tidegate_apply::TableRanges;
use tidegate_apply::job::Peer;
use tidegate_change::{Result, json};
use tidegate_delta::TableSnapshot;

use crate::access::{Caller, Permission};

/// One key range in a table's description.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeyRangeInfo {
    /// Its inclusive end, with a value for each key column. Null for the last range, or if the caller may not read rows.
    pub last_key: Value,
    /// The estimated number of keys.
    pub keys: u64,
    /// Its part of the key index.
    pub index_bytes: u64,
    /// The index runs that a lookup may read.
    pub index_runs: u64,
    /// The node id of its worker. None outside a cluster, or if the caller may not see nodes.
    pub owner: Option<u64>,
    /// The address of that worker.
    pub owner_endpoint: Option<String>,
}

impl KeyRangeInfo {
    /// The ranges in key order, or none if the table is not divided. `workers` are in the table's order.
    ///
    /// # Errors
    /// `INTERNAL` if a boundary cannot be decoded.
    pub fn list(
        table: &str,
        snapshot: &TableSnapshot,
        workers: &[Peer],
        caller: &Caller,
    ) -> Result<Vec<Self>> {
        let ranges = TableRanges::from_snapshot(snapshot);
        if !ranges.is_divided() {
            return Ok(Vec::new());
        }
        let may_read = caller.allows(Permission::Read(table));
        let columns = may_read.then(|| ranges.values()).transpose()?;
        let may_see_nodes = caller.allows(Permission::Monitor);
        let owners = ranges.owners(workers.len());
        let mut described = Vec::with_capacity(ranges.count());
        for (number, (size, owner)) in ranges.sizes().iter().zip(owners).enumerate() {
            let last_key = match &columns {
                Some(columns) if number + 1 < ranges.count() => {
                    let values = columns.iter().map(|column| json::value_at(column, number));
                    Value::Array(values.collect::<Result<_>>()?)
                }
                _ => Value::Null,
            };
            let owner = workers.get(owner).filter(|_| may_see_nodes);
            described.push(Self {
                last_key,
                keys: size.keys,
                index_bytes: size.bytes,
                index_runs: size.runs as u64,
                owner: owner.map(|worker| worker.node),
                owner_endpoint: owner.map(|worker| worker.endpoint.clone()),
            });
        }
        Ok(described)
    }
}
