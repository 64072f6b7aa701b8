//! Records at an erasure what identifies its MySQL source tables, and compares that with the catalog.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_capture::mirror::member_name;
use tidegate_capture::{Dialect, Lsn, source_name};
use tidegate_change::Result;
use tidegate_engine::embedded::origin::SourceAnchor;
use tidegate_mysql::{Bookmark, Connection, History, StorageIds, identifier};
use tidegate_stream::checkpoint::Checkpoint;

use crate::progress::HasDatabase;
use crate::spec::DatabaseSpec;

/// The content of [`SourceAnchor::log_start`].
#[derive(Serialize, Deserialize)]
pub(super) struct LogStart {
    pub(super) bookmark: Bookmark,
    /// Earlier statements may concern another table of that name.
    pub(super) position: Lsn,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct VisibleTable {
    /// Its quoted name.
    pub(super) relation: String,
    created: Option<i64>,
    storage_id: Option<u64>,
}

/// The tables that the account can see.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Catalog {
    pub(super) tables: BTreeMap<String, VisibleTable>,
    folds_names: bool,
    is_mariadb: bool,
}

impl Catalog {
    pub(super) async fn read(connection: &mut Connection) -> Result<Self> {
        let ids = StorageIds::read(connection).await?;
        let sql = "SELECT table_schema, table_name, floor(unix_timestamp(create_time)), @@lower_case_table_names \
                   FROM information_schema.tables";
        let mut catalog = Self {
            is_mariadb: connection.server.is_mariadb,
            ..Self::default()
        };
        for row in connection.query(sql).await? {
            if let [Some(schema), Some(name), created, Some(folding)] = row.as_slice() {
                let table = VisibleTable {
                    relation: format!("{}.{}", identifier(schema), identifier(name)),
                    created: created.as_ref().and_then(|time| time.parse().ok()),
                    storage_id: ids.of(schema, name).map(|range| *range.end()),
                };
                catalog.folds_names = folding != "0";
                let source = catalog.spell(&source_name(schema, name));
                catalog.tables.insert(source, table);
            }
        }
        Ok(catalog)
    }

    /// A name in the form in which the server compares it.
    pub(super) fn spell(&self, name: &str) -> String {
        if self.folds_names {
            name.to_lowercase()
        } else {
            name.to_owned()
        }
    }

    /// The table that has an anchor's name and creation time. A view has no such time.
    pub(super) fn unchanged(&self, anchor: &SourceAnchor) -> Option<&VisibleTable> {
        let table = self.tables.get(&self.spell(&anchor.name))?;
        (anchor.created.is_none() || anchor.created == table.created).then_some(table)
    }

    /// The name of the table with an anchor's InnoDB id. The creation time rules out a reinstalled server.
    /// MariaDB resets that time at a rename, so there an unbroken binlog since the anchor does.
    pub(super) fn name_by_id(&self, anchor: &SourceAnchor, has_whole_log: bool) -> Option<&String> {
        let id = anchor.storage_id?;
        let ignores_time = self.is_mariadb && has_whole_log;
        let mut tables = self.tables.iter();
        let (name, _) = tables.find(|(_, table)| {
            table.storage_id == Some(id) && (ignores_time || table.created == anchor.created)
        })?;
        Some(name)
    }

    /// Whether a source has left its name, and is old enough to have become another one.
    fn may_have_become(&self, earlier: &SourceAnchor, later: &SourceAnchor) -> bool {
        let times = earlier.created.zip(later.created);
        earlier.name != later.name
            && times.is_none_or(|(before, after)| before <= after)
            && self.unchanged(earlier).is_none()
    }

    /// Whether a table is missing from a database that the account can see.
    pub(super) fn lacks(&self, name: &str) -> bool {
        let database = name.split_inclusive('.').next().unwrap_or_default();
        !self.tables.contains_key(name)
            && self
                .tables
                .keys()
                .any(|known| known.starts_with(database) || known == "mysql.db")
    }
}

impl DatabaseSpec {
    /// What a checkpoint knows about the MySQL sources of a table.
    #[must_use]
    pub fn anchors(checkpoint: &Checkpoint, table: &str) -> Vec<SourceAnchor> {
        let database = checkpoint.database();
        let capture = &database.mysql;
        let anchor = |name: &String| {
            let member = member_name(table, name);
            let key = if capture.get(table).is_some() {
                table
            } else {
                member.as_str()
            };
            let mirror = capture.get(key);
            let created = match mirror {
                Some(mirror) => mirror.source.created.map(|(_, time)| time),
                None => database
                    .identities(true)
                    .get(name.as_str())
                    .and_then(|identity| identity.created),
            };
            let start = mirror.map(|mirror| {
                // An idle table is at the pipeline's position.
                let idle_position = capture
                    .position
                    .filter(|_| !capture.tables.contains_key(key));
                let next = idle_position.unwrap_or(mirror.next);
                LogStart {
                    bookmark: capture.log.bookmark(next),
                    position: next.max(mirror.source.examined),
                }
            });
            SourceAnchor {
                origin: checkpoint.origin.clone(),
                name: name.clone(),
                created,
                is_confirmed: false,
                storage_id: None,
                log_start: start.map(|start| json!(start).to_string()),
            }
        };
        let progress = checkpoint
            .tables
            .get(table)
            .filter(|_| checkpoint.source.starts_with(Dialect::Mysql.word()));
        progress
            .into_iter()
            .flat_map(|progress| &progress.sources)
            .map(anchor)
            .collect()
    }

    /// Adds what only the server knows to the anchors whose tables it still has. Returns the `other_targets` whose
    /// source may be one of these under another name.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn confirm_anchors(
        &self,
        anchors: &mut [SourceAnchor],
        other_targets: &[(String, SourceAnchor)],
    ) -> Result<BTreeSet<String>> {
        if anchors.is_empty() {
            return Ok(BTreeSet::new());
        }
        let mut connection = Box::pin(Connection::open(&self.address()?)).await?;
        // Polling needs neither a binlog nor the right to read it.
        let history = Box::pin(History::read(&mut connection, None)).await.ok();
        let catalog = Box::pin(Catalog::read(&mut connection)).await;
        connection.close().await;
        let catalog = catalog?;
        let end = history.map(|history| LogStart {
            bookmark: history.bookmark(),
            position: history.end(),
        });
        let mut candidates = BTreeSet::new();
        for (table, other) in other_targets {
            let name = catalog.spell(&other.name);
            // Another pipeline's account may see other databases.
            let is_visible = catalog.tables.contains_key(&name) || catalog.lacks(&name);
            if !candidates.contains(table)
                && anchors.iter().any(|erased| {
                    catalog.may_have_become(erased, other)
                        || (is_visible && catalog.may_have_become(other, erased))
                })
            {
                candidates.insert(table.clone());
            }
        }
        for anchor in anchors {
            if let Some(table) = catalog
                .unchanged(anchor)
                .filter(|_| anchor.created.is_some())
            {
                anchor.is_confirmed = true;
                anchor.storage_id = table.storage_id;
                if anchor.log_start.is_none() {
                    anchor.log_start = end.as_ref().map(|end| json!(end).to_string());
                }
            }
        }
        Ok(candidates)
    }
}
