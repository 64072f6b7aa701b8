//! The objects that a source URL names.

use std::path::Path;
use std::sync::Arc;

use futures::TryStreamExt;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use tidegate_apply::{ObjectVersion, RemoteObject};
use tidegate_change::{Code, Error, Result};
use tidegate_decode::{is_data_file, part_series};
use tidegate_delta::error::storage;

use super::keys::{intended_name, key_of};
use super::{Address, RemoteStores};
use crate::completeness::{FileSelection, is_evidence};

/// Names the connections whose listings include keys that cannot be addressed.
pub(super) const LISTING_POOL: &str = "source listings";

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

impl ListedObject {
    /// An object at or below an address, from [`RemoteStores::open_for_listing`].
    #[must_use]
    pub fn new(address: &Address, object: ObjectMeta) -> Self {
        let key = key_of(object.location);
        let below = key.strip_prefix(address.path().as_ref()).unwrap_or(&key);
        Self {
            name: intended_name(below.strip_prefix('/').unwrap_or(below)).into_owned(),
            modified_ms: object.last_modified.timestamp_millis(),
            version: ObjectVersion {
                source: address.to_string(),
                key,
                bytes: object.size,
                etag: object.e_tag,
            },
        }
    }

    /// Whether the name is that of a data file. A segment that only makes the key unaddressable does not hide it.
    #[must_use]
    pub fn is_data_file(&self) -> bool {
        let parts = self.name.split('/').filter(|part| !part.is_empty());
        is_data_file(&Vec::from_iter(parts).join("/"))
    }
}

impl RemoteStores {
    /// The bucket of a source, whose listed objects must be passed to [`ListedObject::new`].
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn open_for_listing(&self, address: &Address) -> Result<Arc<dyn ObjectStore>> {
        self.open_pool(address, LISTING_POOL)
    }

    /// The object at an address, or else the data files below it and the objects that `is_wanted` accepts, in name order.
    ///
    /// # Errors
    /// A storage error.
    pub async fn list_with(
        &self,
        address: &Address,
        is_wanted: fn(&str) -> bool,
    ) -> Result<Vec<ListedObject>> {
        let store = self.open_for_listing(address)?;
        if !address.is_prefix() {
            match store.head(address.path()).await {
                Ok(object) => {
                    return Ok(vec![ListedObject {
                        name: address.path().filename().unwrap_or_default().to_owned(),
                        ..ListedObject::new(address, object)
                    }]);
                }
                Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(storage(address, error)),
            }
        }
        let mut objects = Vec::new();
        let mut listing = store.list(Some(address.path()));
        while let Some(object) = listing.try_next().await.map_err(|e| storage(address, e))? {
            let object = ListedObject::new(address, object);
            // A folder object is empty, and is listed without its trailing slash.
            let is_folder = object.version.bytes == 0
                && tidegate_decode::FileFormat::from_name(&object.name).is_none()
                && part_series(&object.name).is_none();
            if (!is_folder && object.is_data_file()) || is_wanted(&object.name) {
                objects.push(object);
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
    selection: FileSelection,
    directory: &Path,
) -> Result<Vec<(String, Arc<dyn RemoteObject>)>> {
    let listed = stores.list_with(address, is_evidence).await?;
    let is_named = matches!(&listed[..], [own] if own.version.key == address.path().as_ref());
    let mut listed = Vec::from_iter(listed.into_iter().map(|own| (own.name, own.version)));
    if !is_named {
        listed = selection.select(&address.to_string(), listed, |own| Some(own.bytes))?;
    }
    if listed.is_empty() {
        return Err(Error::new(
            Code::NotFound,
            format!("source {address}: no objects found"),
        ));
    }
    let open = |(name, version)| Ok((name, stores.object(version, directory)?));
    listed.into_iter().map(open).collect()
}
