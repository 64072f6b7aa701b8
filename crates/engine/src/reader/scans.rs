//! Opens a version for reading its rows. A node has it cached, so that a read does not replay the log.

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::{Code, Digest, Error, Result, TableVersion};
use tidegate_cluster::heads::Head;
use tidegate_delta::names;
use tidegate_query::Scan;

use super::{Reader, Tables};

/// With more commits than this after the acknowledged one, the log is replayed instead.
const LATER_COMMITS_MAX: usize = 8;

impl Reader {
    /// A version of a table. Without a number, it is the latest in the log, whichever engine wrote it.
    ///
    /// # Errors
    /// As [`Self::readable_snapshot`].
    pub fn scan<'a>(
        &'a self,
        name: &'a str,
        version: Option<TableVersion>,
    ) -> BoxFuture<'a, Result<Scan>> {
        Box::pin(async move {
            if version.is_none()
                && let Some(head) = self.latest_head(name).await?
                && let Some(scan) = self.cached_scan(name, head).await?
            {
                return Ok(scan);
            }
            let snapshot = self.readable_snapshot(name, version).await?;
            Ok(Scan::new(self.root(name)?, Arc::new(snapshot)))
        })
    }

    /// The latest version that Tidegate has acknowledged, which a node with warm caches opens without a request to the
    /// store. If that is below `min_version`, the log may have a later one.
    ///
    /// # Errors
    /// As [`Self::readable_snapshot`].
    pub fn acknowledged_scan<'a>(
        &'a self,
        name: &'a str,
        min_version: TableVersion,
    ) -> BoxFuture<'a, Result<Scan>> {
        Box::pin(async move {
            if let Some(head) = self.head(name)?.filter(|head| head.version >= min_version)
                && let Some(scan) = self.cached_scan(name, head).await?
            {
                return Ok(scan);
            }
            self.scan(name, None).await
        })
    }

    /// A version that is at or shortly before the latest one, and so is worth caching.
    ///
    /// # Errors
    /// As [`Self::readable_snapshot`].
    pub fn recent_scan<'a>(
        &'a self,
        name: &'a str,
        version: TableVersion,
    ) -> BoxFuture<'a, Result<Scan>> {
        Box::pin(async move {
            let head = match self.head(name)?.filter(|head| head.version == version) {
                Some(head) => Some(head),
                None => self.head_in_log(name, version).await?,
            };
            if let Some(head) = head
                && let Some(scan) = self.cached_scan(name, head).await?
            {
                return Ok(scan);
            }
            self.scan(name, Some(version)).await
        })
    }

    /// The last commit of the log; None if only a replay can tell, or explain what is wrong with the log.
    async fn latest_head(&self, name: &str) -> Result<Option<Head>> {
        let Some(mut head) = self.head(name)?.filter(|_| self.cluster.strong_count() > 0) else {
            return Ok(None);
        };
        let (root, commit) = (self.root(name)?, names::commit(head.version));
        let (exists, mut next) = futures::try_join!(
            root.exists(&commit),
            self.head_in_log(name, head.version.next())
        )?;
        for _ in 0..LATER_COMMITS_MAX {
            let Some(later) = next else {
                return Ok(exists.then_some(head));
            };
            head = later;
            next = self.head_in_log(name, head.version.next()).await?;
        }
        Ok(None)
    }

    async fn head_in_log(&self, name: &str, version: TableVersion) -> Result<Option<Head>> {
        let commit = self.log(name)?.read_slot(version).await?;
        Ok(commit.map(|bytes| Head {
            version,
            digest: Digest::of(&bytes),
        }))
    }

    /// None outside a node, and for a log that does not have that commit: a replay then says what is wrong with it.
    async fn cached_scan(&self, name: &str, head: Head) -> Result<Option<Scan>> {
        let (Tables::State(state), Some(cluster)) = (&self.tables, self.cluster.upgrade()) else {
            return Ok(None);
        };
        let root = self.root(name)?;
        let Some((id, table)) = state.table_named(name) else {
            return Ok(None);
        };
        match cluster.scan_at((id, table), head, root).await {
            Ok(scan) => Ok(Some(scan)),
            Err(error) if error.code().is_outage() => Err(error.context(format!("table {name}"))),
            Err(error) => {
                tracing::debug!(table = name, %error, "failed to open the acknowledged version");
                Ok(None)
            }
        }
    }
}

/// A reader that has seen a version is not shown an older one.
///
/// # Errors
/// `UNAVAILABLE` if `latest` is below `least`.
pub fn require_version(table: &str, latest: TableVersion, least: i64) -> Result<()> {
    if i128::from(latest.0) < i128::from(least) {
        let message =
            format!("table {table}: version {least} is not available yet; the latest is {latest}");
        return Err(Error::new(Code::Unavailable, message));
    }
    Ok(())
}
