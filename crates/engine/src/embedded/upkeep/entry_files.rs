//! The files that a table has in its `iceberg_location`, outside its own directory.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use tidegate_apply::erasure::{Erasures, Search};
use tidegate_change::{Code, Error, Result, TableSpec, Warning, WarningCode};
use tidegate_cluster::Stores;
use tidegate_cluster::coordinator::ClusterAccess;
use tidegate_cluster::metadata::replicated::Member;
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_iceberg::{Entry, EntryLocation, shared_location_warning};

use super::iceberg::ever_had_iceberg;
use super::{has_warning, spec_of};
use crate::embedded::TableEngine;
use crate::lake::Lake;
use crate::reader::Reader;

const CONCURRENT_DELETES: usize = 16;

/// Keeps the directories of Iceberg entries apart from the tables, and deletes their expired files.
#[derive(Clone, Debug)]
pub(crate) struct EntryFiles {
    pub lake: Lake,
    pub member: Arc<Member>,
    pub cluster: Arc<ClusterAccess>,
}

impl EntryFiles {
    /// Fails if a spec's `iceberg_location` is outside the lake, or would put an entry at a Delta table.
    pub(crate) fn check_entry_location(&self, spec: &TableSpec) -> Result<()> {
        self.entry_directory(&spec.name, spec).map(drop)
    }

    /// The location of a new table. Fails if purging its own or another table's Iceberg entry could delete a table.
    pub(crate) async fn new_table_location(&self, spec: &TableSpec) -> Result<String> {
        self.check_entry_location(spec)?;
        let location = self
            .lake
            .confine(spec.location.as_deref().unwrap_or(&spec.name))?;
        self.check_outside_entries(&location).await?;
        Ok(location)
    }

    /// Fails if purging another table's Iceberg entry would delete a table at this location.
    pub(crate) async fn check_outside_entries(&self, location: &str) -> Result<()> {
        for table in self.tables_named_in(location) {
            let snapshot = match self.cluster.known_snapshot(&table).await {
                Err(error) if error.code() == Code::TableNotFound => continue,
                snapshot => snapshot?,
            };
            let spec = spec_of(&table, &snapshot)?;
            let Some(base) = spec.entry_base() else {
                continue;
            };
            let directory = EntryLocation::directory_of(&self.lake.confine(base)?, &table);
            if contains(&directory, location) {
                let message = format!(
                    "location {location}: purging the Iceberg entry of table {table} would delete it"
                );
                return Err(Error::new(Code::InvalidLocation, message)
                    .with_hint(format!("choose a location outside {base}")));
            }
        }
        Ok(())
    }

    /// The tables whose entries could contain a location, because an entry's directory ends with its table's name.
    fn tables_named_in(&self, location: &str) -> Vec<String> {
        let path = format!("{location}/");
        let mut names = Vec::new();
        let state = self.member.state();
        for table in state.tables.values() {
            let suffix = EntryLocation::directory_of("", &table.name);
            if table.location != location && path.contains(&format!("{suffix}/")) {
                names.push(table.name.clone());
            }
        }
        names
    }

    /// The directory of a table's Iceberg entries, if it is separate.
    pub(super) fn entry_directory(&self, table: &str, spec: &TableSpec) -> Result<Option<String>> {
        let Some(base) = spec.entry_base() else {
            return Ok(None);
        };
        let base = self
            .lake
            .confine(base)
            .map_err(|error| error.context("iceberg_location"))?;
        let directory = EntryLocation::directory_of(&base, table);
        let state = self.member.state();
        let new_location = match state.table_named(table) {
            Some(_) => None,
            None => Some(
                self.lake
                    .confine(spec.location.as_deref().unwrap_or(table))?,
            ),
        };
        let mut locations = state
            .tables
            .values()
            .map(|known| &known.location)
            .chain(&new_location);
        if let Some(location) = locations
            .find(|location| contains(location, &directory) || contains(&directory, location))
        {
            let message =
                format!("iceberg_location: {directory} overlaps the Delta table at {location}");
            return Err(Error::new(Code::InvalidLocation, message)
                .with_hint("set iceberg_location to a directory without tables"));
        }
        Ok(Some(directory))
    }

    /// Whether entries stay at the Delta table although the spec leaves their location to the default. Earlier releases
    /// put them there, and an operator who acknowledged the warning may depend on credentials that the catalog vends.
    pub(super) async fn keeps_shared_location(
        root: &TableRoot,
        snapshot: &TableSnapshot,
        spec: &TableSpec,
        entries: &[Entry],
    ) -> Result<bool> {
        if spec.iceberg_location.is_some() {
            return Ok(false);
        }
        Ok(!has_warning(snapshot, WarningCode::SharedIcebergLocation)?
            && EntryLocation::is_shared(root, entries).await?)
    }

    /// Deletes the copies of the metadata files that the table no longer has, and returns their number.
    pub(crate) async fn expire_entry_files(&self, table: &str) -> Result<u64> {
        if !ever_had_iceberg(&*self.cluster.known_snapshot(table).await?) {
            return Ok(0);
        }
        let (_, state) = self.cluster.known_table_named(table).await?;
        let root = self.lake.open(&state.location)?;
        let mut count = 0;
        for separate in self.lake.entry_locations(&state.location).await? {
            let expired = separate.expired_files(&root).await?;
            delete_all(&separate.root, &expired).await?;
            count += expired.len() as u64;
        }
        Ok(count)
    }
}

impl TableEngine {
    /// Withdraws `SHARED_ICEBERG_LOCATION` once the table's entries have moved.
    pub(super) async fn note_moved_entries(&self, table: &str) -> Result<()> {
        let code = WarningCode::SharedIcebergLocation;
        let snapshot = self.cluster().known_snapshot(table).await?;
        if !ever_had_iceberg(&snapshot) || !has_warning(&snapshot, code)? {
            return Ok(());
        }
        let spec = spec_of(table, &snapshot)?;
        let (_, state) = self.cluster().known_table_named(table).await?;
        let root = self.lake().open(&state.location)?;
        // ORDER: an entry that has not moved yet would stay, because the warning would look acknowledged.
        if shared_location_warning(&spec).is_some()
            || EntryLocation::is_shared(&root, &Entry::wanted(table, &spec)).await?
        {
            return Ok(());
        }
        let has_ended = |warning: &Warning| warning.is(code);
        self.coordinator.notes.withdraw(table, &has_ended).await?;
        self.after_commit(table).await;
        Ok(())
    }
}

impl Reader {
    /// Adds the table's current and former Iceberg locations to a search. Their files hold no rows, and must be newer
    /// than the last erasure, as the log must.
    pub(crate) async fn search_entry_files(
        &self,
        table: &str,
        snapshot: &TableSnapshot,
        mut search: Search,
    ) -> Result<Search> {
        if !ever_had_iceberg(snapshot) {
            return Ok(search);
        }
        let first_kept = Erasures::of(snapshot)?
            .last_start()
            .map_or(0, |start| start.version);
        for separate in self.lake.entry_locations(&self.location(table)?).await? {
            let paths = separate.files().await?;
            search.files += paths.len() as u64;
            let mut outdated = 0;
            for path in &paths {
                match separate.version_of(path).await? {
                    Some(version) if version.0 < first_kept => outdated += 1,
                    Some(_) => break,
                    None => {}
                }
            }
            if outdated > 0 {
                search.findings_count += outdated;
                search.findings.push(format!(
                    "metadata in {}, which is older than the erasure",
                    separate.directory
                ));
            }
        }
        Ok(search)
    }
}

impl Lake {
    pub(super) fn entry_location(
        &self,
        directory: String,
        table_location: &str,
    ) -> Result<EntryLocation> {
        Ok(EntryLocation {
            root: self.open(&directory)?,
            url: self.url(&directory),
            table_url: self.url(table_location),
            directory,
        })
    }

    async fn entry_locations(&self, table_location: &str) -> Result<Vec<EntryLocation>> {
        let directories = EntryLocation::recorded(&self.open(table_location)?).await?;
        directories
            .into_iter()
            .map(|directory| self.entry_location(directory, table_location))
            .collect()
    }

    pub(super) async fn delete_entry_files(&self, table_location: &str) -> Result<()> {
        for separate in self.entry_locations(table_location).await? {
            let paths = separate.files().await?;
            delete_all(&separate.root, &paths).await?;
            self.remove_empty_directories(&separate.directory)?;
        }
        Ok(())
    }
}

async fn delete_all(root: &TableRoot, paths: &[String]) -> Result<()> {
    let deletes: Vec<_> = paths.iter().map(|path| root.delete(path)).collect();
    stream::iter(deletes)
        .buffer_unordered(CONCURRENT_DELETES)
        .try_collect()
        .await
}

/// Whether a path is a directory or is below it.
fn contains(directory: &str, path: &str) -> bool {
    let rest = path.strip_prefix(directory);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
