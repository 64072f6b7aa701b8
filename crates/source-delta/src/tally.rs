//! Groups the changes of a feed by key, in a temporary file once they exceed a few megabytes.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use arrow::array::ArrayRef;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use xxhash_rust::xxh3::xxh3_128;

/// Keys are divided by their hash, and one bucket is sorted at a time.
const BUCKETS: usize = 256;
const ENTRY_BYTES: usize = 32;
/// A bucket is written in blocks of this size.
const BLOCK_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Added,
    /// With the number of the removed row.
    Removed(usize),
    /// The source has the row after all changes.
    Remaining,
}

/// One row of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub(crate) key: u128,
    pub(crate) version: i64,
    pub(crate) kind: Kind,
}

impl Entry {
    pub(crate) fn remaining(key: u128) -> Self {
        Self {
            key,
            version: i64::MAX,
            kind: Kind::Remaining,
        }
    }

    fn encode(self, bytes: &mut Vec<u8>) {
        let kind = match self.kind {
            Kind::Added => 0,
            Kind::Remaining => 1,
            Kind::Removed(number) => number as u64 + 2,
        };
        bytes.extend(self.key.to_le_bytes());
        bytes.extend(self.version.to_le_bytes());
        bytes.extend(kind.to_le_bytes());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (key, bytes) = bytes.split_first_chunk()?;
        let (version, bytes) = bytes.split_first_chunk()?;
        Some(Self {
            key: u128::from_le_bytes(*key),
            version: i64::from_le_bytes(*version),
            kind: match u64::from_le_bytes(*bytes.first_chunk()?) {
                0 => Kind::Added,
                1 => Kind::Remaining,
                number => Kind::Removed(usize::try_from(number - 2).ok()?),
            },
        })
    }
}

#[derive(Clone, Default)]
struct Bucket {
    /// The offsets of its blocks in the file.
    blocks: Vec<u64>,
    unwritten: Vec<u8>,
}

pub(crate) struct Tally {
    directory: PathBuf,
    file: Option<File>,
    buckets: Vec<Bucket>,
}

impl Tally {
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            file: None,
            buckets: vec![Bucket::default(); BUCKETS],
        }
    }

    pub(crate) fn push(&mut self, entry: Entry) -> io::Result<()> {
        let bucket = &mut self.buckets[(entry.key >> 64) as usize % BUCKETS];
        entry.encode(&mut bucket.unwritten);
        if bucket.unwritten.len() < BLOCK_BYTES {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(&self.directory)?),
        };
        bucket.blocks.push(file.seek(SeekFrom::End(0))?);
        file.write_all(&bucket.unwritten)?;
        bucket.unwritten.clear();
        Ok(())
    }

    /// Visits the entries of each key, ordered by version.
    pub(crate) fn for_each_key(&self, mut visit: impl FnMut(&[Entry])) -> io::Result<()> {
        let mut block = vec![0; BLOCK_BYTES];
        for bucket in &self.buckets {
            let mut entries: Vec<_> = decoded(&bucket.unwritten).collect();
            for (offset, mut file) in bucket.blocks.iter().zip(self.file.iter().cycle()) {
                file.seek(SeekFrom::Start(*offset))?;
                file.read_exact(&mut block)?;
                entries.extend(decoded(&block));
            }
            entries.sort_unstable();
            entries.chunk_by(|a, b| a.key == b.key).for_each(&mut visit);
        }
        Ok(())
    }
}

/// The hash of each row, as the key of its entry.
pub(crate) fn row_hashes(columns: &[ArrayRef]) -> Result<Vec<u128>, ArrowError> {
    let fields = columns
        .iter()
        .map(|column| SortField::new(column.data_type().clone()));
    let rows = RowConverter::new(fields.collect())?.convert_columns(columns)?;
    Ok(rows.iter().map(|row| xxh3_128(row.as_ref())).collect())
}

fn decoded(bytes: &[u8]) -> impl Iterator<Item = Entry> {
    bytes.chunks(ENTRY_BYTES).filter_map(Entry::decode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_come_back_by_key_and_version_after_they_were_written() {
        let directory = tempfile::tempdir().unwrap();
        let mut tally = Tally::new(directory.path());
        let entries = |number: usize| {
            let key = (number as u128 % 3) << 64 | number as u128;
            let entry = |version, kind| Entry { key, version, kind };
            [
                entry(1, Kind::Added),
                entry(2, Kind::Removed(number)),
                Entry::remaining(key),
            ]
        };
        for part in [2, 0, 1] {
            (0..5000).for_each(|number| tally.push(entries(number)[part]).unwrap());
        }
        assert!(
            tally
                .buckets
                .iter()
                .all(|own| own.unwritten.len() < BLOCK_BYTES)
        );
        let mut found = Vec::new();
        tally.for_each_key(|own| found.push(own.to_vec())).unwrap();
        found.sort_by_key(|own| own[0].key as u64);
        assert_eq!(found, (0..5000).map(entries).collect::<Vec<_>>());
    }
}
