//! The inputs of a task, fetched ahead in waves.
//!
//! Reading a file takes several requests, one after another: its deletion vector, its footer, its keys and its rows. On a
//! store that is 30 ms away, that merges six small files a second. So the vectors and the small files of many groups are
//! fetched concurrently, each file with one request, and then read from memory.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use object_store::memory::InMemory;
use tidegate_change::{Error, Result};
use tidegate_delta::{TableRoot, dv};

use super::file_runs::InputFile;
use super::rewrite::RewriteGroup;
use crate::events::ranges::key::KeyRange;
use crate::maintenance::key_map::FileRows;
use crate::resources::limits::Limits;
use crate::resources::spill::batched;
use crate::table::TableView;

/// Larger files are read in ranges, one row group at a time.
const FETCHED_BYTES_MAX: usize = 4 << 20;
/// The most bytes that a wave fetches, however much memory there is.
const WAVE_BYTES_MAX: usize = 64 << 20;
const CONCURRENT_FETCHES: usize = 32;

/// Divides groups into waves, whose small files fit in memory together.
pub(super) fn waves<'a>(groups: &'a [RewriteGroup], limits: &Limits) -> Vec<Vec<&'a RewriteGroup>> {
    let bytes = |group: &&RewriteGroup| {
        let held = |input: &FileRows| fetched_bytes(input).unwrap_or(FETCHED_BYTES_MAX);
        group.inputs.iter().map(held).sum()
    };
    batched(groups.iter().collect(), bytes, wave_bytes(limits))
}

/// The inputs of a wave's groups in order, of which only the rows with these keys are read.
///
/// # Errors
/// Failures of storage; `CORRUPT` for a truncated file.
pub(super) async fn fetch(
    table: &TableView,
    wave: &[&RewriteGroup],
    keys: &Arc<KeyRange>,
    limits: &Limits,
) -> Result<Vec<InputFile>> {
    let inputs: Vec<&FileRows> = wave.iter().flat_map(|group| &group.inputs).collect();
    let files: Vec<_> = inputs.iter().map(|input| Arc::clone(&input.file)).collect();
    let mut vectors = Vec::with_capacity(files.len());
    for files in dv::groups(&files) {
        vectors.extend(dv::of_files(&table.root, files).await?);
    }

    let memory = TableRoot::new(Arc::new(InMemory::new()), table.root.path().clone());
    let mut free = wave_bytes(limits);
    let mut fetches = Vec::new();
    let mut opened = Vec::with_capacity(inputs.len());
    for (input, dead) in inputs.into_iter().zip(vectors) {
        let root = match fetched_bytes(input).filter(|bytes| *bytes <= free) {
            Some(bytes) => {
                free -= bytes;
                fetches.push(copy(&table.root, &memory, input, bytes));
                &memory
            }
            None => &table.root,
        };
        opened.push(InputFile {
            root: root.clone(),
            file: Arc::clone(&input.file),
            dead: Arc::new(dead),
            rows: input.rows.clone(),
            keys: Arc::clone(keys),
        });
    }
    let fetches = stream::iter(fetches).buffer_unordered(CONCURRENT_FETCHES);
    fetches.try_collect::<()>().await?;
    Ok(opened)
}

fn wave_bytes(limits: &Limits) -> usize {
    limits.open_files_bytes().min(WAVE_BYTES_MAX)
}

/// The size of a file that is fetched whole. One with later floors needs another file of the store, so it is read there.
fn fetched_bytes(input: &FileRows) -> Option<usize> {
    let bytes = usize::try_from(input.file.size).ok()?;
    (bytes <= FETCHED_BYTES_MAX && matches!(input.file.floors(), Ok(None))).then_some(bytes)
}

async fn copy(from: &TableRoot, to: &TableRoot, input: &FileRows, size: usize) -> Result<()> {
    let path = input.file.relative_path()?;
    let bytes = from.read(&path).await?;
    if bytes.len() < size {
        let found = bytes.len();
        let message = format!("file {path}: expected {size} bytes, found {found}");
        return Err(Error::corrupt(message));
    }
    to.write(&path, bytes).await
}
