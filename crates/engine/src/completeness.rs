//! Keeps the files that are still being written out of a batch, and rejects a snapshot that visibly lacks some.

use tidegate_change::{Code, Error, Result, StopRemedy};
use tidegate_decode::{
    STAGING_DIRECTORY, SUCCESS_MARKER, is_unfinished, looks_empty, missing_parts,
};

/// What an unfinished file in a directory, a prefix or a pattern means for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSelection {
    /// It is skipped.
    Finished,
    /// It fails the batch, because a snapshot deletes the rows of a file that it skips.
    Whole,
}

impl FileSelection {
    /// The selection for a snapshot or for events.
    #[must_use]
    pub fn of(is_snapshot: bool) -> Self {
        match is_snapshot {
            true => Self::Whole,
            false => Self::Finished,
        }
    }

    /// The files to read among those that a source lists, which include the ones that [`is_evidence`] accepts.
    ///
    /// The marker stays as an empty file of a snapshot whose other files look empty too. It thereby confirms the
    /// snapshot on whichever node reads it.
    pub(crate) fn select<T>(
        self,
        source: &str,
        mut files: Vec<(String, T)>,
        bytes: impl Fn(&T) -> Option<u64>,
    ) -> Result<Vec<(String, T)>> {
        let at = files.iter().position(|(name, _)| name == SUCCESS_MARKER);
        let marker = at.map(|at| files.remove(at));
        // A task that Spark has given up can leave its files behind a successful job.
        let is_leftover = |name: &str| marker.is_some() && name.starts_with(STAGING_DIRECTORY);
        let mut names = files.iter().map(|(name, _)| name);
        if self == Self::Whole
            && let Some(name) = names.find(|name| is_unfinished(name) && !is_leftover(name))
        {
            let message = format!("source {source}: {name} is still being written");
            return Err(Error::new(Code::InvalidRecord, message).with_hint(
                "wait until it is renamed, or remove it; a snapshot without it would delete its rows",
            ).with_remedy(StopRemedy::RETRY));
        }
        files.retain(|(name, _)| !is_unfinished(name));
        let is_empty =
            |(name, file): &(String, T)| bytes(file).is_some_and(|bytes| looks_empty(name, bytes));
        if self == Self::Whole && !files.is_empty() && files.iter().all(is_empty) {
            files.extend(marker.filter(is_empty));
        }
        Ok(files)
    }
}

/// Whether a file below a source shows how complete the others are.
pub(crate) fn is_evidence(name: &str) -> bool {
    name == SUCCESS_MARKER || is_unfinished(name)
}

/// Rejects a snapshot whose names count more parts than it has.
pub(crate) fn require_parts<'a>(table: &str, names: impl Iterator<Item = &'a str>) -> Result<()> {
    let Some(parts) = missing_parts(names) else {
        return Ok(());
    };
    let message = format!("table {table}: the snapshot has {parts}");
    Err(Error::new(Code::InvalidRecord, message)
        .with_hint("apply all parts together; a snapshot without one would delete its rows"))
}
