//! The objects that a source URL names.

use std::path::Path;
use std::sync::Arc;

use futures::TryStreamExt;
use object_store::{ObjectMeta, ObjectStoreExt};
use tidegate_apply::{ObjectVersion, RemoteObject};
use tidegate_change::{Code, Error, Result};
use tidegate_decode::is_data_file;
use tidegate_delta::error::storage;

use super::{Address, RemoteStores};

/// An object in a listing.
#[derive(Clone, Debug)]
pub struct ListedObject {
    /// The path below the prefix, as errors and `_source_file` show it.
    pub name: String,
    /// The listed version.
    pub version: ObjectVersion,
    /// When it was written, in milliseconds since the Unix epoch.
    pub modified_ms: i64,
}

impl RemoteStores {
    /// The object at an address, or the data files below it in name order.
    ///
    /// # Errors
    /// A storage error.
    pub async fn list(&self, address: &Address) -> Result<Vec<ListedObject>> {
        self.list_with(address, |_| false).await
    }

    /// As [`Self::list`], with the other objects whose names `is_wanted` accepts.
    ///
    /// # Errors
    /// A storage error.
    pub async fn list_with(
        &self,
        address: &Address,
        is_wanted: fn(&str) -> bool,
    ) -> Result<Vec<ListedObject>> {
        let store = self.open(address)?;
        let listed = |name: String, object: ObjectMeta| ListedObject {
            name,
            modified_ms: object.last_modified.timestamp_millis(),
            version: ObjectVersion {
                source: address.to_string(),
                key: object.location.into(),
                bytes: object.size,
                etag: object.e_tag,
            },
        };
        if !address.is_prefix() {
            match store.head(address.path()).await {
                Ok(object) => {
                    return Ok(vec![listed(
                        address.path().filename().unwrap_or_default().to_owned(),
                        object,
                    )]);
                }
                Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(storage(address, error)),
            }
        }
        let mut objects = Vec::new();
        let mut listing = store.list(Some(address.path()));
        while let Some(object) = listing.try_next().await.map_err(|e| storage(address, e))? {
            let parts = object
                .location
                .prefix_match(address.path())
                .into_iter()
                .flatten();
            let name = parts
                .map(|part| part.as_ref().to_owned())
                .collect::<Vec<_>>()
                .join("/");
            // A folder object is empty, and is listed without its trailing slash.
            let is_folder =
                object.size == 0 && tidegate_decode::FileFormat::from_name(&name).is_none();
            if (!name.is_empty() && !is_folder && is_data_file(&name)) || is_wanted(&name) {
                objects.push(listed(name, object));
            }
        }
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }
}

/// The objects of an address. One that this node reads is downloaded to `directory`.
///
/// # Errors
/// `NOT_FOUND` if there is no object, or a storage error.
pub(crate) async fn objects_at(
    stores: &RemoteStores,
    address: &Address,
    directory: &Path,
) -> Result<Vec<(String, Arc<dyn RemoteObject>)>> {
    let listed = stores.list(address).await?;
    if listed.is_empty() {
        return Err(Error::new(
            Code::NotFound,
            format!("source {address}: no objects found"),
        ));
    }
    let open = |own: ListedObject| Ok((own.name, stores.object(own.version, directory)?));
    listed.into_iter().map(open).collect()
}
