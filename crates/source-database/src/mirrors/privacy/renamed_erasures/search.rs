//! Asks a MySQL server what became of an erased source, and whether a table has an erased key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Int64Array};
use tidegate_apply::InheritedKeys;
use tidegate_capture::{Dialect, Lsn, SpoolLimits};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::embedded::origin::SourceAnchor;
use tidegate_mysql::{Bookmark, Connection, History, Renaming, Stream, identifier};
use tidegate_privacy::identity::trail::{Location, Trail};
use tidegate_stream::host::Host;
use tidegate_stream::session::Session;
use tidegate_stream::spec::StreamSpec;

use super::anchors::{Catalog, LogStart};

const KEYS_PER_QUERY: usize = 50_000;
const EVENTS_PER_SPOOL: usize = 10_000;
/// How long one check may read the binlog, during which the pipeline waits.
const SCAN_TIME: Duration = Duration::from_secs(30);
/// The same for sources that look unchanged. Only a table that was created in the same second can have replaced one.
const UNCHANGED_SCAN_TIME: Duration = Duration::from_secs(2);
/// A reading of the catalog is reused for so many times as long as it took.
const REUSE_FACTOR: u32 = 10;
const REUSE_TIME_MAX: Duration = Duration::from_secs(5);

type Renamings = Vec<(Lsn, Renaming)>;

/// What was read from the binlog since the catalog last changed, so that many new tables share one scan.
#[derive(Default)]
pub(crate) struct RenameHistory {
    catalog: Arc<Catalog>,
    /// Until then, copies share that reading of the catalog.
    catalog_expiry: Duration,
    /// By bookmark and time limit. None if the binlog could not be read to its end.
    scans: BTreeMap<(String, Duration), Option<Renamings>>,
}

impl RenameHistory {
    /// Runs whenever the pipeline has read the catalog, so that no check uses an older one.
    pub(crate) fn expire_catalog(&mut self) {
        self.catalog_expiry = Duration::ZERO;
    }

    pub(super) async fn recent_catalog(
        &mut self,
        host: &Host,
        connection: &mut Connection,
    ) -> Result<Arc<Catalog>> {
        let started = host.elapsed();
        if started >= self.catalog_expiry {
            let catalog = Catalog::read(connection).await?;
            let now = host.elapsed();
            self.catalog_expiry =
                now + REUSE_TIME_MAX.min(now.saturating_sub(started) * REUSE_FACTOR);
            if *self.catalog != catalog {
                self.catalog = Arc::new(catalog);
                self.scans.clear();
            }
        }
        Ok(Arc::clone(&self.catalog))
    }

    /// The statements since a bookmark, if they can be read within `limit` of the check's start.
    async fn renamings_since(
        &mut self,
        session: &Session,
        bookmark: Bookmark,
        started: Duration,
        limit: Duration,
    ) -> Result<Option<&Renamings>> {
        let key = (bookmark.text(), limit);
        if !self.scans.contains_key(&key) {
            let remaining = (started + limit).saturating_sub(session.host.elapsed());
            let scan = Dialect::Mysql.within(
                remaining,
                Box::pin(read_renamings(&session.host, &session.spec, bookmark)),
            );
            let renamings = match session.options.stop.guard(scan).await {
                Ok(renamings) => Some(renamings),
                Err(error) if error.code() == Code::Cancelled => return Err(error),
                Err(error) => {
                    tracing::info!(%error, "failed to read the binlog since an erasure");
                    None
                }
            };
            self.scans.insert(key.clone(), renamings);
        }
        Ok(self.scans.get(&key).and_then(Option::as_ref))
    }

    /// Finds an erased source by InnoDB's id, by the binlog, or else by its name and creation time.
    pub(super) async fn trace(
        &mut self,
        session: &Session,
        anchor: &SourceAnchor,
        catalog: &Catalog,
        started: Duration,
    ) -> Result<Trail> {
        let mut trail = Trail::new(catalog.spell(&anchor.name));
        let mut has_whole_log = false;
        let is_unchanged = catalog.unchanged(anchor).is_some();
        let mut is_known = is_unchanged;
        if let Some(text) = &anchor.log_start {
            let start: LogStart = serde_json::from_str(text).map_err(|e| {
                Error::corrupt("invalid binlog position in the record of an erasure").with_source(e)
            })?;
            let limit = if is_unchanged {
                UNCHANGED_SCAN_TIME
            } else {
                SCAN_TIME
            };
            if let Some(renamings) = self
                .renamings_since(session, start.bookmark, started, limit)
                .await?
            {
                for (position, renaming) in renamings {
                    if *position >= start.position {
                        trail.follow(position.0, renaming, |name| catalog.spell(name));
                    }
                }
                has_whole_log = true;
                // A session can keep its statements out of the binlog.
                is_known =
                    !matches!(&trail.location, Location::Named(current) if catalog.lacks(current));
            }
        }
        let identified = catalog
            .name_by_id(anchor, has_whole_log)
            .filter(|_| anchor.is_on(&session.checkpoint.origin));
        if let Some(current) = identified {
            trail.location = Location::Named(current.clone());
        } else if !is_known {
            trail.location = Location::Unknown;
        }
        Ok(trail)
    }
}

async fn read_renamings(host: &Host, spec: &StreamSpec, start: Bookmark) -> Result<Renamings> {
    let address = crate::spec::address(spec)?;
    let mut connection = Box::pin(Connection::open(&address)).await?;
    let history = History::read(&mut connection, Some(start.position())).await;
    connection.close().await;
    let history = history?;
    history.check_contains(&start)?;
    history.check_retains(&start)?;
    let mut renamings = Vec::new();
    if start.position() >= history.end() {
        return Ok(renamings);
    }
    let scratch = host.scratch()?;
    // Replicas usually have small ids.
    let server_id = host.sink.options().random.next_u64() as u32 | 1 << 31;
    let directory = scratch.path().to_owned();
    let mut stream = Stream::start(
        &address,
        server_id,
        (&history, start),
        directory,
        SpoolLimits::new(EVENTS_PER_SPOOL),
    )
    .await?;
    while stream.position < history.end() {
        stream.ready(Some(history.end())).await;
        renamings.append(&mut stream.cut().await?.renamings);
    }
    Ok(renamings)
}

/// Whether a source may have an erased key. Only a key of one integer column is searched.
pub(super) async fn may_have_keys(
    connection: &mut Connection,
    relation: &str,
    resolved: &ResolvedSpec,
    erased: &InheritedKeys,
) -> Result<bool> {
    let [key] = resolved.spec.keys.as_slice() else {
        return Ok(true);
    };
    let is_integer = resolved.column(key).is_some_and(|known| {
        known
            .column
            .data_type()
            .is_ok_and(|key_type| key_type.is_integer())
    });
    if !is_integer
        || resolved
            .spec
            .source
            .columns
            .values()
            .any(|name| name == key)
    {
        return Ok(true);
    }
    let key = identifier(key);
    let erased_keys = erased.lookup();
    let mut range = "IS NOT NULL".to_owned();
    loop {
        let sql = format!(
            "SELECT {key} FROM {relation} WHERE {key} {range} ORDER BY 1 LIMIT {KEYS_PER_QUERY}"
        );
        let cells = connection.query(&sql).await?.into_iter().flatten();
        let Some(values) = cells
            .map(|text| text?.parse().ok())
            .collect::<Option<Vec<i64>>>()
        else {
            return Ok(true);
        };
        let Some(last) = values.last() else {
            return Ok(false);
        };
        range = format!("> {last}");
        let values: ArrayRef = Arc::new(Int64Array::from(values));
        if erased_keys.contains_any(&[values])? {
            return Ok(true);
        }
    }
}
