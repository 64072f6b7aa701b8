//! Object stores: where they are reached. Credentials are named here and stand elsewhere.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use tidegate_change::SecretPlace;

use super::{Bytes, Span};

/// How object stores are reached; what is not given comes from the usual variables of each provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Stores {
    /// How long to retry a failed or throttled request, with exponential backoff and jitter.
    pub retry_timeout: Span,
    /// Whether S3 and Azure get many deletes in one request. OneLake never does.
    pub batch_deletes: bool,
    /// The local cache of a lake in an object store.
    pub cache: ObjectCache,
    /// Amazon S3 and compatible stores.
    pub s3: S3,
    /// Google Cloud Storage.
    pub gcs: Gcs,
    /// Azure Blob Storage.
    pub azure: Azure,
}

impl Default for Stores {
    fn default() -> Self {
        Self {
            retry_timeout: Span::from_ms(60_000),
            batch_deletes: true,
            cache: ObjectCache::default(),
            s3: S3::default(),
            gcs: Gcs::default(),
            azure: Azure::default(),
        }
    }
}

/// The disk cache of a lake's immutable objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ObjectCache {
    /// Location of the disk cache, one per data directory. Defaults to `object-cache` in the data directory.
    pub directory: Option<PathBuf>,
    /// Limit of the disk cache; `0` disables it.
    pub size: Bytes,
}

impl Default for ObjectCache {
    fn default() -> Self {
        Self {
            directory: None,
            size: Bytes(20 << 30),
        }
    }
}

/// How S3 is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct S3 {
    /// Custom endpoint.
    pub endpoint: Option<String>,
    /// Profile in the shared AWS files. Overrides `AWS_PROFILE`.
    pub profile: Option<String>,
    /// The region.
    pub region: Option<String>,
    /// Allow an `http://` endpoint.
    pub allow_http: bool,
    /// Put the bucket in the host name instead of the path.
    pub virtual_hosted: bool,
    /// Key id of static credentials (a secret).
    pub access_key_id: Option<SecretPlace>,
    /// Key of static credentials (a secret).
    pub secret_access_key: Option<SecretPlace>,
    /// Session token of static credentials (a secret).
    pub session_token: Option<SecretPlace>,
}

/// How Google Cloud Storage is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Gcs {
    /// Custom endpoint.
    pub endpoint: Option<String>,
    /// Allow an `http://` endpoint.
    pub allow_http: bool,
    /// Path of a service account key file.
    pub service_account: Option<PathBuf>,
}

/// How Azure is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Azure {
    /// The storage account.
    pub account: Option<String>,
    /// Custom endpoint.
    pub endpoint: Option<String>,
    /// Allow an `http://` endpoint.
    pub allow_http: bool,
    /// Connect to Azurite, at `AZURITE_BLOB_STORAGE_URL` or else `http://127.0.0.1:10000`.
    pub use_emulator: bool,
    /// Key of the storage account (a secret).
    pub access_key: Option<SecretPlace>,
}

#[cfg(test)]
mod tests {
    use tidegate_change::Code;

    use super::*;

    #[test]
    fn a_secret_is_named_and_never_repeated() {
        let error = SecretPlace::parse("hunter2").unwrap_err();
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "hunter2\n").unwrap();
        let place = SecretPlace::parse(&format!("file:{}", file.path().display())).unwrap();
        assert_eq!(place.read().unwrap(), "hunter2");
        assert!(!format!("{place:?}").contains("hunter2"));
        let absent = SecretPlace::parse("env:TIDEGATE_NO_SUCH_SECRET").unwrap();
        assert_eq!(absent.read().unwrap_err().code(), Code::InvalidArgument);
    }
}
