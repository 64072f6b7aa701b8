//! Opens object stores by address.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider};
use object_store::azure::{AzureAccessKey, AzureConfigKey, AzureCredential, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientOptions, ObjectStore, RetryConfig, StaticCredentialProvider};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::store::CheckedStore;

use super::address::{Address, Provider};
use super::aws::{self, Aws, BucketRegion, custom_endpoint, is_enabled};
use super::credentials::{self, Origin, bounded};
use super::objects::LISTING_POOL;
use super::quirks::Quirks;
use super::settings::{is_true, secret};
use super::single_deletes::{Container, SingleDeletes};
use super::transport::Transport;
use super::{endpoint, metered, tls};
use crate::config::{Catalogs, ObjectCache, Stores};

/// Object stores that are open, by bucket. Clones are one and the same; the default is reached by the usual
/// variables of each provider.
#[derive(Clone, Default)]
pub struct RemoteStores {
    options: Arc<Stores>,
    pub(crate) catalogs: Arc<Catalogs>,
    aws: Arc<Aws>,
    open: Arc<Mutex<BTreeMap<String, Arc<dyn ObjectStore>>>>,
}

impl fmt::Debug for RemoteStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Clients hold credentials.
        f.debug_struct("RemoteStores")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl RemoteStores {
    /// Stores that are reached as the options say.
    #[must_use]
    pub fn new(options: Stores) -> Self {
        Self {
            options: Arc::new(options),
            ..Self::default()
        }
    }

    /// The same with these catalog servers.
    #[must_use]
    pub fn with_catalogs(self, catalogs: Catalogs) -> Self {
        let catalogs = Arc::new(catalogs);
        Self { catalogs, ..self }
    }

    /// The bucket of an address; its answers have the length that was asked for.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` when options or credentials are missing or wrong.
    pub fn open(&self, address: &Address) -> Result<Arc<dyn ObjectStore>> {
        self.open_pool(address, "")
    }

    /// The same through a separate, named connection pool, for use on other threads.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn open_pool(&self, address: &Address, pool: &str) -> Result<Arc<dyn ObjectStore>> {
        let root = format!("{} {pool}", address.root());
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(store) = open.get(&root) {
            return Ok(Arc::clone(store));
        }
        let transport = Transport {
            with_aliases: pool == LISTING_POOL,
            region: None,
        };
        let built = match address.provider {
            Provider::S3 => self.s3(address, transport)?,
            Provider::Gcs => self.gcs(address, transport)?,
            Provider::Azure => self.azure(address, transport)?,
        };
        let store: Arc<dyn ObjectStore> = Arc::new(CheckedStore::new(metered(built)));
        open.insert(root, Arc::clone(&store));
        Ok(store)
    }

    /// The settings of the disk cache.
    pub(crate) fn cache(&self) -> &ObjectCache {
        &self.options.cache
    }

    fn retry_timeout(&self) -> Duration {
        self.options.retry_timeout.duration()
    }

    fn retry(&self) -> RetryConfig {
        RetryConfig {
            retry_timeout: self.retry_timeout(),
            max_retries: usize::MAX,
            ..RetryConfig::default()
        }
    }

    /// The credentials of S3 and its region, for other services of AWS.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the configuration is invalid.
    pub fn aws_identity(&self) -> Result<(AwsCredentialProvider, Option<String>)> {
        // The callers retry later, so this must not keep a command waiting.
        let retry = RetryConfig {
            max_retries: 2,
            ..RetryConfig::default()
        };
        let builder = self
            .aws
            .builder(&self.options.s3, retry, self.retry_timeout())?;
        let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
        Ok((aws::credentials_of(builder)?, region))
    }

    fn s3(&self, address: &Address, mut transport: Transport) -> Result<Arc<dyn ObjectStore>> {
        let timeout = self.retry_timeout();
        let builder =
            self.aws
                .builder(&self.options.s3, credentials::retries(timeout, 1), timeout)?;
        let builder = builder.with_bucket_name(&address.bucket);
        let mut builder = with_bucket_endpoint(builder.with_retry(self.retry()), &address.bucket)?;
        if !self.options.batch_deletes {
            builder = builder.with_disable_bulk_delete(true);
        }

        let is_directory = ["--x-s3", "--xa-s3"]
            .iter()
            .any(|own| address.bucket.ends_with(own));
        // The client asks Amazon for the session of S3 Express, even with another endpoint.
        if is_directory && custom_endpoint(&builder).is_none() {
            builder = builder.with_s3_express(true);
        }
        let configured = builder.get_config_value(&AmazonS3ConfigKey::Region);
        let region = Arc::new(BucketRegion::new(configured));
        // A directory bucket has its zone in its name, and its own kind of signature.
        transport.region = (!is_directory).then(|| Arc::clone(&region));

        let store = builder.with_http_connector(transport).build();
        let store = store.map_err(|e| unusable(address, e))?;
        region
            .credentials
            .get_or_init(|| Arc::clone(store.credentials()));
        let quirks = Quirks {
            is_unordered: is_directory,
            ..Quirks::default()
        };
        Ok(quirks.wrap(store))
    }

    fn gcs(&self, address: &Address, transport: Transport) -> Result<Arc<dyn ObjectStore>> {
        let options = &self.options.gcs;
        let mut builder = GoogleCloudStorageBuilder::from_env()
            .with_bucket_name(&address.bucket)
            // Batch deletes need the JSON API, which some endpoints lack.
            .with_disable_bulk_delete(true)
            .with_retry(self.retry());
        if let Some(endpoint) = &options.endpoint {
            builder = builder.with_base_url(endpoint);
        }
        if options.allow_http {
            builder = builder.with_client_options(ClientOptions::new().with_allow_http(true));
        }
        if let Some((key, value)) = tls::client_setting() {
            builder = builder.with_config(GoogleConfigKey::Client(key), value);
        }
        if let Some(path) = &options.service_account {
            builder = builder.with_service_account_path(path.display().to_string());
        }
        let has = |key| builder.get_config_value(&key).is_some();
        // A service account signs its own tokens.
        if !has(GoogleConfigKey::ServiceAccount) && !has(GoogleConfigKey::ServiceAccountKey) {
            // The client tries the metadata server by name, and then by address.
            let retry = credentials::retries(self.retry_timeout(), 2);
            let store = builder.clone().with_retry(retry).build();
            let provider = Arc::clone(store.map_err(|e| unusable(address, e))?.credentials());
            let origin = Origin {
                description:
                    "Google Cloud credentials from the application default credentials or else the \
                              metadata server, because stores.gcs.service_account is not set"
                        .to_owned(),
                hint: "set stores.gcs.service_account, run `gcloud auth application-default login`, or attach a \
                       service account to the machine",
            };
            builder = builder.with_credentials(bounded(provider, origin, self.retry_timeout()));
        }
        let store = builder.with_http_connector(transport).build();
        Ok(Arc::new(store.map_err(|e| unusable(address, e))?))
    }

    fn azure(&self, address: &Address, transport: Transport) -> Result<Arc<dyn ObjectStore>> {
        let options = &self.options.azure;
        // `abfss` names the account behind the container.
        let (container, host) = match address.bucket.split_once('@') {
            Some((container, host)) => (container, Some(host)),
            None => (address.bucket.as_str(), None),
        };
        let mut builder = MicrosoftAzureBuilder::from_env()
            .with_container_name(container)
            .with_retry(self.retry());
        let named = host.and_then(|host| host.split('.').next());
        if let Some(account) = named.or(options.account.as_deref()) {
            builder = builder.with_account(account);
        }
        if let Some(endpoint) = &options.endpoint {
            builder = builder.with_endpoint(endpoint.clone());
        }
        if builder
            .get_config_value(&AzureConfigKey::Endpoint)
            .is_none()
            && let Some(endpoint) = host.and_then(endpoint::azure_blob)
        {
            builder = builder.with_endpoint(endpoint);
        }
        if options.use_emulator {
            builder = builder.with_use_emulator(true);
        }
        if options.allow_http {
            builder = builder.with_allow_http(true);
        }
        if let Some((key, value)) = tls::client_setting() {
            builder = builder.with_config(AzureConfigKey::Client(key), value);
        }
        if let Some(key) = secret(options.access_key.as_ref())? {
            // A bearer token in the environment would take precedence over a plain access key.
            let parsed = AzureAccessKey::try_new(&key).map_err(|e| unusable(address, e.into()))?;
            let provider = StaticCredentialProvider::new(AzureCredential::AccessKey(parsed));
            builder = builder
                .with_access_key(key)
                .with_credentials(Arc::new(provider));
        } else {
            let retry = credentials::retries(self.retry_timeout(), 1);
            let store = builder.clone().with_retry(retry).build();
            let provider = Arc::clone(store.map_err(|e| unusable(address, e))?.credentials());
            let origin = Origin {
                description: "Azure credentials from the AZURE_* variables or else a managed identity, because \
                              stores.azure.access_key is not set".to_owned(),
                hint: "set stores.azure.access_key, a SAS token in AZURE_STORAGE_SAS_KEY, or a service principal in \
                       AZURE_CLIENT_ID, AZURE_CLIENT_SECRET and AZURE_TENANT_ID, or assign a managed identity",
            };
            builder = builder.with_credentials(bounded(provider, origin, self.retry_timeout()));
        }
        self.build_azure(&builder.with_http_connector(transport), container)
            .map_err(|e| unusable(address, e))
    }

    fn build_azure(
        &self,
        builder: &MicrosoftAzureBuilder,
        container: &str,
    ) -> object_store::Result<Arc<dyn ObjectStore>> {
        let store = builder.clone().build()?;
        let get = |key| builder.get_config_value(&key);
        let is_set = |key| get(key).is_some_and(|own| is_true(&own));
        let account = get(AzureConfigKey::AccountName).unwrap_or_default();
        let url = get(AzureConfigKey::Endpoint).unwrap_or_else(|| {
            match is_set(AzureConfigKey::UseFabricEndpoint) {
                true => format!("https://{account}.blob.fabric.microsoft.com"),
                false => format!("https://{account}.blob.core.windows.net"),
            }
        });
        let is_onelake = account == "onelake" || url.contains(".fabric.microsoft.com");
        if is_set(AzureConfigKey::UseEmulator) || (self.options.batch_deletes && !is_onelake) {
            return Ok(Arc::new(store));
        }
        let container = Container {
            url: format!("{}/{container}", url.trim_end_matches('/')),
            account,
            credentials: Arc::clone(store.credentials()),
        };
        let setting = |key| get(AzureConfigKey::Client(key));
        let single_deletes = Some(SingleDeletes::new(
            container,
            setting,
            self.retry_timeout(),
        )?);
        let quirks = Quirks {
            single_deletes,
            ..Quirks::default()
        };
        Ok(quirks.wrap(store))
    }
}

/// With virtual-hosted addressing, `object_store` expects a custom endpoint to name the bucket already.
fn with_bucket_endpoint(builder: AmazonS3Builder, bucket: &str) -> Result<AmazonS3Builder> {
    let is_virtual = is_enabled(&builder, AmazonS3ConfigKey::VirtualHostedStyleRequest);
    let Some(custom) = custom_endpoint(&builder).filter(|_| is_virtual) else {
        return Ok(builder);
    };
    let invalid = || Error::new(Code::InvalidArgument, "stores.s3.endpoint: expected a URL");
    let url = endpoint::virtual_hosted(&custom, bucket).ok_or_else(invalid)?;
    Ok(builder.with_config(AmazonS3ConfigKey::S3Endpoint, url))
}

fn unusable(address: &Address, error: object_store::Error) -> Error {
    let message = format!("store {}: invalid configuration", address.root());
    Error::new(Code::InvalidArgument, message).with_source(error)
}
