//! The version at which a statement last emptied a table.

use serde::{Deserialize, Serialize};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};

/// The content of [`Domain::Emptied`].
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
