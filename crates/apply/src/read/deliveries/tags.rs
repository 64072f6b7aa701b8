//! The tag that a ledger of files gives to the rows of a file (R-K7).
//!
//! It follows the file's name in each key. The second `a.csv` of a table may thus have the keys `a.csv`, `\x01`, 16 hexadecimal
//! digits, and then the record's number and digest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{Field, Schema};
use roaring::RoaringTreemap;
use tidegate_change::position::{FileKey, POSITION_TYPE};
use tidegate_change::{Result, hidden};
use tidegate_decode::uncompressed_name;
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_delta::{TableRoot, TableSnapshot};

use super::fingerprint::extend;
use super::history::History;

const MARK: u8 = 1;
const DIGITS: usize = 16;

pub(super) fn tagged_name(name: &str, tag: u64) -> String {
    format!(
        "{}{}{tag:0DIGITS$x}",
        uncompressed_name(name),
        char::from(MARK)
    )
}

pub(super) fn tag_of(name: &[u8]) -> Option<u64> {
    let (start, digits) = name.split_last_chunk::<DIGITS>()?;
    let digits = str::from_utf8(digits)
        .ok()
        .filter(|_| start.ends_with(&[MARK]))?;
    u64::from_str_radix(digits, 16).ok()
}

/// The stored rows of one file.
#[derive(Default)]
pub(super) struct FileRows {
    pub(super) name: String,
    records: RoaringTreemap,
    sum: u64,
    is_mixed: bool,
}

impl FileRows {
    /// Reads the keys of all rows, and groups those whose names have a group.
    pub(super) async fn scan(
        root: &TableRoot,
        snapshot: &TableSnapshot,
        group_of: impl Fn(&[u8]) -> Option<u64>,
    ) -> Result<BTreeMap<u64, Self>> {
        let projection = Schema::new(vec![Field::new(hidden::POSITION, POSITION_TYPE, true)]);
        let options = ReadOptions::live(Arc::new(projection));
        let mut groups = BTreeMap::<u64, Self>::new();
        let files: Vec<_> = snapshot.files.iter().cloned().collect();
        for file in files {
            let mut stream = read_file(root, snapshot.schema(), &file, &options).await?;
            while let Some(batch) = stream.next_batch().await? {
                let keys = batch.rows.column(0).as_binary::<i32>().iter().flatten();
                for key in keys.filter_map(FileKey::parse) {
                    if let Some(group) = group_of(key.name) {
                        groups.entry(group).or_default().add(&key);
                    }
                }
            }
        }
        Ok(groups)
    }

    fn add(&mut self, key: &FileKey<'_>) {
        if self.records.is_empty() {
            self.name = String::from_utf8_lossy(key.name).into_owned();
        }
        self.is_mixed |= !self.records.insert(key.record) || self.name.as_bytes() != key.name;
        self.sum = self.sum.wrapping_add(key.checksum());
    }

    pub(super) fn history(&self) -> History {
        if self.is_mixed {
            return History::unknown();
        }
        let mut ranges = Vec::new();
        for record in &self.records {
            extend(&mut ranges, (record, record + 1));
        }
        History::recovered(ranges, self.sum)
    }
}

/// The stored rows of the files with these tags. Replayed rejects have a table version as their tag, and count for the file
/// whose name they have in `names`.
pub(super) async fn rows_by_tag(
    root: &TableRoot,
    snapshot: &TableSnapshot,
    tags: &BTreeSet<u64>,
    names: &BTreeMap<&[u8], u64>,
) -> Result<BTreeMap<u64, FileRows>> {
    if tags.is_empty() {
        return Ok(BTreeMap::new());
    }
    FileRows::scan(root, snapshot, |name| match tag_of(name)? {
        tag if tags.contains(&tag) => Some(tag),
        tag if tag <= snapshot.version.0 => names.get(&name[..name.len() - DIGITS - 1]).copied(),
        _ => None,
    })
    .await
}

/// Those of the tags under which an append table has rows. It reads the keys of all rows.
///
/// # Errors
/// Storage failures.
pub async fn stored_tags(
    root: &TableRoot,
    snapshot: &TableSnapshot,
    tags: &BTreeSet<u64>,
) -> Result<BTreeSet<u64>> {
    Ok(
        Box::pin(rows_by_tag(root, snapshot, tags, &BTreeMap::new()))
            .await?
            .into_keys()
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_follows_the_uncompressed_name() {
        assert_eq!(tagged_name("a.csv.gz", 255), "a.csv\u{1}00000000000000ff");
        assert_eq!(tag_of(tagged_name("a.csv", 255).as_bytes()), Some(255));
        assert_eq!(tag_of(b"a.00000000000000ff"), None);
    }
}
