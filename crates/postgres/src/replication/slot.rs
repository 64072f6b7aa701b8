//! A pipeline's objects in the database, and the checks that its log continues where the pipeline stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_capture::{Lsn, sleep};
use tidegate_change::{Code, Error, Result};

use super::publication::{IS_COMPLETE, Publication};
use crate::catalog::{LeafPartition, triggers};
use crate::wire::{Connection, cell, identifier, literal};
use crate::{Identity, Table};

/// How long the session of a mirror that was just stopped may take to end.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(15);
const RELEASE_POLL: Duration = Duration::from_millis(50);

/// A replication slot. It reads an administrator's publication, or two of its own: one of all changes, and one for
/// tables without a replica identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// The name of the slot and of the first publication.
    pub name: String,
    /// The server's system identifier and timeline when it was last read.
    server: Option<(String, u32)>,
    /// The server's major version then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shared: Option<Publication>,
    /// Where `pg_upgrade` last placed it. The old server had no change left to deliver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    upgraded: Option<Lsn>,
    /// Whether its own publication has event triggers, which only a superuser can create.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_triggers: bool,
    /// The copy of the lake whose mirror created it. None in the original lake.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lake_copy: Option<u64>,
}

/// How much WAL a slot holds back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The bytes that the server cannot remove.
    pub retained_bytes: u64,
    /// The bytes that may be written before the server invalidates the slot; none without a limit.
    pub safe_bytes: Option<u64>,
    /// The end of the log.
    pub end: Lsn,
    /// The position that the server knows to be committed.
    #[serde(default)]
    pub confirmed: Lsn,
}

#[derive(Deserialize)]
struct SlotState {
    retained_bytes: u64,
    safe_bytes: Option<u64>,
    end: Lsn,
    confirmed: Option<Lsn>,
    is_lost: bool,
    publications: usize,
}

impl SlotState {
    fn retention(&self) -> Retention {
        Retention {
            retained_bytes: self.retained_bytes,
            safe_bytes: self.safe_bytes,
            end: self.end,
            confirmed: self.confirmed.unwrap_or_default(),
        }
    }
}

pub(super) fn prefix(pipeline: &str) -> String {
    let letter = |c: char| match c.is_ascii_alphanumeric() {
        true => c.to_ascii_lowercase(),
        false => '_',
    };
    let name: String = pipeline.chars().take(32).map(letter).collect();
    format!("tidegate_{name}_")
}

impl Slot {
    /// Names a slot that does not exist yet. `unique` keeps pipelines of one name in different lakes apart.
    pub fn set_name(&mut self, pipeline: &str, unique: u32) {
        self.name = format!("{}{unique:08x}", prefix(pipeline));
    }

    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Its position after the last `pg_upgrade`.
    #[must_use]
    pub fn upgraded(&self) -> Option<Lsn> {
        self.upgraded
    }

    /// The publication for a table. `leaves` is set if its partitions are published one by one.
    pub(crate) fn publication_of(
        &self,
        identity: &Identity,
        leaves: Option<&[LeafPartition]>,
    ) -> String {
        self.publication(leaves.map_or(identity, |_| &Identity::None))
    }

    fn publication(&self, identity: &Identity) -> String {
        match (&self.shared, identity) {
            (Some(shared), _) => shared.name.clone(),
            (None, Identity::Key(_) | Identity::Full) => self.name.clone(),
            (None, Identity::None) => format!("{}_inserts", self.name),
        }
    }

    pub(crate) fn publications(&self) -> Vec<String> {
        let mut names =
            Vec::from([Identity::Full, Identity::None].map(|identity| self.publication(&identity)));
        names.dedup();
        names
    }

    /// Its publications as a list of strings in SQL.
    pub(crate) fn listed_publications(&self) -> String {
        Vec::from_iter(self.publications().iter().map(|name| literal(name))).join(", ")
    }

    async fn state(&self, connection: &mut Connection) -> Result<Option<SlotState>> {
        let is_intact = match &self.shared {
            Some(shared) => format!("oid = {} AND {IS_COMPLETE}", shared.oid),
            None => "pubinsert AND pubtruncate AND pubviaroot AND (pubname <> slot_name OR (pubupdate AND pubdelete))".into(),
        };
        let sql = format!(
            "SELECT greatest(last - restart_lsn, 0) AS retained_bytes, \
             CASE WHEN safe_wal_size < 0 THEN 0 ELSE safe_wal_size END AS safe_bytes, \
             last - '0/0' AS end, confirmed_flush_lsn - '0/0' AS confirmed, \
             coalesce(wal_status = 'lost' OR to_jsonb(s) ->> 'conflicting' = 'true', false) AS is_lost, \
             (SELECT count(*) FROM pg_publication WHERE pubname IN ({}) AND {is_intact}) AS publications \
             FROM pg_replication_slots s, (SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
                ELSE pg_current_wal_lsn() END) log(last) WHERE slot_name = {} AND database = current_database()",
            self.listed_publications(),
            literal(&self.name)
        );
        Ok(connection.objects(&sql).await?.pop())
    }

    /// The slot's database, if it is on this server but is not the connection's. Slot names are unique in a server.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn other_database(&self, connection: &mut Connection) -> Result<Option<String>> {
        let sql = format!(
            "SELECT database FROM pg_replication_slots WHERE slot_name = {} AND database <> current_database()",
            literal(&self.name)
        );
        let rows = connection.query(&sql).await?;
        rows.first().map(|row| cell(row, 0)).transpose()
    }

    /// What the slot retains, even if the mirror cannot use it; none if it is missing or was invalidated.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn retention(&self, connection: &mut Connection) -> Result<Option<Retention>> {
        let state = self.state(connection).await?;
        Ok(state
            .filter(|state| !state.is_lost)
            .map(|state| state.retention()))
    }

    /// Whether the connection's database has the slot.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn exists(&self, connection: &mut Connection) -> Result<bool> {
        Ok(self.state(connection).await?.is_some())
    }

    /// Creates its own publications and then the slot, which waits for all running transactions. Returns where the
    /// stream starts.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn create(&mut self, connection: &mut Connection) -> Result<Lsn> {
        let mut options = "publish_via_partition_root = true".to_owned();
        if connection.version >= 18 {
            options += ", publish_generated_columns = stored";
        }
        if let [all, inserts] =
            &Vec::from_iter(self.publications().iter().map(|name| identifier(name)))[..]
        {
            let sql = format!(
                "CREATE PUBLICATION {all} WITH ({options}); \
                 CREATE PUBLICATION {inserts} WITH ({options}, publish = 'insert, truncate')"
            );
            connection.query(&sql).await?;
        }
        if self.has_triggers {
            let sql = triggers::creation(connection.version, &self.name);
            connection.query(&sql).await?;
        }
        let failover = match connection.version >= 17 && !connection.is_standby {
            true => ", failover => true",
            false => "",
        };
        let sql = format!(
            "SET LOCAL lock_timeout = 0; SELECT lsn FROM pg_create_logical_replication_slot({}, 'pgoutput'{failover})",
            literal(&self.name)
        );
        (self.server, self.upgraded) = (None, None);
        cell(&connection.row(&sql).await?, 0)
    }

    /// Drops the slot and its own publications, if they exist. A session that still reads the slot after a short wait may
    /// be that of another installation, so it is never ended.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY` if the slot is in use, or an error of the connection.
    pub async fn remove(&self, connection: &mut Connection) -> Result<()> {
        let readers = format!(
            "SELECT active_pid FROM pg_replication_slots WHERE slot_name = {} AND active",
            literal(&self.name)
        );
        let mut waited = Duration::ZERO;
        while let Some(reader) = connection.query(&readers).await?.first() {
            if waited >= RELEASE_WAIT_MAX {
                let process: u32 = cell(reader, 0)?;
                let message = format!(
                    "replication slot {} is being read by process {process} of the database",
                    self.name
                );
                return Err(Error::new(Code::SourceNotReady, message).with_hint(format!(
                    "if this lake is a copy, run `tidegate recover --as-copy`; otherwise stop the other mirror, or run \
                     in the database: SELECT pg_terminate_backend({process});"
                )));
            }
            sleep(RELEASE_POLL).await;
            waited += RELEASE_POLL;
        }
        connection.query(&self.removal()).await.map(drop)
    }

    /// The statements that drop the slot and its own publications.
    #[must_use]
    pub fn removal(&self) -> String {
        let slot = format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = {};",
            literal(&self.name)
        );
        let publications = self.shared.is_none().then(|| {
            format!(
                "DROP PUBLICATION IF EXISTS {};",
                self.publications().join(", ")
            )
        });
        let triggers = self.has_triggers.then(|| triggers::removal(&self.name));
        Vec::from_iter([slot].into_iter().chain(publications).chain(triggers)).join(" ")
    }

    /// Puts a table into the publication that its identity calls for, and takes it out of the other.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn publish(&self, connection: &mut Connection, table: &Table) -> Result<()> {
        connection.query(&self.publishing(table)).await.map(drop)
    }

    /// The statements of [`Self::publish`]. They must run as one transaction.
    pub(crate) fn publishing(&self, table: &Table) -> String {
        let (wanted, relation) = (
            self.publication_of(&table.shape.identity, table.leaves.as_deref()),
            format!("ONLY {}", table.shape.quoted()),
        );
        // A membership with a row filter or a column list is replaced.
        let others = table
            .publications
            .iter()
            .filter(|name| **name != wanted || table.shape.membership.is_none());
        let statements = others.map(|name| (name, "DROP"));
        let is_missing = table.shape.membership.is_none() || !table.publications.contains(&wanted);
        let addition = is_missing.then_some((&wanted, "ADD"));
        let statements = statements
            .chain(addition)
            .map(|(name, action)| format!("ALTER PUBLICATION {name} {action} TABLE {relation};"));
        let partitions = table
            .publishable_partitions()
            .map(|name| format!("ALTER PUBLICATION {} ADD TABLE ONLY {name};", self.name));
        statements.chain(partitions).collect()
    }

    /// Takes all tables but these, and all partitions without an identity, out of its own publications.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn unpublish_others(
        &self,
        connection: &mut Connection,
        kept: &[Table],
    ) -> Result<()> {
        if self.shared.is_some() {
            return Ok(());
        }
        let sql = format!(
            "SELECT prrelid, format('ALTER PUBLICATION %I DROP TABLE ONLY %s', pubname, prrelid::regclass) \
             FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid WHERE pubname IN ({})",
            self.listed_publications()
        );
        let kept = BTreeSet::from_iter(kept.iter().flat_map(Table::published_relations));
        for row in connection.query(&sql).await? {
            if !kept.contains(&cell::<u32>(&row, 0)?) {
                connection.query(&cell::<String>(&row, 1)?).await?;
            }
        }
        Ok(())
    }

    /// Checks that the slot still has every change from `needed` on, and returns what it retains.
    ///
    /// # Errors
    /// `EXPIRED` if it does not, or an error of the connection.
    pub async fn check(&self, connection: &mut Connection, needed: Lsn) -> Result<Retention> {
        let problem = match self.state(connection).await? {
            None => {
                if let Some(other) = self.other_database(connection).await? {
                    let current: String =
                        cell(&connection.row("SELECT current_database()").await?, 0)?;
                    let message = format!(
                        "replication slot {} belongs to database {other}, not to {current}",
                        self.name
                    );
                    return Err(Error::new(Code::Expired, message));
                }
                "does not exist"
            }
            Some(state) if state.is_lost && connection.is_standby => {
                "was invalidated, because it retained too much WAL or conflicted with recovery"
            }
            Some(state) if state.is_lost => "was invalidated, because it retained too much WAL",
            Some(state) if state.confirmed > Some(needed).max(self.upgraded) => {
                "was advanced or recreated by another client, or is ahead of a restored lake"
            }
            Some(state) if state.publications < self.publications().len() => {
                "has a publication that was dropped or altered"
            }
            Some(state) => return Ok(state.retention()),
        };
        let message = format!(
            "replication slot {} {problem}, so changes are missing",
            self.name
        );
        Err(Error::new(Code::Expired, message))
    }

    /// Checks that the server's log contains everything up to `read`, and remembers the server.
    pub(super) async fn identify(&mut self, replication: &mut Connection, read: Lsn) -> Result<()> {
        let row = replication.row("IDENTIFY_SYSTEM").await?;
        let (system, timeline, end): (String, u32, Lsn) =
            (cell(&row, 0)?, cell(&row, 1)?, cell(&row, 2)?);
        let shared = match &self.server {
            None => Some(read),
            Some((known, _)) if *known != system => self.follow_upgrade(replication).await?,
            Some((_, known)) if *known == timeline && end < read && replication.is_standby => {
                return Err(Error::new(
                    Code::Unavailable,
                    "the standby has not received the changes that were already read",
                ));
            }
            Some((_, known)) if *known == timeline => Some(end),
            Some((_, known)) if *known > timeline => None,
            Some((_, known)) => {
                let sql = format!("TIMELINE_HISTORY {timeline}");
                fork(&cell::<String>(&replication.row(&sql).await?, 1)?, *known)
            }
        };
        if shared < Some(read) {
            return Err(diverged());
        }
        (self.server, self.version) = (Some((system, timeline)), Some(replication.version));
        Ok(())
    }

    /// The slot's position, if `pg_upgrade` has kept it. That works from version 17, and only for a slot that has
    /// delivered everything. A slot that was created again by hand lacks `failover` by default.
    async fn follow_upgrade(&mut self, connection: &mut Connection) -> Result<Option<Lsn>> {
        if !self
            .version
            .is_some_and(|known| (17..connection.version).contains(&known))
        {
            return Ok(None);
        }
        let sql = format!(
            "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE failover AND slot_name = {}",
            literal(&self.name)
        );
        self.upgraded = connection
            .query(&sql)
            .await?
            .first()
            .map(|row| cell(row, 0))
            .transpose()?;
        self.renumber_publication(connection).await?;
        Ok(self.upgraded)
    }
}

pub(super) fn diverged() -> Error {
    let message = "the server's log lacks changes that were already read: it was replaced, restored or failed over";
    Error::new(Code::SourceReset, message)
}

/// Where a timeline ended, according to a history file; none if it is not an ancestor.
fn fork(history: &str, timeline: u32) -> Option<Lsn> {
    history.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        (words.next()?.parse() == Ok(timeline)).then(|| words.next()?.parse().ok())?
    })
}
