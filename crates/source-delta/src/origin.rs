//! The source table: one of this lake by name, or any Delta table by location.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use tidegate_apply::erasure::Erasures;
use tidegate_change::spec::{ScdType, TableMode};
use tidegate_change::{Result, TableVersion, Warning};
use tidegate_delta::actions::{Action, parse_commit};
use tidegate_delta::names;
use tidegate_engine::lineage::LineageInput;
use tidegate_engine::privacy::{Cascaded, is_erasure};
use tidegate_query::Rows;
use tidegate_stream::host::{FeedRange, Host};
use tidegate_stream::spec::is_location;

use crate::columns::ColumnChanges;
use crate::foreign::Foreign;
use crate::own::Own;

/// The latest version of the source table.
pub(crate) struct Origin {
    pub(crate) id: String,
    pub(crate) version: u64,
    /// The columns that identify a row, if known.
    pub(crate) keys: Vec<String>,
    erasures: Erasures,
    cascaded: Cascaded,
    /// The directory for temporary files.
    scratch: PathBuf,
    table: Table,
}

enum Table {
    Own(Own),
    Foreign(Foreign),
}

/// The rows to read when looking for keys. More may be returned.
pub(crate) struct KeyScan {
    pub(crate) keys: Vec<String>,
    pub(crate) is_keys_only: bool,
    /// The least and the greatest wanted value of the first key column.
    pub(crate) bounds: Option<(i64, i64)>,
}

impl Origin {
    /// Opens the latest version, reusing the connections of an earlier one.
    pub(crate) async fn open(host: &Host, source: &str, earlier: Option<Self>) -> Result<Self> {
        let is_directory = || {
            host.is_embedded
                && std::path::Path::new(source).join("_delta_log").is_dir()
                && host.sink.local_state().table_named(source).is_none()
        };
        let foreign = match earlier.map(|earlier| earlier.table) {
            Some(Table::Foreign(foreign)) => foreign.latest().await?,
            _ if is_location(source) || is_directory() => {
                Foreign::open(source, &host.sink.options().stores, Some(&host.sink)).await?
            }
            _ => {
                let (snapshot, spec) = host.sink.latest(source).await?;
                let keys = if spec.stored_as_scd_type == ScdType::Two {
                    Vec::new()
                } else {
                    spec.keys
                };
                let log = host.sink.tables().reader().log(source)?;
                let (id, version) = (snapshot.metadata.id.clone(), snapshot.version.0);
                return Ok(Self {
                    id,
                    version,
                    keys,
                    erasures: Erasures::of(&snapshot)?,
                    cascaded: Cascaded::of(&snapshot)?,
                    scratch: host.sink.scratch(),
                    table: Table::Own(Own {
                        name: source.to_owned(),
                        log,
                        latest: snapshot,
                        has_order: spec.mode == TableMode::Append,
                    }),
                });
            }
        };
        Ok(Self {
            id: foreign.id(),
            version: foreign.version(),
            keys: Vec::new(),
            erasures: Erasures::default(),
            cascaded: Cascaded::default(),
            scratch: host.sink.scratch(),
            table: Table::Foreign(foreign),
        })
    }

    /// The range of a batch, if this is a table of this lake. Without `first`, the batch has all its rows.
    pub(crate) fn range(&self, first: Option<u64>, last: u64) -> Result<Option<FeedRange>> {
        let Table::Own(table) = &self.table else {
            return Ok(None);
        };
        Ok(Some(FeedRange {
            source: LineageInput {
                version: last,
                key_columns: self
                    .keys
                    .iter()
                    .map(|key| (key.clone(), vec![key.clone()]))
                    .collect(),
                ..LineageInput::whole(&table.name, &table.latest)?
            },
            previous: first.and_then(|first| first.checked_sub(1)),
        }))
    }

    /// The table's id in a version. delta-rs replaces the id in a merge that adds a column.
    pub(crate) async fn id_at(&self, version: u64) -> Result<String> {
        match &self.table {
            Table::Foreign(foreign) if version < self.version => foreign.id_at(version).await,
            _ => Ok(self.id.clone()),
        }
    }

    /// The next version to read instead of `next`, which an erasure may have deleted because the table does not need it.
    pub(crate) fn resume_at(&self, table: &str, next: u64) -> u64 {
        self.erasures
            .resume_at(self.cascaded.resume_at(table, next))
    }

    /// The first of these versions that an unfinished erasure has committed. A finished one has deleted its changes.
    pub(crate) async fn first_erasure(&self, versions: RangeInclusive<u64>) -> Result<Option<u64>> {
        let (Table::Own(table), Some(_)) = (&self.table, self.erasures.unfinished) else {
            return Ok(None);
        };
        for version in versions {
            let commit = table
                .log
                .read_commit_if_there(TableVersion(version))
                .await?;
            if commit.is_some_and(|commit| is_erasure(&commit.actions)) {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    /// All rows, as inserts of the latest version.
    pub(crate) async fn snapshot(&self) -> Result<Rows> {
        match &self.table {
            Table::Own(own) => own.snapshot(),
            Table::Foreign(foreign) => foreign.snapshot(None).await,
        }
    }

    /// Rows of a version, as its inserts.
    pub(crate) async fn rows_at(&self, version: u64, scan: KeyScan) -> Result<Rows> {
        match &self.table {
            Table::Own(own) => own.rows_at(version).await,
            Table::Foreign(foreign) => foreign.rows_at(version, scan).await,
        }
    }

    /// Takes the warnings about the files that were read.
    pub(crate) fn take_warnings(&self) -> Vec<Warning> {
        match &self.table {
            Table::Own(_) => Vec::new(),
            Table::Foreign(foreign) => foreign.take_warnings(),
        }
    }

    /// The changes of these versions or of their first few, with the last version that is included.
    pub(crate) async fn changes(&self, versions: RangeInclusive<u64>) -> Result<(Rows, u64)> {
        let (first, last) = versions.into_inner();
        match &self.table {
            Table::Own(own) => own.changes(first, last).await,
            Table::Foreign(foreign) => foreign.changes(first, last, &self.scratch).await,
        }
    }

    /// Like [`Self::changes`], but versions that update or delete rows contribute none.
    pub(crate) async fn appends(&self, versions: RangeInclusive<u64>) -> Result<(Rows, u64)> {
        let (first, last) = versions.into_inner();
        let ((is_skipped, _), mut end) = (self.classify(first).await?, first);
        while end < last && self.classify(end + 1).await? == (is_skipped, false) {
            end += 1;
        }
        match is_skipped {
            true => Ok((
                Rows::empty(Arc::clone(self.snapshot().await?.schema())),
                end,
            )),
            false => self.changes(first..=end).await,
        }
    }

    /// Whether a version removes rows, and whether it sets metadata. A missing commit is reported by the feed.
    async fn classify(&self, version: u64) -> Result<(bool, bool)> {
        let commit = match &self.table {
            Table::Own(own) => own.log.read_slot(TableVersion(version)).await?,
            Table::Foreign(foreign) => foreign.commit(version).await?,
        };
        let commit = commit.unwrap_or_default();
        let actions = parse_commit(&names::commit(TableVersion(version)), &commit)?;
        let removes = |action: &Action| matches!(action, Action::Remove(own) if own.data_change);
        Ok((actions.iter().any(removes), sets_metadata(&commit)))
    }

    /// What a version after the first did to the columns.
    pub(crate) async fn column_changes(&self, version: u64) -> Result<ColumnChanges> {
        match &self.table {
            Table::Own(own) => own.column_changes(version).await,
            Table::Foreign(foreign) => foreign.column_changes(version).await,
        }
    }

    /// When a version was committed, if its log entry can still be read.
    pub(crate) async fn time_ms(&self, version: u64) -> Option<i64> {
        match &self.table {
            Table::Own(Own { log, .. }) => {
                log.read_commit(TableVersion(version))
                    .await
                    .ok()?
                    .info()?
                    .timestamp
            }
            Table::Foreign(foreign) => foreign.time_ms(version).await.ok(),
        }
    }
}

/// Whether a commit file may change the schema, the properties or the protocol.
pub(crate) fn sets_metadata(commit: &[u8]) -> bool {
    let has = |action: &[u8]| memchr::memmem::find(commit, action).is_some();
    has(b"\"metaData\"") || has(b"\"protocol\"")
}
