//! Temporary storage for index entries that exceed the memory budget.

use std::sync::Arc;

use object_store::local::LocalFileSystem;
use object_store::path::Path;
use tidegate_change::{Error, Result};
use tidegate_index::Spill;

use crate::resources::spill::SpillDirectory;

/// Where index changes go beyond their share of memory; None where the attempt may not spill.
pub(crate) fn run_spill(directory: &SpillDirectory, memory_bytes: usize) -> Result<Option<Spill>> {
    let Some(path) = directory.path() else {
        return Ok(None);
    };
    let prefix = Path::from_absolute_path(path.join("index")).map_err(|e| {
        Error::internal(format!("temporary file {}: is no path", path.display())).with_source(e)
    })?;
    Ok(Some(Spill {
        store: Arc::new(LocalFileSystem::new()),
        prefix,
        memory_bytes,
    }))
}
