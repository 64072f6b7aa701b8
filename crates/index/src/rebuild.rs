//! An index from the table itself: its rows and tombstones, sorted by hash in bounded memory.

use futures::stream::{Stream, TryStreamExt};
use tidegate_change::key::{IndexHash, KeySpan};
use tidegate_change::{Error, Result};

use crate::entry::{FileRef, FileTable, RawEntry, StoredHash};
use crate::locate::Index;
use crate::manifest::{IndexManifest, RunNames};
use crate::merge::{Doubles, Merger, Source};
use crate::sort::{Sorter, Spill};
use crate::writer::{Order, write_merged};

/// Rows of one file, or tombstones of one state file.
#[derive(Clone, Debug)]
pub struct KeyRows {
    /// The file.
    pub file: FileRef,
    /// Positions in the file, deleted rows counted but not among them.
    pub rows: Vec<u32>,
    /// Hashes of their keys.
    pub hashes: Vec<IndexHash>,
    /// The span of the keys, if they are for a shard.
    pub keys: Option<KeySpan>,
}

/// Makes the index of a table version from its rows, as the only run of a new manifest.
///
/// `rows` yields the live rows of all data files, in any order, and then the tombstones of all state files, in
/// the order of their commits and without purged ones. A row beats a tombstone of its key, a later tombstone an
/// earlier one. The old index is only asked for store and seed; its runs may be lost.
///
/// # Errors
/// `CORRUPT` when two live rows have one key (invariant 4), what `rows` yields, and what the stores say.
pub async fn rebuild(
    old: &Index,
    rows: impl Stream<Item = Result<KeyRows>>,
    spill: Spill,
    names: &mut RunNames,
) -> Result<IndexManifest> {
    let mut keys: Option<KeySpan> = None;
    let cover = |part: &KeyRows| keys = keys.into_iter().chain(part.keys).reduce(KeySpan::union);
    let (merger, entries) = sorted_rows(rows.inspect_ok(cover), spill).await?;
    let order = Order {
        path: names.next_path(),
        keys,
        level: 0,
        entries_max: entries,
        is_oldest: true,
        inline_bytes_max: 0,
    };
    let run = write_merged(merger, old.target(), order, None).await?;
    let mut manifest = old.manifest().cleared();
    manifest.runs.extend(run);
    Ok(manifest)
}

/// One entry for each key of the table, and the number of entries that were sorted.
pub(crate) async fn sorted_rows(
    rows: impl Stream<Item = Result<KeyRows>>,
    spill: Spill,
) -> Result<(Merger, u64)> {
    let mut sorter = Sorter::new(Some(spill));
    let mut files = FileTable::default();
    let mut rows = std::pin::pin!(rows);
    while let Some(part) = rows.try_next().await? {
        if part.rows.len() != part.hashes.len() {
            return Err(Error::internal("index: rows and hashes differ in number"));
        }
        let code = files.code(&part.file);
        for (row, hash) in part.rows.into_iter().zip(part.hashes) {
            let hash = StoredHash::of(hash);
            sorter.push(RawEntry { hash, code, row });
        }
        sorter.relieve().await?;
    }
    let entries = crate::format::wide(sorter.len());
    let source = Source::sorted(sorter.finish().await?, &files, Doubles::Settled);
    Ok((Merger::new(vec![source]), entries))
}
