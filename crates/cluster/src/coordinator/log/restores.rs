//! The restores of a table, and the versions that they undid.

use serde::{Deserialize, Serialize};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};

use crate::coordinator::log::domain;

/// The domain of [`Restores`]. A restore does not rewind it.
const DOMAIN: Domain = Domain::Restores;

/// All restores of a table, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restores {
    restores: Vec<Restore>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Restore {
    version: TableVersion,
    target: TableVersion,
}

impl Restores {
    pub(crate) fn of(snapshot: &TableSnapshot) -> Result<Self> {
        snapshot.domain(DOMAIN)
    }

    /// The versions after `version` that are restores.
    pub(crate) fn after(&self, version: TableVersion) -> impl Iterator<Item = TableVersion> {
        self.restores
            .iter()
            .map(|restore| restore.version)
            .filter(move |own| *own > version)
    }

    /// Whether the effect of a version is no longer in the table. A restore can itself be undone.
    pub(crate) fn has_undone(&self, version: TableVersion) -> bool {
        let mut last_kept = TableVersion(u64::MAX);
        for restore in self.restores.iter().rev() {
            if version < restore.version && restore.version <= last_kept {
                last_kept = restore.target;
            }
        }
        version > last_kept
    }

    /// The action that records one more restore.
    pub(crate) fn record(mut self, version: TableVersion, target: TableVersion) -> Result<Action> {
        self.restores.push(Restore { version, target });
        DomainMetadata::of(DOMAIN, &self).map(Action::Domain)
    }
}

/// Whether a restore up to `snapshot` has undone a version.
///
/// # Errors
/// `CORRUPT` if the list of restores cannot be parsed.
pub fn is_undone(snapshot: &TableSnapshot, version: TableVersion) -> Result<bool> {
    Ok(Restores::of(snapshot)?.has_undone(version))
}

/// The versions up to `snapshot` that are restores, oldest first.
///
/// # Errors
/// `CORRUPT` if the list of restores cannot be parsed.
pub fn restore_versions(snapshot: &TableSnapshot) -> Result<Vec<TableVersion>> {
    Ok(Restores::of(snapshot)?.after(TableVersion(0)).collect())
}

/// The version that a commit restores, if it is a restore.
pub(crate) fn target_of(actions: &[Action]) -> Result<Option<TableVersion>> {
    let all = domain(actions, DOMAIN)
        .map(DomainMetadata::value::<Restores>)
        .transpose()?;
    Ok(all.and_then(|all| all.restores.last().map(|restore| restore.target)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn undone(restores: &[(u64, u64)]) -> Vec<u64> {
        let restores = restores.iter().map(|(version, target)| Restore {
            version: TableVersion(*version),
            target: TableVersion(*target),
        });
        let all = Restores {
            restores: restores.collect(),
        };
        (0..10)
            .filter(|version| all.has_undone(TableVersion(*version)))
            .collect()
    }

    #[test]
    fn undoing_a_restore_brings_its_versions_back() {
        assert_eq!(undone(&[(4, 1)]), [2, 3]);
        assert_eq!(undone(&[(4, 1), (7, 5)]), [2, 3, 6]);
        assert_eq!(undone(&[(4, 1), (7, 3)]), [4, 5, 6]);
    }
}
