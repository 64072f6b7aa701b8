//! The private tables in which materialized views keep their groups and windows.
//!
//! They can be dropped at any time: the next refresh rebuilds them. Their names derive from the view's name, because
//! they are created before the view has an id.

use tidegate_change::{Code, Digest, Result};

use crate::embedded::TableEngine;
use crate::lineage::Lineage;
pub use crate::lineage::STATE_PREFIX as PREFIX;

/// Starts the names of a view's state tables.
#[must_use]
pub fn prefix_of(view: &str) -> String {
    format!("{PREFIX}{}.", &Digest::of(view.as_bytes()).to_hex()[..24])
}

impl TableEngine {
    /// The state tables of a view, including those that an interrupted refresh has left.
    #[must_use]
    pub fn state_tables(&self, view: &str) -> Vec<String> {
        self.names_with_prefix(&prefix_of(view))
    }

    fn names_with_prefix(&self, prefix: &str) -> Vec<String> {
        let state = self.member().state();
        let names = state.names.iter_from(prefix).map(|(name, _)| name);
        names
            .take_while(|name| name.starts_with(prefix))
            .cloned()
            .collect()
    }

    /// The state tables whose first version is still being computed.
    pub(crate) fn unfinished_state_tables(&self) -> Vec<String> {
        let reader = self.reader();
        let mut names = self.names_with_prefix(PREFIX);
        names.retain(|name| reader.identify(name).is_err());
        names
    }

    /// Drops state tables with their files, unless they were dropped concurrently.
    ///
    /// # Errors
    /// Those of [`Self::drop_table`].
    pub async fn drop_state_tables(&self, names: &[String]) -> Result<()> {
        for name in names {
            let dropped = match self.drop_table(name, false).await {
                // Another installation still uses its files.
                Err(error) if error.code() == Code::ForeignRewrite => {
                    self.drop_table(name, true).await
                }
                dropped => dropped,
            };
            match dropped {
                Err(error) if error.code() != Code::TableNotFound => return Err(error),
                _ => tracing::debug!(table = name, "dropped a state table"),
            }
        }
        Ok(())
    }

    /// The state tables that may hold values of a table: its own, and those of the views that read it.
    pub(crate) async fn state_tables_with_values_of(&self, table: &str) -> Result<Vec<String>> {
        let reader = self.current_reader().await?;
        let mut names = self.names_with_prefix(PREFIX);
        names.retain(|name| reader.identify(name).is_ok());
        let mut prefixes = vec![prefix_of(table)];
        for name in &names {
            let snapshot = reader.snapshot(name, None).await;
            // A refresh or another erasure may have dropped the table meanwhile.
            if snapshot.is_err()
                && self.current_reader().await?.identify(name).ok() != reader.identify(name).ok()
            {
                continue;
            }
            let lineage = Lineage::of(&snapshot?)?;
            // The name also finds values of an earlier table that this one has replaced.
            if lineage.is_some_and(|lineage| lineage.inputs.iter().any(|input| input.name == table))
            {
                prefixes.extend(name.rsplit_once('.').map(|(view, _)| format!("{view}.")));
            }
        }
        names.retain(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        Ok(names)
    }
}
