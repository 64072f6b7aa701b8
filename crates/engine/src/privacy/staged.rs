//! The input files that writers staged before an erasure, and that may have its rows.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path as StorePath;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use tidegate_change::{Error, Result, Warning, WarningCode};
use tidegate_cluster::metadata::NodeId;
use tidegate_delta::error::storage;

use super::Eraser;
use super::report::Receipt;
use crate::runtime::within;
use crate::spool::staging::DIRECTORY as UPLOADS;
use crate::stores::Address;

/// How many directories below a source location a Spark writer's `staging` prefix is looked for.
const PREFIX_DEPTH_MAX: usize = 2;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// A directory of a store.
struct Location {
    store: Arc<dyn ObjectStore>,
    path: StorePath,
    /// The store's root, for messages.
    root: String,
}

impl Location {
    /// None if it does not exist. Unlike the lake's store, this one also lists unfinished files.
    fn local(directory: &Path) -> Result<Option<Self>> {
        if !directory
            .try_exists()
            .map_err(|e| Error::io(directory.display(), e))?
        {
            return Ok(None);
        }
        let path = StorePath::default();
        let store = LocalFileSystem::new_with_prefix(directory).map_err(|e| storage(&path, e))?;
        Ok(Some(Self {
            store: Arc::new(store),
            path,
            root: directory.display().to_string(),
        }))
    }

    fn shown(&self, path: &StorePath) -> String {
        format!("{}/{path}", self.root.trim_end_matches('/'))
    }

    /// Adds a warning for each directory of that name with earlier files of the Spark connector.
    async fn find_spark_files(
        &self,
        name: &str,
        until_ms: i64,
        receipt: &mut Receipt,
    ) -> Result<()> {
        let mut pending = vec![(self.path.clone(), 0)];
        while let Some((directory, depth)) = pending.pop() {
            let listed = self.store.list_with_delimiter(Some(&directory)).await;
            let listed = listed.map_err(|e| storage(&directory, e))?;
            let shown = self.shown(&directory);
            let is_staged = |file: &&ObjectMeta| {
                file.location.filename().is_some_and(is_spark_file)
                    && file.last_modified.timestamp_millis() <= until_ms
            };
            let count = listed.objects.iter().filter(is_staged).count() as u64;
            if count > 0 && shown.trim_end_matches('/').ends_with(&format!("/{name}")) {
                let message = format!(
                    "{shown} has files that a Spark writer staged before the erasure; delete them unless that writer is still running"
                );
                receipt.warnings.push(incomplete(message).times(count));
            }
            for child in listed.common_prefixes {
                let child_name = child.filename().unwrap_or_default();
                let may_be_prefix = depth < PREFIX_DEPTH_MAX && !child_name.contains('=');
                if may_be_prefix || (child_name == name && depth == PREFIX_DEPTH_MAX) {
                    pending.push((child, depth + 1));
                } else {
                    receipt
                        .sources_partly_searched
                        .insert(self.shown(&self.path));
                }
            }
        }
        Ok(())
    }
}

fn incomplete(message: String) -> Warning {
    Warning::new(WarningCode::ErasureIncomplete, message)
}

fn is_spark_file(name: &str) -> bool {
    name.starts_with("spark-") && name.ends_with(".parquet")
}

/// The name that the Spark connector gives a table's staging directory.
fn spark_directory(table: &str) -> String {
    let escaped = table.char_indices().map(|(at, letter)| {
        let is_plain =
            letter.is_ascii_alphanumeric() || "_-".contains(letter) || (letter == '.' && at > 0);
        if is_plain {
            letter.to_string()
        } else {
            format!("+{:x}+", u32::from(letter))
        }
    });
    escaped.collect()
}

/// The node that staged a file at `<node>-<process>/<number>`.
fn owner_of(file: &StorePath, uploads: &StorePath) -> Option<NodeId> {
    let directory = file.prefix_match(uploads)?.next()?;
    let (node, _) = directory.as_ref().split_once('-')?;
    node.parse().ok().map(NodeId)
}

impl Eraser {
    /// Deletes the staged files of removed nodes, and warns about the others that are older than the erasure.
    pub(super) async fn clean_staged_files(
        &self,
        table: &str,
        receipt: &mut Receipt,
    ) -> Result<()> {
        let until_ms = receipt
            .started_ms
            .unwrap_or_else(|| self.tables.options.clock.now_ms());
        self.clean_uploads(until_ms, receipt).await?;
        let search = self.find_spark_files(table, until_ms, receipt);
        let reason = match within(SEARCH_TIMEOUT, Box::pin(search)).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => error.code().as_str(),
            None => "timeout",
        };
        receipt.warnings.push(incomplete(format!(
            "failed to search the nodes' source locations for staged files ({reason}); if Spark writes to this table, check its staging prefix"
        )));
        Ok(())
    }

    async fn clean_uploads(&self, until_ms: i64, receipt: &mut Receipt) -> Result<()> {
        let lake = self.tables.lake();
        let shown = lake.shown(UPLOADS);
        let (store, directory) = if !lake.is_local() {
            (
                Arc::clone(lake.top().store()),
                lake.top().path().clone().join(UPLOADS),
            )
        } else if let Some(local) = Location::local(Path::new(&shown))? {
            (local.store, local.path)
        } else {
            return Ok(());
        };
        let files: Vec<ObjectMeta> = store
            .list(Some(&directory))
            .try_collect()
            .await
            .map_err(|e| storage(&directory, e))?;
        let removed = self
            .tables
            .member()
            .with_state(|state| state.removed.clone());
        let mut remaining = 0;
        for file in files {
            if owner_of(&file.location, &directory).is_some_and(|node| removed.contains(&node)) {
                match store.delete(&file.location).await {
                    Ok(()) | Err(object_store::Error::NotFound { .. }) => {
                        receipt.files_deleted += 1;
                    }
                    Err(error) => return Err(storage(&file.location, error)),
                }
            } else {
                remaining += u64::from(file.last_modified.timestamp_millis() <= until_ms);
            }
        }
        if remaining > 0 {
            let message = format!(
                "{shown} has uploads from before the erasure, which are deleted when their batch ends or their node \
                 restarts; if a node is lost, run `tidegate cluster remove` and repeat the erasure"
            );
            // They may belong to any table, and their node deletes them itself.
            let warning = Warning::new(WarningCode::ErasureUnverified, message);
            receipt.warnings.push(warning.times(remaining));
        }
        Ok(())
    }

    /// A node may only read these locations, so the files are reported and not deleted.
    async fn find_spark_files(
        &self,
        table: &str,
        until_ms: i64,
        receipt: &mut Receipt,
    ) -> Result<()> {
        let sources = &self.tables.options.sources;
        let mut locations = Vec::new();
        for directory in &sources.directories {
            locations.extend(Location::local(directory)?);
        }
        for prefix in &sources.prefixes {
            // The connector stages on no other store.
            if prefix.starts_with("s3") {
                let address = Address::parse(prefix)?;
                locations.push(Location {
                    store: self.tables.options.stores.open(&address)?,
                    path: address.path().clone(),
                    root: address.root(),
                });
            }
        }
        let name = spark_directory(table);
        for location in locations {
            location.find_spark_files(&name, until_ms, receipt).await?;
        }
        Ok(())
    }
}
