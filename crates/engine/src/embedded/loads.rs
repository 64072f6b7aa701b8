//! The lists in which protocol 12 remembers the files of a batch id with `new_files`.
//!
//! From protocol 13 on, they are only read, so that a file in a list stays skipped. `rounds` explains the ids.
//!
//! Invariant: a domain of the table names the list of exactly those files that the id has committed. The list is written first,
//! and counts once the commit of its round names it. It has the format of a pipeline's ledger, so hiding a column also keys it.

use serde::{Deserialize, Serialize};
use tidegate_apply::work::{SourceFile, SourceInput};
use tidegate_change::spec::TableMode;
use tidegate_change::{BatchId, Code, Digest, Error, Result, StopRemedy, Warning, WarningCode};
use tidegate_decode::partitions_below;
use tidegate_delta::actions::DomainMetadata;
use tidegate_delta::stored::DomainName;
use tidegate_delta::{Domain, SidePath, TableRoot, TableSnapshot};

use super::TableEngine;
use super::apply::{IdentifiedBatch, Submission, identify_batch};
use crate::input::source::digest_of;
use crate::input::{DigestKeys, SourceSet};
use crate::reader::resolved_spec;

/// What the table stores for one batch id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LoadRecord {
    /// The number of committed rounds.
    rounds: u64,
    /// The path of the [`AppliedFiles`].
    list: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct AppliedFiles {
    /// For each file, its `prefix` and `place`, two tabs and its version.
    entries: Vec<String>,
}

/// A submitted file.
#[derive(Clone, Debug)]
struct FileVersion {
    /// The digest of its last name and its partition directories, which do not depend on the source that reaches it.
    prefix: String,
    /// The digest of its name below the source. Only a file with the same place can be a changed one.
    place: String,
    /// The size and entity tag of an object, or the digest of any other file.
    version: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListStanding {
    Applied,
    /// A file of its name was applied, but the key of that file's digest is lost.
    Incomparable,
    Changed,
    New,
}

impl FileVersion {
    fn entry(&self, keys: &DigestKeys) -> String {
        let Self {
            prefix,
            place,
            version,
        } = self;
        if keys.is_empty() {
            return format!("{prefix}{place}\t\t{version}");
        }
        format!(
            "{prefix}{place}\t\t{}",
            keys.stored(Digest::of(version.as_bytes()))
        )
    }

    /// How the file compares with an entry; None if that has another name.
    fn compare(&self, entry: &str, keys: &DigestKeys) -> Option<ListStanding> {
        let (place, stored) = entry.strip_prefix(&self.prefix)?.split_once("\t\t")?;
        let keyed = stored.split(' ').next().and_then(Digest::from_hex);
        let forms = keys.forms(Digest::of(self.version.as_bytes()));
        Some(match keyed {
            _ if stored == self.version => ListStanding::Applied,
            Some(digest) if forms.contains(&digest) => ListStanding::Applied,
            _ if place != self.place => ListStanding::New,
            Some(digest) if keys.has_lost_key(digest) => ListStanding::Incomparable,
            _ => ListStanding::Changed,
        })
    }
}

impl AppliedFiles {
    async fn read(root: &TableRoot, record: &LoadRecord) -> Result<Self> {
        if record.rounds == 0 {
            return Ok(Self::default());
        }
        let corrupt = || {
            let path = &record.list;
            Error::corrupt(format!(
                "{path}: the list of applied files is missing or invalid"
            ))
            .with_hint("restore it, or apply the new files alone under another batch id")
        };
        let bytes = root
            .read_if_there(&record.list)
            .await?
            .ok_or_else(corrupt)?;
        serde_json::from_slice(&bytes).map_err(|e| corrupt().with_source(e))
    }

    /// Returns the standing of each file, and adds the new and changed ones to the list.
    ///
    /// Files from different directories can share a name, so each entry stands for one file, and equal files are paired first.
    fn add(&mut self, files: &[FileVersion], keys: &DigestKeys) -> Vec<ListStanding> {
        self.entries.sort_unstable();
        let mut is_paired = vec![false; self.entries.len()];
        let mut standings = vec![ListStanding::New; files.len()];
        let mut changes = Vec::new();
        for wanted in [
            ListStanding::Applied,
            ListStanding::Incomparable,
            ListStanding::Changed,
        ] {
            for (file, standing) in files.iter().zip(&mut standings) {
                if *standing != ListStanding::New {
                    continue;
                }
                let first = self.entries.partition_point(|entry| *entry < file.prefix);
                let found = (first..self.entries.len())
                    .map_while(|index| Some((index, file.compare(&self.entries[index], keys)?)))
                    .find(|(index, found)| *found == wanted && !is_paired[*index]);
                if let Some((index, _)) = found {
                    is_paired[index] = true;
                    *standing = wanted;
                    changes.extend((wanted == ListStanding::Changed).then_some((index, file)));
                }
            }
        }

        for (index, file) in changes {
            self.entries[index] = file.entry(keys);
        }
        let new = files.iter().zip(&standings);
        let new = new.filter(|(_, standing)| **standing == ListStanding::New);
        self.entries.extend(new.map(|(file, _)| file.entry(keys)));
        standings
    }
}

async fn versions_of(sources: &SourceSet) -> Result<Vec<FileVersion>> {
    let is_upload = sources.is_upload();
    let version_of = move |file: &SourceFile| {
        let tag = match &file.input {
            SourceInput::Object(object) if !is_upload => object.version().etag.clone(),
            _ => None,
        };
        let version = match tag {
            Some(tag) => format!("{}:{tag}", file.input.bytes().unwrap_or_default()),
            None => format!(
                "content:{}",
                digest_of(std::slice::from_ref(file), &|| false)?
            ),
        };
        let below = partitions_below(&file.name)
            .map(|(name, value)| format!("{name}={}", value.as_deref().unwrap_or_default()));
        let mut parts = Vec::from_iter(below.chain(file.partitions_above()));
        parts.sort_unstable();
        parts.extend(file.name.rsplit('/').next().map(str::to_owned));
        Ok(FileVersion {
            prefix: Digest::of(parts.join("/").as_bytes()).to_string(),
            place: Digest::of(file.name.as_bytes()).to_string(),
            version,
        })
    };
    let files = sources.files.clone();
    tokio::task::spawn_blocking(move || files.iter().map(version_of).collect())
        .await
        .map_err(|e| Error::internal("failed to hash the sources").with_source(e))?
}

fn domain_of(id: &str) -> DomainName {
    let digest = Digest::of(id.as_bytes()).0;
    let number = digest.first_chunk().copied().map_or(0, u64::from_be_bytes);
    Domain::Loads.shard(number)
}

pub(super) fn round_id(id: &str, round: u64) -> String {
    if round == 1 {
        id.to_owned()
    } else {
        format!("{id}#{round}")
    }
}

/// The list of one batch id.
pub(super) struct ListedLoad(LoadRecord);

impl ListedLoad {
    pub(super) fn of(snapshot: &TableSnapshot, id: &str) -> Result<Self> {
        snapshot.domain(domain_of(id)).map(Self)
    }

    pub(super) fn rounds(&self) -> u64 {
        self.0.rounds
    }

    /// The standing of each submitted file. Empty if the id has no list.
    pub(super) async fn standings(
        &self,
        tables: &TableEngine,
        submission: &Submission,
    ) -> Result<Vec<ListStanding>> {
        if self.rounds() == 0 {
            return Ok(Vec::new());
        }
        let keys = tables.input_keys(&submission.table).await?;
        let mut applied =
            AppliedFiles::read(&tables.reader().root(&submission.table)?, &self.0).await?;
        Ok(applied.add(&versions_of(&submission.sources).await?, &keys))
    }
}

/// Turns a submission into the next round of its batch id, or into a repetition of the last round if no file is new.
pub(super) async fn identify_round(
    tables: &TableEngine,
    mut submission: Submission,
) -> Result<IdentifiedBatch> {
    let table = submission.table.clone();
    let id = submission.options.batch_id.clone().unwrap_or_default();
    let domain = domain_of(&id);
    let snapshot = tables.cluster().snapshot(&table).await?;
    let record: LoadRecord = snapshot.domain(&domain)?;

    // An id that was committed without `new_files` has no list, so its files can only be compared as a whole.
    let first = BatchId(id.clone());
    if record.rounds == 0 && tables.committed_version(&table, &first).await?.is_some() {
        if !submission.sources.is_upload() {
            let digest = submission
                .sources
                .digest_with(&*tables.options.workers, &table);
            submission.input_digest = digest.await?;
        }
        return identify_batch(tables, submission).await;
    }

    let root = tables.reader().root(&table)?;
    let keys = tables.input_keys(&table).await?;
    let versions = versions_of(&submission.sources).await?;
    let mut applied = AppliedFiles::read(&root, &record).await?;
    let standings = applied.add(&versions, &keys);

    let changed = standings
        .iter()
        .position(|own| *own == ListStanding::Changed);
    if let Some(index) = changed
        && resolved_spec(&table, &snapshot)?.spec.mode != TableMode::Cdc
    {
        return Err(changed_file(
            &table,
            &id,
            &submission.sources.files[index].name,
        ));
    }
    let mut is_due = standings
        .iter()
        .map(|standing| matches!(standing, ListStanding::New | ListStanding::Changed));
    submission
        .sources
        .files
        .retain(|_| is_due.next() == Some(true));

    let mut batch = if submission.sources.files.is_empty() {
        repeat_round(tables, submission, round_id(&id, record.rounds)).await?
    } else {
        let random = tables.options.random.next_u64();
        let next = LoadRecord {
            rounds: record.rounds + 1,
            list: format!("{}/load-{random:016x}.files", SidePath::Pipelines),
        };
        let list = serde_json::to_vec(&applied)
            .map_err(|e| Error::internal("failed to encode a list of files").with_source(e))?;
        let entries = versions
            .iter()
            .map(|file| file.entry(&DigestKeys::default()));
        submission.input_digest = Digest::of(String::from_iter(entries).as_bytes());
        submission.options.batch_id = Some(round_id(&id, next.rounds));
        if !submission.options.dry_run {
            root.write(&next.list, list).await?;
        }

        let counts = &submission.options.view_counts;
        counts.set_domain(Domain::Loads, move |base| {
            if base.domain::<LoadRecord>(&domain)? != record {
                let message = format!("table {table}: was emptied or restored during batch {id}");
                return Err(Error::new(Code::BatchContentMismatch, message)
                    .with_hint("submit the batch again")
                    .with_remedy(StopRemedy::RETRY));
            }
            DomainMetadata::of(domain.clone(), &next)
        });
        identify_batch(tables, submission).await?
    };

    if standings.contains(&ListStanding::Incomparable) {
        let message = "the secret of the table's input digests was lost or changed, so files were skipped by their names; if \
                       one has changed, apply it under a new id";
        batch.warning = Some(Warning::new(WarningCode::ReplayMismatch, message));
    }
    Ok(batch)
}

/// The table answers this batch with its stored result. Once that has expired, the batch commits no rows.
pub(super) async fn repeat_round(
    tables: &TableEngine,
    mut submission: Submission,
    id: String,
) -> Result<IdentifiedBatch> {
    submission.options.batch_id = Some(id);
    submission.options.logical_time_ms = None;
    let mut batch = identify_batch(tables, submission).await?;

    batch.request.sources.clear();
    let key = &mut batch.request.key;
    if let Some((_, digest)) = tables
        .committed_version(&batch.request.table, &key.id)
        .await?
    {
        key.input_digest = digest;
    }
    Ok(batch)
}

fn changed_file(table: &str, id: &str, file: &str) -> Error {
    let message = format!(
        "table {table}: {file} has changed since batch {id} applied it, and the table has no sequence by which to replace its rows"
    );
    Error::new(Code::BatchContentMismatch, message).with_hint(
        "put the original file back; or delete its rows, and apply it alone under another batch id",
    )
}

#[cfg(test)]
mod tests {
    use super::ListStanding::{Applied, Changed, Incomparable, New};
    use super::*;

    fn add(list: &mut AppliedFiles, files: &[&str], keys: &DigestKeys) -> Vec<ListStanding> {
        let version = |text: &&str| {
            let (name, version) = text.split_once('=').unwrap();
            FileVersion {
                prefix: format!("{}:", name.rsplit('/').next().unwrap()),
                place: name.to_owned(),
                version: version.to_owned(),
            }
        };
        list.add(&Vec::from_iter(files.iter().map(version)), keys)
    }

    #[test]
    fn a_file_that_changes_back_is_changed_again() {
        let (mut list, keys) = (AppliedFiles::default(), DigestKeys::default());
        assert_eq!(add(&mut list, &["a=1"], &keys), [New]);
        assert_eq!(add(&mut list, &["a=2", "b=1"], &keys), [Changed, New]);
        assert_eq!(add(&mut list, &["a=1", "b=1"], &keys), [Changed, Applied]);
    }

    #[test]
    fn a_late_file_may_have_the_name_of_an_applied_one() {
        let (mut list, keys) = (AppliedFiles::default(), DigestKeys::default());
        add(&mut list, &["part=1"], &keys);
        assert_eq!(add(&mut list, &["part=2", "part=1"], &keys), [New, Applied]);
    }

    #[test]
    fn a_file_is_recognized_from_another_source_directory() {
        let (mut list, keys) = (AppliedFiles::default(), DigestKeys::default());
        add(&mut list, &["east/part=1"], &keys);
        assert_eq!(
            add(&mut list, &["part=1", "west/part=2"], &keys),
            [Applied, New]
        );
    }

    #[test]
    fn keyed_versions_match_until_their_key_is_lost() {
        let keyed = |secret| DigestKeys::default().with_secret(secret);
        let mut list = AppliedFiles::default();
        add(&mut list, &["a=1"], &DigestKeys::default());
        assert_eq!(
            add(&mut list, &["a=1", "b=1"], &keyed(b"k")),
            [Applied, New]
        );
        assert_eq!(add(&mut list, &["b=1"], &keyed(b"k")), [Applied]);
        assert_eq!(add(&mut list, &["b=1"], &keyed(b"x")), [Incomparable]);
    }
}
