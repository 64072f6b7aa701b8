//! Asks a table's ledger which records of a batch's files it lacks.
//!
//! The listing has already left out the files whose stamps or digests are known, and `moves` those that were merely archived. The
//! remaining ones are new, have grown or changed, or were rotated, which [`FileLedger`] decides as it does for `apply`.

use std::collections::BTreeSet;

use tidegate_apply::{FileAdmission, SourceFile, changed_file};
use tidegate_change::spec::TableMode;
use tidegate_change::stop::BatchOwner;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_decode::{FileProfile, uncompressed_name};
use tidegate_engine::StopNotes;
use tidegate_engine::embedded::ledger_keys;
use tidegate_engine::files::{
    FileEntry, FileLedger, FileSighting, FileStanding, FileVerdict, LedgerAddition,
};
use tidegate_stream::host::blocking;
use tidegate_stream::session::Delivery;

use crate::FileReader;
use crate::ledger::{Ledger, file_entry};
use crate::listing::Landed;

/// A file, or its part for one table, that the table's ledger does not list in this version.
pub(crate) struct PlannedFile {
    pub(crate) landed: Landed,
    /// The source table of the part, or empty if the file is not mixed.
    pub(crate) source: String,
    pub(crate) file: SourceFile,
    /// The entries of its stamp, its digest and its ending.
    pub(crate) entries: Vec<String>,
}

/// A file as a ledger sees it. The parts of a mixed file have different places.
pub(crate) fn sighting(source: &str, file: &SourceFile) -> FileSighting {
    FileSighting::new(
        &Vec::from_iter(Some(source).filter(|name| !name.is_empty())),
        file,
    )
}

/// The entries of some files, of the files that they may have been, and of the files that their earlier versions became.
fn related_entries(ledger: &Ledger, files: &[PlannedFile]) -> Result<Vec<FileEntry>> {
    let mut entries = Vec::new();
    for PlannedFile {
        landed,
        source,
        file,
        ..
    } in files
    {
        let names = BTreeSet::from([landed.name.as_str(), uncompressed_name(&landed.name)]);
        let mut births = BTreeSet::from_iter(file.trace.map(|trace| trace.birth));
        for name in &names {
            let own = ledger.file_entries(name, source)?;
            births.extend(own.iter().map(|entry| entry.trace.birth));
            entries.extend(own);
        }
        for name in ledger.names_with(&births).difference(&names) {
            entries.extend(ledger.file_entries(name, source)?);
        }
    }
    Ok(entries)
}

impl FileReader<'_> {
    /// Adds the files that a table lacks to its delivery, and returns the entries of all.
    pub(crate) async fn admit_all(
        &mut self,
        table: &str,
        delivery: &mut Delivery,
        files: Vec<PlannedFile>,
    ) -> Result<Vec<String>> {
        if !self.session.host.keeps_order() {
            delivery
                .files
                .extend(files.iter().map(|planned| planned.file.clone()));
            return Ok(files
                .into_iter()
                .flat_map(|planned| planned.entries)
                .collect());
        }
        self.ensure_ledger(table, &delivery.keys).await?;
        let host = self.session.host.clone();
        let tables = host.sink.tables();
        let (snapshot, spec) = host.sink.latest(table).await?;
        let keys = ledger_keys(tables, table, &snapshot).await?;
        let known = related_entries(self.loaded_ledger(table)?, &files)?;
        let order = known.iter().map(|entry| entry.order).max().unwrap_or(0) + 1;
        let ledger = FileLedger::new(keys.clone(), &spec, 0, known);

        let is_direct = self.session.transform_of(table).is_none();
        let sight = |planned: &PlannedFile| sighting(&planned.source, &planned.file);
        let sources = Vec::from_iter(files.iter().map(|planned| planned.file.clone()));
        let mut sightings = Vec::from_iter(files.iter().map(sight));
        let workers = is_direct.then_some((&*tables.options.workers, table));
        Box::pin(ledger.read_unknown(&sources, &mut sightings, workers)).await?;
        let standings = ledger.recognize(&sightings);

        let owner = BatchOwner::Pipeline(self.session.spec.name().to_owned());
        let accepted = Box::pin(StopNotes::new(tables, table).accepted_for(&owner)).await?;
        let overwrites = self.session.spec.reading.allow_overwrites;
        let (mut entries, mut stops) = (Vec::new(), Vec::new());
        for ((planned, sighting), standing) in files.into_iter().zip(&sightings).zip(standings) {
            let PlannedFile {
                landed,
                source,
                file,
                ..
            } = &planned;
            let is_accepted = overwrites == Some(true)
                || accepted.contains(WarningCode::ChangedFile.as_str(), &file.name);
            let overlap = ledger.overlap(standing, (file, sighting)).await?;
            let mut verdict = ledger.decide(sighting, standing, overlap, is_accepted);
            let caveat = ledger.caveat(&file.name, overlap, is_accepted);
            if let (Some(warning), None) = (caveat, overwrites) {
                delivery.view_counts.warn(warning);
            }
            let is_listed = self
                .loaded_ledger(table)?
                .has_any_version(&landed.name, source);
            let is_overwritten = standing
                .entry()
                .map_or(is_listed, |entry| entry.place == sighting.place);
            let is_unknown_version = is_listed && !ledger.knows_place(sighting);

            if self.session.options.force {
                verdict = ledger.force(sighting, host.sink.options().random.next_u64());
            } else if is_overwritten && overwrites == Some(false) {
                verdict = FileVerdict::Skip(None);
            } else if let FileVerdict::Apply(admission, entry) = &mut verdict
                && is_unknown_version
                && standing == FileStanding::New
            {
                Box::pin(self.continue_listed(table, &planned, (spec.mode, is_direct), admission))
                    .await?;
                entry.replaces = admission.applied_bytes == 0 && spec.mode != TableMode::Append;
            }

            let entry = match verdict {
                // The rows of a query no longer show their file, so the table cannot compare them.
                FileVerdict::Apply(admission, _) if admission.is_revision && !is_direct => {
                    stops.push(changed_file(&file.name));
                    None
                }
                FileVerdict::Stop => {
                    stops.push(changed_file(&file.name));
                    None
                }
                FileVerdict::Skip(entry) => entry,
                FileVerdict::Apply(admission, entry) => {
                    // The listing must no longer take the replaced versions for applied ones.
                    if entry.replaces && source.is_empty() {
                        entries.push(self.loaded_ledger(table)?.next_revision(&landed.name));
                    }
                    delivery.files.push(SourceFile {
                        admission,
                        ..file.clone()
                    });
                    Some(entry)
                }
            };
            entries.extend(entry.map(|entry| file_entry(&landed.name, source, entry, order)));
            entries.extend(planned.entries);
        }

        self.session.stops().check(table, &stops).await?;
        delivery.view_counts.extend_commit(LedgerAddition {
            keys,
            entries: Vec::new(),
            seen: snapshot.version,
            relies_on: None,
        });
        Ok(entries)
    }

    /// Handles a new version of a file that has only the stamps and digests of a release before protocol 13.
    async fn continue_listed(
        &mut self,
        table: &str,
        planned: &PlannedFile,
        (mode, is_direct): (TableMode, bool),
        admission: &mut FileAdmission,
    ) -> Result<()> {
        // Such a table has checksums of the file's records, by which it finds growth and corrections itself.
        if mode == TableMode::Append && is_direct {
            return Ok(());
        }
        let (landed, ledger) = (planned.landed.clone(), self.loaded_ledger(table)?);
        let prefix = ledger.version_prefix(&landed.name, &planned.source);
        let lengths = ledger
            .stamped_lengths(&prefix)
            .filter(|bytes| *bytes < landed.bytes);
        if let Some(bytes) = lengths
            .max()
            .filter(|_| planned.source.is_empty() && uncompressed_name(&landed.name) == landed.name)
        {
            let file = planned.file.clone();
            let (digest, profile) = blocking(move || {
                Ok((
                    landed.start_digest(bytes)?,
                    FileProfile::of(&|| file.open(), [bytes].into(), false)?,
                ))
            })
            .await?;
            if let Some(start) = profile
                .starts
                .get(&bytes)
                .filter(|_| ledger.has_version(&prefix, &digest, None))
            {
                admission.applied_bytes = start.whole_bytes;
                return Ok(());
            }
        }

        admission.is_repeat = true;
        if mode == TableMode::Append {
            let message = "an earlier release applied another version of this file, and kept nothing to compare its records \
                           with, so all were added; if it is a correction, delete the earlier rows";
            let warning =
                Warning::new(WarningCode::FileNameReused, message).at(&*planned.file.name);
            self.session.warn(Some(table), warning).await?;
        }
        Ok(())
    }

    /// Creates a table with these keys if it does not exist, and loads its ledger.
    pub(crate) async fn ensure_ledger(&mut self, table: &str, keys: &[String]) -> Result<()> {
        if self.session.stored(table).is_none() {
            self.session.ensure_table(table, keys).await?;
            self.load_ledger(table).await?;
        }
        self.loaded_ledger(table).map(drop)
    }

    fn loaded_ledger(&self, table: &str) -> Result<&Ledger> {
        self.ledgers.get(table).ok_or_else(unloaded)
    }
}

pub(crate) fn unloaded() -> Error {
    Error::new(
        Code::Unavailable,
        "failed to load the list of applied files",
    )
}
