//! Leaves the files that a table has out of a batch, and gives the rest an id.
//!
//! One batch id loads its files in *rounds*. Suppose that `day-1` has applied `a.csv`, and that `b.csv` arrives late. With
//! `new_files`, the next submission commits only `b.csv`, as the batch `day-1#2`. A derived id takes a further round when its
//! content returns to a path that has had other content. If nothing is due, the submission repeats the last round.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_apply::{FileAdmission, NameKey, SourceFile, changed_file, stored_tags};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::source::InputOrder;
use tidegate_change::spec::{TableMode, TableSpec};
use tidegate_change::stop::BatchOwner;
use tidegate_change::{AcceptedCauses, BatchId, Digest, Result, Warning, WarningCode};
use tidegate_cluster::coordinator::RowRemovals;
use tidegate_cluster::format::Feature;
use tidegate_decode::numbers_by_value;
use tidegate_delta::{TableRoot, TableSnapshot};

use super::TableEngine;
use super::apply::{ApplyOptions, IdentifiedBatch, Submission, identify_batch, is_staged_by_spark};
use super::loads::{ListStanding, ListedLoad, repeat_round, round_id};
use super::removed_files::RemovalSearch;
use super::stops::StopNotes;
use crate::files::{
    FileEntry, FileLedger, FileOverlap, FileSighting, FileStanding, FileVerdict, LedgerAddition,
    LedgerKeys, StoredLedger, UnreadLedger, name_hash,
};
use crate::input::SourceSet;
use crate::reader::resolved_spec;

/// Whether a ledger decides about these sources. Snapshots, numbered batches and input without a path have other identities.
pub(super) fn have_ledger(
    tables: &TableEngine,
    sources: &SourceSet,
    options: &ApplyOptions,
) -> bool {
    let has_path = |file: &SourceFile| {
        file.trace.is_some() && !is_staged_by_spark(file) && !NameKey::is_derived(&file.name)
    };
    Feature::RERUNS.is_in(tables.member().protocol())
        && options.snapshot.is_none()
        && options.sequence.is_none()
        && options.input_order == InputOrder::Ordered
        && !sources.files.is_empty()
        && sources.files.iter().all(has_path)
}

/// The keys of the hashes in a table's ledgers.
///
/// # Errors
/// A storage failure, or a missing secret.
pub async fn ledger_keys(
    tables: &TableEngine,
    table: &str,
    snapshot: &TableSnapshot,
) -> Result<LedgerKeys> {
    let mut secrets = tables.input_keys(table).await?;
    if secrets.is_empty() {
        secrets = tables.metadata_keys().await?;
    }
    LedgerKeys::of(snapshot, &secrets)
}

/// Puts `part-9` before `part-10` wherever files are in the order of a listing or a shell's pattern (R-T7).
pub(super) fn sort_numbers_by_value(files: &mut Vec<SourceFile>) {
    let path = |file: &SourceFile| {
        [&file.directories_above()[..], &[&file.name]]
            .concat()
            .join("/")
    };
    let mut keyed = Vec::from_iter(files.drain(..).map(|file| (path(&file), file)));
    for listed in keyed.chunk_by_mut(|a, b| a.0 < b.0) {
        listed.sort_by_cached_key(|(path, _)| numbers_by_value(path));
    }
    files.extend(keyed.into_iter().map(|(_, file)| file));
}

/// A submission on its way through its table's ledger.
pub(super) struct FileRound<'a> {
    tables: &'a TableEngine,
    submission: Submission,
    root: TableRoot,
    snapshot: Arc<TableSnapshot>,
    spec: TableSpec,
    removals: RowRemovals,
    /// The id of its first round.
    id: String,
    /// Whether the caller chose that id.
    is_named: bool,
    sightings: Vec<FileSighting>,
}

impl<'a> FileRound<'a> {
    /// Turns a submission into the next round of its id, or into a repetition of the last one.
    pub(super) async fn identify(
        tables: &'a TableEngine,
        mut submission: Submission,
    ) -> Result<IdentifiedBatch> {
        let table = submission.table.clone();
        let (table_id, _) = tables.cluster().table_named(&table).await?;
        let snapshot = tables.cluster().snapshot(&table).await;
        let (snapshot, spec) = match snapshot
            .and_then(|snapshot| Ok((resolved_spec(&table, &snapshot)?.spec, snapshot)))
        {
            Ok((spec, snapshot)) => (snapshot, spec),
            Err(error) if error.code().is_io_failure() => return Err(error),
            // Only a batch quarantines an invalid log, or catches up with one that is ahead of restored metadata.
            Err(error) => {
                tracing::debug!(table, %error, "failed to read the ledger of files");
                submission.options.view_counts.extend_commit(UnreadLedger);
                return identify_batch(tables, submission).await;
            }
        };
        let keys = tables.input_keys(&table).await?;
        let (sources, options, content) = (
            &submission.sources,
            &submission.options,
            submission.input_digest,
        );
        let id = tables
            .batch_id_of_sources(&table, &table_id, sources, content, &keys, options)
            .await?;
        let is_named = !NameKey::is_derived(&id.0);
        let takes_rounds = options.new_files || (options.force && is_named);

        // Without a reason to look at its files, a committed id returns its result, or finds other content.
        let listed = ListedLoad::of(&snapshot, &id.0)?;
        let committed = tables.committed_version(&table, &id).await?;
        if let Some((version, digest)) = committed {
            let is_unlisted =
                listed.rounds() == 0 && StoredLedger::of(&snapshot)?.is_later_than(version);
            let is_settled = if takes_rounds {
                is_unlisted && !options.force
            } else {
                options.force
                    || StoredLedger::still_skips(&snapshot, version)?
                    || tables.digest_of(&submission, &id, &keys).await? != digest
            };
            if is_settled {
                if options.new_files && !sources.is_upload() {
                    submission.input_digest = submission
                        .sources
                        .digest_with(&*tables.options.workers, &table)
                        .await?;
                }
                submission.options.batch_id = Some(id.0);
                return identify_batch(tables, submission).await;
            }
        }

        sort_numbers_by_value(&mut submission.sources.files);
        let sighting = |file: &SourceFile| FileSighting::new(&file.directories_above(), file);
        let mut round = Self {
            tables,
            root: tables.reader().root(&table)?,
            removals: RowRemovals::of(&snapshot)?,
            snapshot,
            spec,
            id: id.0,
            is_named,
            sightings: submission.sources.files.iter().map(sighting).collect(),
            submission,
        };
        let ledger = Box::pin(round.read()).await?;
        if round.submission.options.new_files {
            let versions = String::from_iter(round.sightings.iter().map(FileSighting::version));
            round.submission.input_digest = Digest::of(versions.as_bytes());
        }

        let owner = BatchOwner::of_content(keys.stored(round.submission.input_digest));
        let stops = StopNotes::new(tables, &table);
        let accepted = stops.accepted_for(&owner).await?;
        let is_repeated = committed.is_some() && !takes_rounds;
        let is_retry = is_repeated
            && is_named
            && committed.is_some_and(|(version, _)| version >= round.removals.emptied);
        match Box::pin(round.decide(&ledger, &listed, (is_repeated, is_retry), &accepted)).await {
            Ok(verdicts) => Box::pin(round.into_batch(&ledger, verdicts, listed.rounds())).await,
            Err(error) => {
                if !round.submission.options.dry_run {
                    Box::pin(stops.note(&owner, &error)).await;
                }
                Err(error)
            }
        }
    }

    fn files(&self) -> &[SourceFile] {
        &self.submission.sources.files
    }

    fn batch(&self) -> u64 {
        if self.is_named {
            name_hash(&self.id)
        } else {
            0
        }
    }

    /// Reads the ledger, and the files as far as that requires.
    async fn read(&mut self) -> Result<FileLedger> {
        let (table, is_sampled) = (&self.submission.table, self.spec.mode == TableMode::Append);
        let keys = ledger_keys(self.tables, table, &self.snapshot).await?;

        // An object need not be downloaded if the ledger knows its entity tag.
        let local = Vec::from_iter(
            (0..self.sightings.len()).filter(|at| !self.sightings[*at].has_entity_tag()),
        );
        let whole = local
            .iter()
            .map(|at| (self.files()[*at].clone(), BTreeSet::new()));
        let stored = StoredLedger::of(&self.snapshot)?;
        let (mut entries, profiles) = futures::try_join!(
            stored.find((&self.root, &self.snapshot), &self.sightings, self.batch()),
            FileSighting::read(whole.collect(), is_sampled),
        )?;
        for (at, profile) in local.into_iter().zip(profiles) {
            self.sightings[at].profile = profile;
        }
        entries.retain(|entry| {
            entry.order >= self.removals.emptied.0 || is_on(Mutant::IgnoresEmptying)
        });
        let ledger = FileLedger::new(keys, &self.spec, self.batch(), entries);

        let workers = Some((&*self.tables.options.workers, table.as_str()));
        ledger
            .read_unknown(&self.submission.sources.files, &mut self.sightings, workers)
            .await?;
        Ok(ledger)
    }

    /// The verdict of each file. `is_repeated` says that the id has committed exactly these files, and `is_retry` also
    /// that the caller chose it, and that the table was not emptied since.
    async fn decide(
        &self,
        ledger: &FileLedger,
        listed: &ListedLoad,
        (is_repeated, is_retry): (bool, bool),
        accepted: &AcceptedCauses,
    ) -> Result<Vec<FileVerdict>> {
        let is_forced = self.submission.options.force;
        let standings = ledger.recognize(&self.sightings);
        let in_list = listed.standings(self.tables, &self.submission).await?;
        let vanished = ledger.vanished(&self.sightings, &standings);
        let (mut verdicts, mut stops) = (Vec::new(), Vec::new());

        for (at, (file, sighting)) in self.files().iter().zip(&self.sightings).enumerate() {
            // It does not matter what other batches have applied from the same path since.
            if is_retry && !matches!(standings[at], FileStanding::Applied(_)) {
                verdicts.push(FileVerdict::Skip(None));
                continue;
            }
            let is_accepted = accepted.contains(WarningCode::ChangedFile.as_str(), &file.name);
            let standing = match standings[at] {
                // The row of a line that was cut is wrong, if the table has it.
                FileStanding::Grown(entry, _)
                    if self.spec.mode == TableMode::Append && standings[at].continues_line() =>
                {
                    FileStanding::Changed(entry)
                }
                standing => standing,
            };
            let overlap = if standings[at].continues_line() {
                FileOverlap::Most
            } else {
                ledger.overlap(standing, (file, sighting)).await?
            };
            let mut verdict = ledger.decide(sighting, standing, overlap, is_accepted);
            if standing == FileStanding::New {
                match in_list.get(at) {
                    _ if is_repeated => verdict = FileVerdict::Skip(None),
                    Some(ListStanding::Applied | ListStanding::Incomparable) if !is_forced => {
                        verdict = FileVerdict::Skip(None);
                    }
                    Some(ListStanding::Changed)
                        if self.spec.mode != TableMode::Cdc && !is_accepted =>
                    {
                        verdict = FileVerdict::Stop;
                    }
                    _ => {}
                }
            }
            match &mut verdict {
                FileVerdict::Apply(admission, _) => {
                    // Rows that were removed may be loaded again, perhaps from files with other names.
                    let has_lost_rows = self.removals.emptied.max(self.removals.deleted).0 > 0;
                    admission.is_reload |= is_forced || !vanished.is_empty();
                    admission.is_repeat |= admission.is_reload || has_lost_rows;
                }
                FileVerdict::Stop => stops.push(changed_file(&file.name)),
                FileVerdict::Skip(_) => {}
            }
            stops.extend(ledger.caveat(&file.name, overlap, is_accepted));
            verdicts.push(verdict);
        }
        self.stop_or_warn(accepted, stops)?;

        let new = self
            .files()
            .iter()
            .zip(&standings)
            .filter(|(_, standing)| **standing == FileStanding::New);
        let new = Vec::from_iter(new.map(|(file, _)| file.clone()));
        let repeated = self.repeated_export(ledger, vanished, new).await?;
        self.stop_or_warn(accepted, Vec::from_iter(repeated))?;
        Box::pin(self.reload_removed(&standings, &mut verdicts, accepted)).await?;
        Ok(verdicts)
    }

    /// The stop for new files that repeat vanished ones, whose rows an append table still has.
    async fn repeated_export(
        &self,
        ledger: &FileLedger,
        mut vanished: Vec<FileEntry>,
        new: Vec<SourceFile>,
    ) -> Result<Option<Warning>> {
        let is_possible = self.spec.mode == TableMode::Append
            && !vanished.is_empty()
            && !is_on(Mutant::AppendsExportAgain);
        let Some(name) = new
            .first()
            .filter(|_| is_possible)
            .map(|file| file.name.clone())
        else {
            return Ok(None);
        };
        if FileSighting::overlap(new.clone(), &vanished, ledger.keys()).await? != FileOverlap::Most
        {
            return Ok(None);
        }
        let tags = vanished.iter().map(|entry| entry.tag).collect();
        let stored = stored_tags(&self.root, &self.snapshot, &tags).await?;
        vanished.retain(|entry| stored.contains(&entry.tag));
        let cause = format!(
            "new files of batch {} repeat most records of its earlier files, which are gone, so they would be added twice",
            self.id
        );
        let warning = Warning::new(WarningCode::RepeatedExport, cause)
            .with_remedy("if they replace those files, delete the earlier rows and submit the batch again with --force")
            .about(&self.id)
            .at(name);
        let overlap = FileSighting::overlap(new, &vanished, ledger.keys()).await?;
        Ok((overlap == FileOverlap::Most).then_some(warning))
    }

    /// Stops at the files whose applied records a statement has deleted, or applies them again under `force`.
    async fn reload_removed(
        &self,
        standings: &[FileStanding],
        verdicts: &mut [FileVerdict],
        accepted: &AcceptedCauses,
    ) -> Result<()> {
        let (is_forced, code) = (self.submission.options.force, WarningCode::FileRowsDeleted);
        // Each file with its entry and, if it has grown, the length that was applied.
        let applied =
            (0..)
                .zip(standings.iter().zip(&*verdicts))
                .filter_map(|(at, pair)| match pair {
                    (FileStanding::Applied(entry), _) => {
                        Some((at, FileLedger::moved(entry, &self.sightings[at]), 0))
                    }
                    (FileStanding::Grown(entry, _), FileVerdict::Apply(rest, _))
                        if rest.applied_bytes > 0 =>
                    {
                        Some((at, *entry, rest.applied_bytes))
                    }
                    _ => None,
                });
        let applied: Vec<(usize, FileEntry, u64)> = applied.collect();
        let admission = |entry: &FileEntry, bytes_max| FileAdmission {
            bytes_max,
            tag: (self.spec.mode == TableMode::Append).then_some(entry.tag),
            is_repeat: true,
            is_reload: true,
            ..FileAdmission::default()
        };

        // No stop has an empty subject, so only a permanent acceptance covers it.
        let is_ignored = accepted.contains(code.as_str(), "") || is_on(Mutant::IgnoresDeletes);
        let is_suspect = |entry: &FileEntry| {
            (is_forced && entry.is_abandoned)
                || (entry.order < self.removals.deleted.0
                    && (is_forced || !(is_ignored || entry.is_abandoned)))
        };
        let suspects = applied.iter().filter(|(_, entry, _)| is_suspect(entry));
        let suspects = suspects.map(|(at, entry, bytes)| {
            let admission = admission(entry, *bytes);
            (
                *at,
                SourceFile {
                    admission,
                    ..self.files()[*at].clone()
                },
            )
        });
        let search = RemovalSearch {
            tables: self.tables,
            table: &self.submission.table,
            root: &self.root,
            snapshot: &self.snapshot,
        };
        let removed = Box::pin(search.among(suspects.collect())).await?;

        let reloads_all = is_forced && !self.is_named && removed.is_empty();
        let mut stops = Vec::new();
        for (at, mut entry, _) in applied
            .into_iter()
            .filter(|(at, ..)| reloads_all || removed.contains(at))
        {
            entry.is_abandoned = !is_forced;
            verdicts[at] = match verdicts[at] {
                FileVerdict::Apply(_, grown) if is_forced => {
                    FileVerdict::Apply(admission(&grown, 0), grown)
                }
                rest @ FileVerdict::Apply(..) => rest,
                _ if is_forced => FileVerdict::Apply(admission(&entry, 0), entry),
                _ => FileVerdict::Skip(Some(entry)),
            };
            if !is_forced {
                let name = &self.files()[at].name;
                let cause = "the file was applied before, and a statement has deleted or replaced its rows since";
                let remedy = "to load it again, submit the batch with --force; accepting this skips its applied records, \
                              which is right if the statement has written them again";
                stops.push(
                    Warning::new(code, cause)
                        .with_remedy(remedy)
                        .about(name)
                        .at(name),
                );
            }
        }
        self.stop_or_warn(accepted, stops)
    }

    fn stop_or_warn(&self, accepted: &AcceptedCauses, causes: Vec<Warning>) -> Result<()> {
        accepted.check(&self.submission.table, &causes)?;
        for cause in causes {
            self.submission.options.view_counts.warn(cause);
        }
        Ok(())
    }

    async fn into_batch(
        self,
        ledger: &FileLedger,
        verdicts: Vec<FileVerdict>,
        listed_rounds: u64,
    ) -> Result<IdentifiedBatch> {
        let Self {
            tables,
            mut submission,
            id,
            ..
        } = self;
        let known = ledger.of_batch().map(|entry| u64::from(entry.round));
        let mut rounds = known.max().unwrap_or(0).max(listed_rounds);
        while tables
            .committed_version(&submission.table, &BatchId(round_id(&id, rounds + 1)))
            .await?
            .is_some()
        {
            rounds += 1;
        }

        let (mut sources, mut entries) = (Vec::new(), Vec::new());
        let round = u32::try_from(rounds + 1).unwrap_or(u32::MAX);
        for (file, verdict) in submission.sources.files.iter().zip(verdicts) {
            match verdict {
                FileVerdict::Apply(admission, mut entry) => {
                    sources.push(SourceFile {
                        admission,
                        ..file.clone()
                    });
                    entry.round = round;
                    entries.push(entry);
                }
                FileVerdict::Skip(entry) => entries.extend(entry),
                FileVerdict::Stop => {}
            }
        }
        if rounds > 0 && sources.is_empty() && !entries.iter().any(|entry| entry.is_abandoned) {
            return repeat_round(tables, submission, round_id(&id, rounds)).await;
        }

        let skipped = submission.sources.files.len() - sources.len();
        let is_partial = skipped > 0 || sources.iter().any(|file| file.admission.applied_bytes > 0);
        let counts = &submission.options.view_counts;
        counts.skip_files(skipped as u64);
        counts.extend_commit(LedgerAddition {
            keys: ledger.keys().clone(),
            entries,
            seen: self.snapshot.version,
            relies_on: is_partial.then_some(self.removals),
        });
        submission.options.batch_id = Some(round_id(&id, rounds + 1));
        let mut batch = identify_batch(tables, submission).await?;
        batch.request.sources = sources;
        Ok(batch)
    }
}
