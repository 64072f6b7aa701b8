//! How far Iceberg readers and catalogs are behind the Delta log.

use serde::{Deserialize, Serialize};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::{DeltaLog, TableRoot, TableSnapshot};

use super::latest::Published;
use super::{read_json, write_json};
use crate::catalog::registration::Registration;
use crate::catalog::{CatalogKind, Entry};
use crate::names;

/// The state of a table's Iceberg publication.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Status {
    /// The URL of the latest metadata file.
    pub metadata_location: Option<String>,
    /// The Delta version that it equals.
    pub version: Option<TableVersion>,
    /// Its Iceberg format version.
    pub format_version: Option<u8>,
    /// In v3, the size of the vectors and manifests that its publication has written.
    pub written_bytes: Option<u64>,
    /// The Glue entry as `database.table`, once it exists.
    pub glue_table: Option<String>,
    /// Delta versions that are not published yet, or not in an Iceberg catalog.
    pub lag_versions: u64,
    /// The age of the oldest of them.
    pub lag_seconds: f64,
    /// Why they are not, if a publication failed.
    pub error: Option<String>,
}

/// The state of a table's entry in a catalog.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct CatalogStatus {
    /// `glue`, `iceberg` or `unity`.
    pub kind: String,
    /// The entry's full name.
    pub name: String,
    /// Delta versions that it may not describe yet.
    pub lag_versions: u64,
    /// The age of the oldest of them.
    pub lag_seconds: f64,
    /// Why it does not, if a publication failed.
    pub error: Option<String>,
}

impl CatalogStatus {
    /// The status of an entry of a table whose latest version is `snapshot`.
    ///
    /// # Errors
    /// A storage error.
    pub async fn read(
        root: &TableRoot,
        snapshot: &TableSnapshot,
        entry: &Entry,
        now_ms: i64,
    ) -> Result<Self> {
        let visible = Registration::version_in(root, entry).await?;
        let lag = Status::default()
            .behind(root, snapshot, visible, now_ms)
            .await?;
        Ok(Self {
            kind: entry.kind.word().to_owned(),
            name: entry.to_string(),
            lag_versions: lag.lag_versions,
            lag_seconds: lag.lag_seconds,
            error: lag.error,
        })
    }
}

#[derive(Serialize, Deserialize)]
struct Failure {
    version: TableVersion,
    message: String,
}

impl Status {
    /// The status of a table whose latest version is `snapshot`, and which should have these entries.
    ///
    /// # Errors
    /// A storage error.
    pub async fn read(
        root: &TableRoot,
        snapshot: &TableSnapshot,
        entries: &[Entry],
        now_ms: i64,
    ) -> Result<Self> {
        let published = Published::latest(root, &snapshot.metadata.id).await?;
        let mut status = Self {
            metadata_location: published.as_ref().map(Published::url),
            version: published.as_ref().map(Published::version),
            format_version: published.as_ref().map(|own| own.metadata.format().number()),
            written_bytes: published
                .as_ref()
                .and_then(Published::overhead)
                .map(|own| own.bytes),
            ..Self::default()
        };
        let mut visible = status.version;
        for entry in entries.iter().filter(|entry| entry.kind.is_iceberg()) {
            let registered = Registration::version_in(root, entry).await?;
            if entry.kind == CatalogKind::Glue {
                status.glue_table = registered.map(|_| entry.to_string());
            }
            visible = visible.min(registered);
        }
        status.behind(root, snapshot, visible, now_ms).await
    }

    /// Sets the lag of readers that see the version `visible`.
    async fn behind(
        self,
        root: &TableRoot,
        snapshot: &TableSnapshot,
        visible: Option<TableVersion>,
        now_ms: i64,
    ) -> Result<Self> {
        let mut status = self;
        let first_missing = visible.map_or(TableVersion(0), TableVersion::next);
        if first_missing > snapshot.version {
            return Ok(status);
        }
        status.lag_versions = snapshot.version.0 - first_missing.0 + 1;
        let log = DeltaLog::new(root.clone());
        let oldest = match root
            .exists(&tidegate_delta::names::commit(first_missing))
            .await?
        {
            true => first_missing,
            false => log.oldest_version().await?.unwrap_or(snapshot.version),
        };
        status.lag_seconds = (now_ms - log.timestamp_of(oldest).await?).max(0) as f64 / 1_000.0;
        let failure: Option<Failure> = read_json(root, names::FAILURE).await?;
        status.error = failure
            .filter(|own| own.version >= first_missing)
            .map(|own| own.message);
        Ok(status)
    }

    /// Whether a publication of the table has ever failed.
    ///
    /// # Errors
    /// A storage error.
    pub async fn has_ever_failed(root: &TableRoot) -> Result<bool> {
        root.exists(names::FAILURE).await
    }

    /// Stores why a version was not published, for any process to report.
    ///
    /// # Errors
    /// A storage error.
    pub async fn record_failure(
        root: &TableRoot,
        version: TableVersion,
        message: String,
    ) -> Result<()> {
        write_json(root, names::FAILURE, &Failure { version, message }).await
    }
}
