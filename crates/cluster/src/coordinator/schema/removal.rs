//! The objects of a dropped table: those that are the table's go, all others stay.

use std::collections::BTreeSet;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::ObjectStore;
use object_store::path::Path;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::{DeltaLog, names};

use crate::coordinator::access::hold::Hold;
use crate::coordinator::log::references::files_named_by;

/// Digits of a version in the names of the log's files.
const VERSION_DIGITS: usize = 20;
/// A bulk request deletes one more object for each this many that are already deleted.
const FILES_PER_GROWTH: usize = 100;
/// Objects of one bulk request to S3.
pub(crate) const FILES_AT_ONCE_MAX: usize = 1_000;
/// Commits that are read concurrently.
pub(crate) const CONCURRENT_READS: usize = 32;

/// When an object goes. Files that only the log tells of go before it, so that a removal that was
/// interrupted still finds them; then the log, after which the rest is no table to anybody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    NamedByLog,
    Log,
    Own,
}

/// Deletes the objects of a dropped table: its log, what the log names, and what Tidegate wrote for it.
///
/// # Errors
/// What the store says, or `FENCED` once others do it; what is left is found by another call.
pub(crate) async fn delete_table(log: &DeltaLog, mut hold: Hold<'_>) -> Result<()> {
    let root = log.root();
    // ORDER: once the staged files are deleted, no checkpoint can be moved into the log (`checkpoint`).
    let mut unpublished = list(log, &root.location(names::STAGED_DIRECTORY)?);
    while let Some(key) = unpublished.try_next().await? {
        hold.check().await?;
        if let Some(path) = below(root.path(), &key) {
            root.delete(path).await?;
        }
    }
    let named = named_files(log).await;
    let mut deletion = Deletion {
        log,
        hold,
        named: &named,
        keys: Vec::new(),
        deleted_count: 0,
    };
    if !named.is_empty() {
        deletion.delete_listed(&[Stage::NamedByLog]).await?;
    }
    deletion.delete_log().await?;
    // ORDER: an uploaded checkpoint may have arrived since the log was listed. A later one finds its commit deleted,
    // and is withdrawn.
    deletion.delete_listed(&[Stage::Log, Stage::Own]).await
}

/// Deletes objects while they are listed, so that their names are never all in memory.
struct Deletion<'a> {
    log: &'a DeltaLog,
    hold: Hold<'a>,
    named: &'a BTreeSet<String>,
    /// The next bulk request.
    keys: Vec<Path>,
    deleted_count: usize,
}

impl Deletion<'_> {
    fn stage_of(&self, key: &Path) -> Option<Stage> {
        stage_of(below(self.log.root().path(), key)?, self.named)
    }

    async fn delete_listed(&mut self, stages: &[Stage]) -> Result<()> {
        let mut keys = list(self.log, self.log.root().path());
        while let Some(key) = keys.try_next().await? {
            if self
                .stage_of(&key)
                .is_some_and(|stage| stages.contains(&stage))
            {
                self.push(key).await?;
            }
        }
        self.flush().await
    }

    /// The latest versions first, so that what is left of a log is never taken for a whole one. Commits are
    /// remembered by their version alone.
    async fn delete_log(&mut self) -> Result<()> {
        let root = self.log.root();
        let (mut commits, mut others) = (Vec::new(), Vec::new());
        let mut keys = list(self.log, &root.location(names::LOG_DIRECTORY)?);
        while let Some(key) = keys.try_next().await? {
            match below(root.path(), &key).and_then(commit_version) {
                Some(version) => commits.push(version),
                None if self.stage_of(&key) == Some(Stage::Log) => others.push(key),
                None => {}
            }
        }
        commits.sort_unstable();
        others.sort_unstable();
        while let Some(version) = commits.pop() {
            let commit = root.location(&names::commit(version))?;
            while let Some(later) = others.pop_if(|other| *other > commit) {
                self.push(later).await?;
            }
            self.push(commit).await?;
        }
        while let Some(earlier) = others.pop() {
            self.push(earlier).await?;
        }
        self.flush().await
    }

    async fn push(&mut self, key: Path) -> Result<()> {
        self.keys.push(key);
        if self.keys.len() < (self.deleted_count / FILES_PER_GROWTH).min(FILES_AT_ONCE_MAX) {
            return Ok(());
        }
        self.flush().await
    }

    async fn flush(&mut self) -> Result<()> {
        if self.keys.is_empty() {
            return Ok(());
        }
        self.hold.check().await?;
        self.deleted_count += self.keys.len();
        delete_all(self.log, std::mem::take(&mut self.keys)).await
    }
}

fn list(log: &DeltaLog, directory: &Path) -> BoxStream<'static, Result<Path>> {
    let message = format!("failed to delete {}", log.root().path());
    let objects = log.root().store().list(Some(directory));
    let keys = objects.map_ok(|object| object.location);
    keys.map_err(move |e| Error::new(Code::Io, message.clone()).with_source(e))
        .boxed()
}

/// The version whose commit has this path.
fn commit_version(path: &str) -> Option<TableVersion> {
    let (_, name) = path.strip_suffix(".json")?.rsplit_once('/')?;
    let version = TableVersion(name.parse().ok()?);
    (names::commit(version) == path).then_some(version)
}

/// Deletes objects in bulk; one that is already gone is no failure.
pub(crate) async fn delete_all(log: &DeltaLog, locations: Vec<Path>) -> Result<()> {
    let mut deleted = log
        .root()
        .store()
        .delete_stream(stream::iter(locations).map(Ok).boxed());
    while let Some(result) = deleted.next().await {
        match result {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(e) => {
                let message = format!("failed to delete a file in {}", log.root().path());
                return Err(Error::new(Code::Io, message).with_source(e));
            }
        }
    }
    Ok(())
}

/// The path of an object below the table's root.
pub(crate) fn below<'a>(root: &Path, key: &'a Path) -> Option<&'a str> {
    let rest = key.as_ref().strip_prefix(root.as_ref())?;
    Some(rest.trim_start_matches('/'))
}

fn stage_of(path: &str, named: &BTreeSet<String>) -> Option<Stage> {
    let within = |directory: &str| path.strip_prefix(directory)?.strip_prefix('/');
    if let Some(name) = within(names::LOG_DIRECTORY) {
        return is_of_log(name).then_some(Stage::Log);
    }
    if tidegate_iceberg::is_metadata_file(path) {
        return Some(Stage::Own);
    }
    if names::is_private(path) || names::attempt_of(path).is_some() {
        return Some(Stage::Own);
    }
    named.contains(path).then_some(Stage::NamedByLog)
}

/// Whether a name below the log's directory is one of the Delta protocol: a version's files, the hint,
/// their checksums (which begin with a dot), or what lies in a directory of the protocol.
fn is_of_log(name: &str) -> bool {
    if let Some((directory, _)) = name.split_once('/') {
        return ["_sidecars", "_staged_commits", "_commits"].contains(&directory);
    }
    let name = name.strip_prefix('.').unwrap_or(name);
    let is_version = name.split_once('.').is_some_and(|(version, _)| {
        version.len() == VERSION_DIGITS && version.bytes().all(|b| b.is_ascii_digit())
    });
    is_version || name.starts_with("_last_checkpoint")
}

/// Files of other engines that the log names, as far as it can be read: a damaged log must not prevent a drop.
async fn named_files(log: &DeltaLog) -> BTreeSet<String> {
    let mut named = BTreeSet::new();
    let mut note = |path: &str| {
        if names::attempt_of(path).is_none() {
            named.insert(path.to_owned());
        }
    };
    let latest = async {
        let snapshot = log.snapshot(None).await?;
        for path in snapshot.files.iter().flat_map(|add| add.named_files()) {
            note(&path);
        }
        log.visit_removed_files(Some(snapshot.version), None, &mut note)
            .await
    };
    if let Err(error) = Box::pin(latest).await {
        tracing::warn!(%error, "failed to read the latest version of a dropped table");
    }
    let mut reads = match log.existing_commits(None).await {
        Ok(reads) => reads,
        Err(error) => {
            tracing::warn!(%error, "failed to list the log of a dropped table");
            return named;
        }
    };
    while let Some(read) = reads.next().await {
        match read {
            Ok(commit) => files_named_by(&commit.actions)
                .iter()
                .for_each(|path| note(path)),
            Err(error) => tracing::warn!(%error, "failed to read a commit of a dropped table"),
        }
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_the_table_s_goes() {
        let named = BTreeSet::from(["part-1.parquet".to_owned()]);
        let cases = [
            ("_delta_log/00000000000000000001.json", Some(Stage::Log)),
            (
                "_delta_log/.00000000000000000001.json.crc",
                Some(Stage::Log),
            ),
            ("_delta_log/_last_checkpoint", Some(Stage::Log)),
            ("_delta_log/notes.txt", None),
            ("_tidegate/index/00000001-7-0.run", Some(Stage::Own)),
            ("c=1/l0-00000001-7-0.parquet", Some(Stage::Own)),
            ("part-1.parquet", Some(Stage::NamedByLog)),
            ("part-2.parquet", None),
            ("important.txt", None),
            ("metadata/v3.metadata.json", Some(Stage::Own)),
            ("metadata/notes.json", None),
        ];
        for (path, stage) in cases {
            assert_eq!(stage_of(path, &named), stage, "{path}");
        }
    }
}
