//! Names of the files of a table: every one says which attempt wrote it, so that garbage collection
//! needs no other record.

use tidegate_change::{AttemptId, TableVersion, WriterId};

use crate::stored::SidePath;

/// Directory of the log.
pub const LOG_DIRECTORY: &str = "_delta_log";
/// Tells readers of the log which checkpoint is the newest.
pub const LAST_CHECKPOINT: &str = "_delta_log/_last_checkpoint";
/// Directory of change data.
pub const CHANGE_DIRECTORY: &str = "_change_data";
/// The directory of the side paths. It is private, so that a new one must become a [`SidePath`].
const PRIVATE_DIRECTORY: &str = "_tidegate";
/// Directory of commits that are prepared, or about to be.
pub const STAGED_DIRECTORY: &str = SidePath::Staged.name();

/// Whether a path below a table's root is in the directory of the side paths, including those of later releases.
#[must_use]
pub fn is_private(path: &str) -> bool {
    path.strip_prefix(PRIVATE_DIRECTORY)
        .is_some_and(|rest| rest.starts_with('/'))
}

/// How far a data file is in the life of compaction.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum FileLevel {
    /// As a batch wrote it.
    Fresh,
    /// Merged once.
    Merged,
    /// One key range of a large compaction.
    Base,
}

impl FileLevel {
    /// All levels.
    pub const ALL: [Self; 3] = [Self::Fresh, Self::Merged, Self::Base];

    /// The level of a data file, by its path; None for files that are not Tidegate's.
    #[must_use]
    pub fn of(path: &str) -> Option<Self> {
        attempt_of(path)?;
        let name = path.rsplit_once('/').map_or(path, |(_, name)| name);
        let begins = |level: &Self| name.starts_with(level.as_str());
        Self::ALL.into_iter().find(begins)
    }

    /// How names of files begin.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Fresh => "l0",
            Self::Merged => "l1",
            Self::Base => "l2",
        }
    }
}

/// Name of a data file: `<level>-<writer>-<attempt>-<n>.parquet`.
#[must_use]
pub fn data_file(level: FileLevel, attempt: AttemptId, n: u32) -> String {
    format!("{}-{attempt}-{n}.parquet", level.as_str())
}

/// Name of a change data file, inside its partition directory.
#[must_use]
pub fn change_file(attempt: AttemptId, n: u32) -> String {
    format!("cdc-{attempt}-{n}.parquet")
}

/// Path of a staged commit. It has no directory of its own, because Azure's Data Lake Storage never removes one.
#[must_use]
pub fn staged_commit(attempt: AttemptId, version: TableVersion) -> String {
    format!("{STAGED_DIRECTORY}/{attempt}-{version}.json")
}

/// Path of a staged commit up to protocol 12.
#[must_use]
pub fn nested_staged_commit(attempt: AttemptId, version: TableVersion) -> String {
    format!("{STAGED_DIRECTORY}/{attempt}/{version}.json")
}

/// Path of a hidden state file.
#[must_use]
pub fn state_file(attempt: AttemptId, n: u32) -> String {
    format!("{}/{attempt}-{n}.parquet", SidePath::State)
}

/// Path of an index run.
#[must_use]
pub fn index_run(attempt: AttemptId, n: u32) -> String {
    format!("{}/{attempt}-{n}.run", SidePath::Index)
}

/// Path of a file of rejects.
#[must_use]
pub fn rejects_file(attempt: AttemptId, n: u32) -> String {
    format!("{}/{attempt}-{n}.parquet", SidePath::Rejects)
}

/// Path of the encrypted input of a batch that passed a job.
#[must_use]
pub fn kept_input(attempt: AttemptId) -> String {
    format!("{}/{attempt}-0.sealed", SidePath::Inputs)
}

/// Path of a commit in the log.
#[must_use]
pub fn commit(version: TableVersion) -> String {
    format!("{LOG_DIRECTORY}/{:020}.json", version.0)
}

/// Path of a checkpoint of one part.
#[must_use]
pub fn checkpoint(version: TableVersion) -> String {
    format!("{LOG_DIRECTORY}/{:020}.checkpoint.parquet", version.0)
}

/// The attempt that wrote a file of the table, by its path; None for files that are not Tidegate's.
#[must_use]
pub fn attempt_of(path: &str) -> Option<AttemptId> {
    let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
    if let Some(uuid) = name.strip_prefix("deletion_vector_") {
        let uuid = uuid::Uuid::parse_str(uuid.strip_suffix(".bin")?).ok()?;
        return crate::dv::attempt_of(uuid).map(|(attempt, _)| attempt);
    }
    if let Some(stem) = name
        .strip_suffix(".json")
        .filter(|_| directory == STAGED_DIRECTORY)
    {
        return parse_attempt(stem.rsplit_once('-')?.0);
    }
    if directory.starts_with(PRIVATE_DIRECTORY) && name.ends_with(".json") {
        return parse_attempt(directory.rsplit_once('/')?.1);
    }
    let stem = name
        .strip_suffix(".parquet")
        .or_else(|| name.strip_suffix(".run"))
        .or_else(|| name.strip_suffix(".sealed"))?;
    let numbered = stem.rsplit_once('-')?.0;
    let attempt = match directory.starts_with(PRIVATE_DIRECTORY) {
        true => numbered,
        false => {
            numbered
                .split_once('-')
                .filter(|(kind, _)| ["l0", "l1", "l2", "cdc"].contains(kind))?
                .1
        }
    };
    parse_attempt(attempt)
}

/// The attempt of that name, as `txnId` of a commit has it; None for names of others.
#[must_use]
pub fn parse_attempt(text: &str) -> Option<AttemptId> {
    let (writer, index) = text.split_once('-')?;
    if writer.len() != 8 {
        return None;
    }
    let writer = WriterId(u32::from_str_radix(writer, 16).ok()?);
    Some(AttemptId {
        writer,
        index: index.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_tells_its_attempt() {
        let attempt = AttemptId {
            writer: WriterId(0xab),
            index: 12,
        };
        let vector = crate::dv::file_name(crate::dv::file_uuid(attempt, 3).unwrap());
        let names = [
            format!("c=1/{}", data_file(FileLevel::Fresh, attempt, 0)),
            format!("_change_data/c=1/{}", change_file(attempt, 1)),
            staged_commit(attempt, TableVersion(4)),
            nested_staged_commit(attempt, TableVersion(4)),
            state_file(attempt, 2),
            index_run(attempt, 2),
            rejects_file(attempt, 2),
            vector,
        ];
        for name in names {
            assert_eq!(attempt_of(&name), Some(attempt), "{name}");
        }
        assert_eq!(
            FileLevel::of(&data_file(FileLevel::Base, attempt, 0)),
            Some(FileLevel::Base)
        );
        assert_eq!(FileLevel::of("l0.parquet"), None);
        assert_eq!(attempt_of("part-00000-abc.c000.snappy.parquet"), None);
        assert_eq!(
            attempt_of("deletion_vector_61d16c75-6994-46b7-a15b-8b538852e50e.bin"),
            None
        );
    }
}
