//! The version at which a statement last emptied a table, or deleted rows of it.

use serde::{Deserialize, Serialize};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};

use super::restores::Restores;

/// The content of [`Domain::Emptied`] and of [`Domain::Deletions`].
#[derive(Debug, Default, Serialize, Deserialize)]
struct LastEmptying {
    version: TableVersion,
}

/// Returns the version of the latest emptying, or 0 if there was none. The batches of files below it are forgotten.
pub(crate) fn version_of(snapshot: &TableSnapshot) -> Result<TableVersion> {
    Ok(snapshot.domain::<LastEmptying>(Domain::Emptied)?.version)
}

/// Returns the action that records an emptying.
pub(crate) fn record(version: TableVersion) -> Result<Action> {
    DomainMetadata::of(Domain::Emptied, &LastEmptying { version }).map(Action::Domain)
}

/// Returns the action that records that the next version deletes rows, if a ledger of files needs to know that.
pub(crate) fn record_deletion(base: &TableSnapshot) -> Result<Option<Action>> {
    let version = base.version.next();
    let has_ledger = base.domains.contains_key(Domain::Ledger);
    let domain =
        has_ledger.then(|| DomainMetadata::of(Domain::Deletions, &LastEmptying { version }));
    Ok(domain.transpose()?.map(Action::Domain))
}

/// The versions at which rows last left a table other than by events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowRemovals {
    /// By `TRUNCATE` or a replacement.
    pub emptied: TableVersion,
    /// By any statement.
    pub deleted: TableVersion,
    /// By a restore.
    pub restored: TableVersion,
}

impl RowRemovals {
    /// Those up to a version. Each is 0 if it has never happened.
    ///
    /// # Errors
    /// `CORRUPT`.
    pub fn of(snapshot: &TableSnapshot) -> Result<Self> {
        let restored = Restores::of(snapshot)?
            .after(TableVersion::default())
            .last();
        Ok(Self {
            emptied: version_of(snapshot)?,
            deleted: snapshot.domain::<LastEmptying>(Domain::Deletions)?.version,
            restored: restored.unwrap_or_default(),
        })
    }
}
