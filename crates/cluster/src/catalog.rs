//! The catalog file: where readers, which take no lock, find the tables of a directory. It is a [journal].

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result, SharedMap, WriterId};
use tidegate_delta::store::{StepHook, StepKind};

use crate::journal::{self, Journal, step};
use crate::metadata::{SpecSummary, State, TableId, TableState, TableStatus};

const FORMAT: u32 = 1;
const CATALOG_FILE: &str = "catalog.json";
const NEW_CATALOG_FILE: &str = "catalog.json.new";

/// A table that readers may open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogTable {
    /// The name.
    pub name: String,
    /// The id.
    pub id: TableId,
    /// The root: a path below the lake's root, or a URL.
    pub location: String,
    /// The summary of its spec, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<SpecSummary>,
}

/// The tables of a directory, in name order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// Format of this file.
    pub format: u32,
    /// Id of the log that attempts carry.
    pub writer: WriterId,
    /// The tables.
    pub tables: Vec<CatalogTable>,
}

/// Some tables by name; none for one that was dropped.
type Changes = BTreeMap<String, Option<CatalogTable>>;

/// Keeps the catalog of a metadata directory current.
#[derive(Debug, Default)]
pub struct CatalogWriter {
    journal: Journal,
    /// The tables as the file has them; none if that is unknown.
    written: Option<SharedMap<TableId, Arc<TableState>>>,
}

impl CatalogWriter {
    /// Writes the tables that have changed, durably.
    ///
    /// # Errors
    /// An I/O error.
    pub fn write(
        &mut self,
        directory: &Path,
        state: &State,
        hook: Option<&Arc<dyn StepHook>>,
    ) -> Result<()> {
        let path = directory.join(CATALOG_FILE);
        let is_current = match self.written.take() {
            Some(written) => (self.append(&path, &changes(&written, state), hook))
                .map_err(|e| Error::io(path.display(), e))?,
            // A damaged catalog is replaced like an old one.
            None => Catalog::read(directory).ok().flatten() == Some(Catalog::of(state)),
        };
        if !is_current {
            let bytes = Catalog::of(state).write(directory, hook)?;
            self.journal.note_replaced(bytes);
        }
        self.written = Some(state.tables.clone());
        Ok(())
    }

    /// Returns false if the file must be replaced instead.
    fn append(
        &mut self,
        path: &Path,
        changes: &Changes,
        hook: Option<&Arc<dyn StepHook>>,
    ) -> io::Result<bool> {
        if changes.is_empty() {
            return Ok(true);
        }
        match self.journal.append(path, changes)? {
            Some(file) => step(hook, StepKind::Sync, path, 0, || file.sync_all()).map(|()| true),
            None => Ok(false),
        }
    }
}

fn changes(written: &SharedMap<TableId, Arc<TableState>>, state: &State) -> Changes {
    let mut changes = Changes::new();
    for (id, old, new) in written.diff(&state.tables) {
        let [old, new] = [old, new].map(|table| CatalogTable::of(id, table?));
        if let Some(old) = old.as_ref().filter(|old| Some(*old) != new.as_ref()) {
            // Another table may have taken its name.
            changes.entry(old.name.clone()).or_default();
        }
        if let Some(new) = new.filter(|new| Some(new) != old.as_ref()) {
            changes.insert(new.name.clone(), Some(new));
        }
    }
    changes
}

impl CatalogTable {
    /// None unless the table has a version, and is not being dropped.
    #[must_use]
    pub fn of(id: &TableId, table: &TableState) -> Option<Self> {
        let is_dropping = matches!(table.status, TableStatus::Dropping { .. });
        (table.head.is_some() && !is_dropping).then(|| Self {
            name: table.name.clone(),
            id: id.clone(),
            location: table.location.clone(),
            summary: table.summary,
        })
    }
}

impl Catalog {
    /// The tables of a state that have a version.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let ids = state.names.values();
        let tables = ids.filter_map(|id| CatalogTable::of(id, state.tables.get(id)?));
        Self {
            format: FORMAT,
            writer: state.writer,
            tables: tables.collect(),
        }
    }

    /// A table by name.
    #[must_use]
    pub fn table(&self, name: &str) -> Option<&CatalogTable> {
        self.tables.iter().find(|table| table.name == name)
    }

    /// Reads the catalog of a metadata directory; none where there is no file.
    ///
    /// # Errors
    /// `CORRUPT` when the file is no catalog, or an I/O error.
    pub fn read(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join(CATALOG_FILE);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(Error::io(path.display(), e)),
        };
        let (mut catalog, changes): (Self, Vec<Changes>) = journal::parse(&bytes)
            .map_err(|e| Error::corrupt(format!("catalog {}", path.display())).with_source(e))?;
        crate::format::check_stored(path.display(), catalog.format, FORMAT)?;
        let tables = catalog.tables.into_iter();
        let mut tables: Changes = tables.map(|own| (own.name.clone(), Some(own))).collect();
        tables.extend(changes.into_iter().flatten());
        catalog.tables = tables.into_values().flatten().collect();
        Ok(Some(catalog))
    }

    /// Replaces the catalog of a metadata directory, durably. Returns its size.
    fn write(&self, directory: &Path, hook: Option<&Arc<dyn StepHook>>) -> Result<usize> {
        let (path, new) = (
            directory.join(CATALOG_FILE),
            directory.join(NEW_CATALOG_FILE),
        );
        let bytes = serde_json::to_vec_pretty(self)
            .map_err(|e| Error::internal("the catalog cannot be written").with_source(e))?;
        let run = || -> io::Result<()> {
            let count = bytes.len() as u64;
            let mut file = None;
            step(hook, StepKind::CreateTemporary, &new, 0, || {
                file = Some(File::create(&new)?);
                Ok(())
            })?;
            let Some(mut file) = file else { return Ok(()) };
            step(hook, StepKind::Append, &new, count, || {
                file.write_all(&bytes)
            })?;
            step(hook, StepKind::Sync, &new, 0, || file.sync_all())?;
            step(hook, StepKind::Rename, &path, 0, || fs::rename(&new, &path))?;
            step(hook, StepKind::SyncDirectory, directory, 0, || {
                File::open(directory)?.sync_all()
            })
        };
        run().map_err(|e| Error::io(path.display(), e))?;
        Ok(bytes.len())
    }
}
