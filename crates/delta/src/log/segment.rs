//! Which files of the log make up a version.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use object_store::ObjectStore;
use object_store::path::Path;
use tidegate_change::{Code, Error, Result, TableVersion};

use super::checkpoint;
use super::windows::CommitSizes;
use crate::error::storage;
use crate::names;
use crate::table::TableRoot;

/// The commits and checkpoints of the log, ascending.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) commits: Vec<TableVersion>,
    pub(super) sizes: CommitSizes,
    /// Checkpoints whose parts are all there.
    pub(super) checkpoints: Vec<Checkpoint>,
    /// Paths of all files of a version other than its commit: checkpoint parts, checksums and compacted commits.
    pub(super) others: Vec<(TableVersion, String)>,
}

/// A complete checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) version: TableVersion,
    /// Paths below the table's root.
    pub(super) parts: Vec<String>,
    pub(super) bytes: u64,
}

impl Listing {
    /// The newest version that the files make up.
    pub(super) fn latest(&self) -> Option<TableVersion> {
        let checkpoint = self.checkpoints.last().map(|last| last.version);
        self.commits.last().copied().max(checkpoint)
    }
}

/// The checkpoint and the commits behind it that make up a version.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) checkpoint: Option<Checkpoint>,
    pub(super) commits: Vec<TableVersion>,
    pub(super) sizes: CommitSizes,
}

#[derive(Debug, PartialEq, Eq)]
enum LogFile {
    Commit(TableVersion),
    Checkpoint {
        version: TableVersion,
        part: usize,
        parts: usize,
    },
}

/// Lists the log from a version on. A small commit costs eight bytes of memory.
pub(super) async fn list(root: &TableRoot, from: Option<TableVersion>) -> Result<Listing> {
    let prefix = root.location(names::LOG_DIRECTORY)?;
    let mut objects = match from {
        None => root.store().list(Some(&prefix)),
        Some(from) => {
            // Everything about the version sorts behind its bare number, which names no file.
            let offset = root.location(&format!("{}/{:020}", names::LOG_DIRECTORY, from.0))?;
            root.store().list_with_offset(Some(&prefix), &offset)
        }
    };
    let mut listing = Listing::default();
    let mut by_part_count = BTreeMap::new();
    while let Some(object) = objects.try_next().await.map_err(|e| storage(&prefix, e))? {
        let Some(name) = direct_child(&prefix, &object.location) else {
            continue;
        };
        let file = parse(name);
        if let Some(LogFile::Commit(version)) = file {
            listing.commits.push(version);
            listing.sizes.insert(version, object.size);
            continue;
        }
        let path = format!("{}/{name}", names::LOG_DIRECTORY);
        if let Some(LogFile::Checkpoint {
            version,
            part,
            parts,
        }) = file
            && (1..=parts).contains(&part)
        {
            let checkpoint = by_part_count.entry((version, parts)).or_insert(Checkpoint {
                version,
                parts: Vec::new(),
                bytes: 0,
            });
            checkpoint.parts.push(path.clone());
            checkpoint.bytes += object.size;
        }
        listing
            .others
            .extend(version_of(name).map(|version| (version, path)));
    }
    listing.commits.sort_unstable();
    listing.others.sort_unstable();
    for ((_, count), mut checkpoint) in by_part_count {
        if checkpoint.parts.len() == count {
            checkpoint.parts.sort_unstable();
            listing.checkpoints.push(checkpoint);
        }
    }
    Ok(listing)
}

fn direct_child<'a>(prefix: &Path, location: &'a Path) -> Option<&'a str> {
    let rest = location
        .as_ref()
        .strip_prefix(prefix.as_ref())?
        .strip_prefix('/')?;
    (!rest.contains('/')).then_some(rest)
}

/// The version that a file belongs to. The name of a checksum may begin with a dot.
fn version_of(name: &str) -> Option<TableVersion> {
    let (version, _) = name.strip_prefix('.').unwrap_or(name).split_once('.')?;
    let is_version = version.len() == 20 && version.bytes().all(|b| b.is_ascii_digit());
    is_version.then_some(TableVersion(version.parse().ok()?))
}

fn parse(name: &str) -> Option<LogFile> {
    let (version, rest) = name.split_once('.')?;
    if version.len() != 20 {
        return None;
    }
    let version = TableVersion(version.parse().ok()?);
    if rest == "json" {
        return Some(LogFile::Commit(version));
    }
    let rest = rest.strip_prefix("checkpoint.")?.strip_suffix("parquet")?;
    if rest.is_empty() {
        return Some(LogFile::Checkpoint {
            version,
            part: 1,
            parts: 1,
        });
    }
    let (part, parts) = rest.strip_suffix('.')?.split_once('.')?;
    if part.len() != 10 || parts.len() != 10 {
        return None;
    }
    Some(LogFile::Checkpoint {
        version,
        part: part.parse().ok()?,
        parts: parts.parse().ok()?,
    })
}

impl Segment {
    /// The files of a version, or of the newest.
    pub(super) async fn find(root: &TableRoot, version: Option<TableVersion>) -> Result<Self> {
        let hint = checkpoint::read_hint(root)
            .await?
            .map(|hint| TableVersion(hint.version));
        let hint = hint.filter(|hint| version.is_none_or(|version| *hint <= version));
        if hint.is_some()
            && let Ok(segment) = Self::choose(root, list(root, hint).await?, version)
        {
            return Ok(segment);
        }
        Self::choose(root, list(root, None).await?, version)
    }

    /// An upper bound for the size of the commits.
    pub(super) fn tail_bytes(&self) -> u64 {
        self.commits
            .iter()
            .map(|version| self.sizes.get(*version))
            .sum()
    }

    /// The paths of the checkpoint's parts.
    pub(super) fn parts(&self) -> &[String] {
        self.checkpoint
            .as_ref()
            .map_or(&[], |checkpoint| &checkpoint.parts)
    }

    /// The same version, starting from an earlier checkpoint or from version 0; None if it has no checkpoint to replace.
    pub(super) async fn without_checkpoint(self, root: &TableRoot) -> Result<Option<Self>> {
        let Some(skipped) = self.checkpoint else {
            return Ok(None);
        };
        let wanted = self.commits.last().copied().unwrap_or(skipped.version);
        let mut listing = list(root, None).await?;
        listing
            .checkpoints
            .retain(|checkpoint| checkpoint.version < skipped.version);
        Self::choose(root, listing, Some(wanted)).map(Some)
    }

    fn choose(root: &TableRoot, listing: Listing, version: Option<TableVersion>) -> Result<Self> {
        let Some(latest) = listing.latest() else {
            let message = format!("location {}: no table", root.path());
            return Err(Error::new(Code::TableNotFound, message));
        };
        let wanted = version.unwrap_or(latest);
        if wanted > latest {
            let message = format!("version {wanted}: does not exist; the latest is {latest}");
            return Err(Error::new(Code::InvalidVersion, message));
        }
        let checkpoint = listing
            .checkpoints
            .into_iter()
            .rfind(|checkpoint| checkpoint.version <= wanted);
        let first = checkpoint
            .as_ref()
            .map_or(TableVersion(0), |checkpoint| checkpoint.version.next());
        let commits: Vec<_> = listing
            .commits
            .iter()
            .copied()
            .filter(|v| (first..=wanted).contains(v))
            .collect();
        let expected = (first.0..=wanted.0).map(TableVersion);
        if let Some(missing) = expected
            .into_iter()
            .find(|v| commits.binary_search(v).is_err())
        {
            // The log is cleaned from its old end: what lies below every commit left is expired.
            let is_expired = checkpoint.is_none()
                && listing
                    .commits
                    .first()
                    .is_none_or(|oldest| missing < *oldest);
            let code = if is_expired {
                Code::Expired
            } else {
                Code::Corrupt
            };
            let message = format!("version {wanted}: commit {missing} is not in the log");
            return Err(Error::new(code, message));
        }
        Ok(Self {
            checkpoint,
            commits,
            sizes: listing.sizes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_a_version_have_one() {
        for name in [
            "00000000000000000012.checkpoint.parquet",
            "00000000000000000012.checkpoint.0000000002.0000000003.parquet",
            "00000000000000000012.00000000000000000014.compacted.json",
            ".00000000000000000012.json.crc",
        ] {
            assert_eq!(version_of(name), Some(TableVersion(12)), "{name}");
        }
        for name in ["_last_checkpoint", "notes.txt", "12.json"] {
            assert_eq!(version_of(name), None, "{name}");
        }
    }

    #[test]
    fn names_of_the_log_are_told_apart() {
        let version = TableVersion(12);
        assert_eq!(
            parse("00000000000000000012.json"),
            Some(LogFile::Commit(version))
        );
        assert_eq!(
            parse("00000000000000000012.checkpoint.parquet"),
            Some(LogFile::Checkpoint {
                version,
                part: 1,
                parts: 1
            })
        );
        assert_eq!(
            parse("00000000000000000012.checkpoint.0000000002.0000000003.parquet"),
            Some(LogFile::Checkpoint {
                version,
                part: 2,
                parts: 3
            })
        );
        for other in [
            "_last_checkpoint",
            "00000000000000000012.crc",
            "00000000000000000012.00000000000000000014.compacted.json",
            "00000000000000000012.checkpoint.80a083e8-7026-4e79-81be-64bd76c43a11.parquet",
            ".00000000000000000012.json.tmp",
        ] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
