//! Stores the histories of file names as Delta domains, sharded so that a commit rewrites only a few.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use tidegate_change::Result;
use tidegate_delta::actions::DomainMetadata;
use tidegate_delta::{Domain, TableRoot, TableSnapshot};
use xxhash_rust::xxh3::xxh3_64;

use super::history::History;
use super::tags::{FileRows, tag_of};

/// Present once the table keeps histories. Shards are named `tidegate.files.N`.
pub(super) const DOMAIN: Domain = Domain::Files;
const SHARDS: u64 = 1024;

pub(super) fn name_id(name: &[u8]) -> u64 {
    xxh3_64(name)
}

/// The shards that a batch needs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Histories {
    shards: BTreeMap<u64, BTreeMap<u64, History>>,
    /// Whether they were recovered from the rows, and are not in the log yet.
    is_recovered: bool,
}

impl Histories {
    pub(super) async fn load(
        root: &TableRoot,
        snapshot: &TableSnapshot,
        names: &[u64],
    ) -> Result<Self> {
        if !snapshot.domains.contains_key(DOMAIN) {
            return Self::recover(root, snapshot).await;
        }
        let mut histories = Self::default();
        for shard in names.iter().map(|name| name % SHARDS) {
            if let Entry::Vacant(entry) = histories.shards.entry(shard) {
                entry.insert(snapshot.domain(DOMAIN.shard(shard))?);
            }
        }
        Ok(histories)
    }

    /// Scans the keys of a table that has no histories. This happens once.
    async fn recover(root: &TableRoot, snapshot: &TableSnapshot) -> Result<Self> {
        let untagged = |name: &[u8]| tag_of(name).is_none().then(|| name_id(name));
        let by_name = FileRows::scan(root, snapshot, untagged).await?;
        let mut histories = Self {
            is_recovered: true,
            ..Self::default()
        };
        for (name, rows) in by_name {
            *histories.entry(name) = rows.history();
        }
        Ok(histories)
    }

    pub(super) fn get(&self, name: u64) -> Option<&History> {
        self.shards.get(&(name % SHARDS))?.get(&name)
    }

    pub(super) fn entry(&mut self, name: u64) -> &mut History {
        self.shards
            .entry(name % SHARDS)
            .or_default()
            .entry(name)
            .or_default()
    }

    /// The domains to commit.
    pub(super) fn changes_from(&self, before: &Self) -> Result<Vec<DomainMetadata>> {
        let mut domains = Vec::new();
        if self.is_recovered {
            domains.push(DomainMetadata::set(DOMAIN, r#"{"version":1}"#.to_owned()));
        }
        for (shard, histories) in &self.shards {
            if self.is_recovered || before.shards.get(shard) != Some(histories) {
                domains.push(DomainMetadata::of(DOMAIN.shard(*shard), histories)?);
            }
        }
        Ok(domains)
    }
}
