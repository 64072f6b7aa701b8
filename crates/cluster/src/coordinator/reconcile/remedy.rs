//! The ways out of quarantine.

use tidegate_change::quoting::shell_word;
use tidegate_change::{Kind, Result, TableVersion};

use super::Reconciler;
use super::catch_up::last_own_commit;
use crate::metadata::{TableId, TableState};

/// What an operator can do about a quarantine.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Remedy {
    /// Undo another engine's commits by restoring this version.
    Restore(TableVersion),
    /// Put back missing or changed commits, or accept the log as it is.
    RepairLog,
    /// Register the table again.
    Adopt,
    /// No version can be restored.
    Reload,
}

impl Remedy {
    pub(crate) fn hint(self, table: &TableState) -> String {
        let (name, location) = (&table.name, shell_word(&table.location));
        let adopt = format!(
            "`tidegate table drop {name} --keep-files` and `tidegate table adopt {location} --name {name}`"
        );
        match self {
            Self::Restore(version) => format!(
                "undo the other writer's commits with `tidegate restore {name} --version {version}`"
            ),
            Self::RepairLog => format!(
                "put the original commit files back and run `tidegate table release {name}`, or accept the log as it is with {adopt}"
            ),
            Self::Adopt => format!(
                "stop any other Tidegate deployment that writes the table, then run {adopt}"
            ),
            Self::Reload => format!(
                "undo the change with the engine that made it and run `tidegate table release {name}`, or run `tidegate table drop {name}`, create the table again and reload it from its source"
            ),
        }
    }
}

impl Reconciler {
    /// The remedy for commits of another engine that cannot be reconciled.
    pub(crate) async fn foreign_remedy(&self, id: &TableId, table: &TableState) -> Result<Remedy> {
        let log = self.cluster.log(table)?;
        let own = last_own_commit(&log, TableVersion(0), table.head.unwrap_or_default()).await?;
        let Some((version, _)) = own else {
            return Ok(Remedy::Reload);
        };
        match self.restore_target(id, table, version).await {
            Ok(_) => Ok(Remedy::Restore(version)),
            Err(error) if error.kind() == Kind::Unavailable => Err(error),
            Err(_) => Ok(Remedy::Reload),
        }
    }
}
