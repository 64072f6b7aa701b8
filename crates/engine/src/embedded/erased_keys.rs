//! Keeps the erased keys of a dropped table for the next table of its name, so that a full refresh omits them.

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_apply::InheritedKeys;
use tidegate_apply::erasure::Erasures;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec, TableVersion, Warning, WarningCode};
use tidegate_cluster::coordinator::changes_key;
use tidegate_cluster::format::Feature;

use super::Embedded;
use crate::lineage::Lineage;
use crate::reader::resolved_spec;

#[derive(Serialize, Deserialize)]
struct DroppedTable {
    spec: ResolvedSpec,
    keys: InheritedKeys,
}

/// The directory in the lake for what outlives a table of its erasures. No table can have a hidden location.
fn directory_of(table: &str) -> String {
    format!(".erased/{table}")
}

/// The directory of a table's stored requests.
pub(crate) fn requests_of(table: &str) -> String {
    format!("{}/requests", directory_of(table))
}

fn path_of(table: &str) -> String {
    format!("{}/keys.json", directory_of(table))
}

impl Embedded {
    /// Saves the erased keys of a table that is about to be dropped, if a pipeline or flow could load it again.
    pub(super) async fn save_erased_keys(&self, table: &str) -> Result<()> {
        if !Feature::TARGETED_ERASURES.is_in(self.member().protocol()) {
            return Ok(());
        }
        match self.reloadable_keys(table).await {
            Ok(Some(dropped)) => {
                let bytes = json!(dropped).to_string().into_bytes();
                self.lake().top().write(&path_of(table), bytes).await
            }
            Ok(None) => Ok(()),
            Err(error) => match error.code() {
                Code::Io | Code::Unavailable | Code::TimedOut => Err(error),
                Code::TableNotFound => Ok(()),
                // It must remain possible to drop a corrupt table.
                _ => {
                    tracing::warn!(table, %error, "failed to read the erased keys of a dropped table");
                    Ok(())
                }
            },
        }
    }

    /// Deletes the requests of a dropped table, except those that its full refresh needs.
    pub(super) async fn prune_requests(&self, table: &str) -> Result<()> {
        let lake = self.lake().top();
        let directory = requests_of(table);
        for file in lake.list(&directory).await? {
            let path = format!(
                "{directory}/{}",
                file.location.filename().unwrap_or_default()
            );
            let bytes = lake.read_if_there(&path).await?.unwrap_or_default();
            let request = serde_json::from_slice::<serde_json::Value>(&bytes);
            if request.is_ok_and(|request| request["outlives_table"] == false) {
                lake.delete(&path).await?;
            }
        }
        Ok(())
    }

    async fn reloadable_keys(&self, table: &str) -> Result<Option<DroppedTable>> {
        let (_, state) = self.coordinator.table_named(table).await?;
        let reader = self.current_reader().await?;
        let snapshot = reader.snapshot(table, None).await?;
        let has_flow = Lineage::of(&snapshot)?
            .is_some_and(|lineage| lineage.has_other_inputs && lineage.refresh.is_none());
        if state.offsets.is_empty() && !has_flow && Erasures::of(&snapshot)?.hash_id.is_none() {
            return Ok(None);
        }
        let spec = resolved_spec(table, &snapshot)?;
        let keys = InheritedKeys::read(&reader.root(table)?, &snapshot).await?;
        Ok(keys.map(|keys| DroppedTable { spec, keys }))
    }

    /// Creates a table with the erased keys that were saved under its name.
    pub(super) async fn create_with_erased_keys(
        &self,
        spec: TableSpec,
        location: &str,
    ) -> Result<TableVersion> {
        spec.validate()?;
        let name = spec.name.clone();
        let path = path_of(&name);
        let Some(bytes) = self.lake().top().read_if_there(&path).await? else {
            return self.coordinator.create(spec, location).await;
        };
        let dropped: DroppedTable = serde_json::from_slice(&bytes)
            .map_err(|e| Error::corrupt(format!("{path}: invalid erased keys")).with_source(e))?;
        if !changes_key(&dropped.spec, &spec)? {
            return self
                .coordinator
                .create_with(spec, location, Some(&dropped.keys))
                .await;
        }
        let version = self.coordinator.create(spec, location).await?;
        let message = "a dropped table of this name had erased keys, which cannot be recognized under the new key; \
            erase the rows again if the source still has them";
        let warning = Warning::new(WarningCode::ErasureIncomplete, message);
        self.coordinator.warn(&name, &warning).await?;
        Ok(version)
    }

    /// Makes the empty table `to` drop the rows that were erased in `from`. Returns false if that is impossible, because
    /// it has another key, rows, or erased keys of its own.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, and those of a commit.
    pub fn inherit_erased_keys<'a>(
        &'a self,
        from: &'a str,
        to: &'a str,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let Some(former) = self.reloadable_keys(from).await? else {
                return Ok(true);
            };
            let resolved = resolved_spec(to, &*self.coordinator.snapshot(to).await?)?;
            if changes_key(&former.spec, &resolved.spec)? {
                return Ok(false);
            }
            let is_inherited = self.coordinator.inherit_keys(to, &former.keys).await?;
            self.after_commit(to).await;
            Ok(is_inherited)
        })
    }
}
