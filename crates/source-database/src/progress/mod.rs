//! What the checkpoint holds about a database.

pub(crate) mod activity;
pub(crate) mod mysql;
pub(crate) mod polled;
pub(crate) mod polled_mirror;
pub(crate) mod postgres;
mod raised;
pub(crate) mod verification;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_capture::mirror::{CapturePart, MirrorName, member_name};
use tidegate_change::WarningCode;
use tidegate_privacy::identity::{Identities, SourceIdentity};
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::{
    Checkpoint, MirrorStatus, MirroredTableStatus, Progress, RetainedLog, StateKind, StoredFields,
    TableProgress,
};

pub(crate) use raised::RaisedWarnings;
pub(crate) use verification::Verification;

use polled::Polled;

/// The progress in the database's log, with the tables that follow it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DatabaseProgress {
    #[serde(skip_serializing_if = "postgres::Capture::is_unused")]
    pub(crate) postgres: postgres::Capture,
    #[serde(skip_serializing_if = "mysql::Capture::is_unused")]
    pub(crate) mysql: mysql::Capture,
    /// The sources that follow the log. The log can be behind the catalog, so the polled ones have their own entries.
    #[serde(skip_serializing_if = "Identities::is_empty")]
    logged_identities: Identities,
    #[serde(skip_serializing_if = "Identities::is_empty")]
    polled_identities: Identities,

    /// Whether the tables with an acknowledged `SET_TO_NULL` have been given `on_unrepresentable: null`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_adopted_null_choices: bool,
    /// The hosts and the name of the database that it last read. It explains errors, and never causes one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_address: Option<String>,
}

/// The progress of one target table, apart from its place in the log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DatabaseTableProgress {
    /// Set if it merges the tables of a database. The number is in the names of their positions, and changes with the
    /// stream, because a position never falls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) merged: Option<i64>,
    /// The settings with which it was last polled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) poll_settings: Option<polled::PollSettings>,
    /// Its `poll.column`, if the checkpoint keeps values of that column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) watermark_column: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) poll: Option<Polled>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) traced: Option<polled::TracedSource>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) verification: Option<Verification>,
    #[serde(skip_serializing_if = "verification::VerifyState::is_empty")]
    pub(crate) verify: verification::VerifyState,
    #[serde(flatten)]
    pub(crate) raised: RaisedWarnings,
    /// Identifies its numbers and their settings, so that the table is opened only when they change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) numbers_digest: Option<u64>,
    /// Whether it has numbers, and its first copy is under way. Only that may store them as text unasked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_first_copy: bool,
    /// Whether it was created by a release that mirrors PostgreSQL's generated columns without a setting.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) gets_generated: bool,
    /// Whether it was created by a release in which an acknowledged warning does not let it miss changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) halts_at_missed_changes: bool,
    /// Whether a requested copy supersedes its parked changes, so that they are discarded instead of replayed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) discards_parked: bool,
    /// For an append table, by its name or that of a member: whether it has rows that the source lacks.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) kept_rows: BTreeMap<String, bool>,
    /// Identifies the marks of its text columns, so that the table is opened only when they change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) marks_digest: Option<u64>,
}

/// The fields that a database adds to the part of a table or member.
#[derive(Serialize, Deserialize)]
struct DatabasePart {
    #[serde(skip_serializing_if = "Option::is_none")]
    postgres: Option<CapturePart<postgres::Tracked>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mysql: Option<CapturePart<mysql::Tracked>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    logged_identity: Option<SourceIdentity>,
    #[serde(skip_serializing_if = "Option::is_none")]
    polled_identity: Option<SourceIdentity>,
}

/// Finds the [`DatabaseProgress`] in a `Checkpoint`.
pub(crate) trait HasDatabase {
    fn database(&self) -> &DatabaseProgress;
    fn database_mut(&mut self) -> &mut DatabaseProgress;
}

impl HasDatabase for Checkpoint {
    fn database(&self) -> &DatabaseProgress {
        self.by_source.get()
    }

    fn database_mut(&mut self) -> &mut DatabaseProgress {
        self.by_source.get_mut()
    }
}

/// Finds the [`DatabaseTableProgress`] in a `TableProgress`.
pub(crate) trait HasDatabaseTable {
    fn database(&self) -> &DatabaseTableProgress;
    fn database_mut(&mut self) -> &mut DatabaseTableProgress;
}

impl HasDatabaseTable for TableProgress {
    fn database(&self) -> &DatabaseTableProgress {
        self.by_source.get()
    }

    fn database_mut(&mut self) -> &mut DatabaseTableProgress {
        self.by_source.get_mut()
    }
}

/// An empty checkpoint that has only a database's progress, for reading a stored one.
pub(crate) fn read_only_checkpoint() -> Checkpoint {
    Checkpoint::new(vec![Box::<DatabaseProgress>::default()])
}

/// Whether a table merges several tables of the database.
pub(crate) fn is_merged(checkpoint: &Checkpoint, table: &str) -> bool {
    let progress = checkpoint.tables.get(table);
    progress.is_some_and(|table| table.database().merged.is_some())
}

/// Records whether an append table, or one of its members, has rows that its source lacks.
pub(crate) fn note_kept_rows(checkpoint: &mut Checkpoint, name: &str, has_kept_rows: bool) {
    let progress = checkpoint.table_mut(MirrorName::parse(name).table);
    progress
        .database_mut()
        .kept_rows
        .insert(name.to_owned(), has_kept_rows);
}

/// Has all rows of a table or member compared with the database, and corrected.
pub(crate) fn request_comparison(checkpoint: &mut Checkpoint, table: &str) {
    let progress = checkpoint.tables.get_mut(table);
    if let Some(polled) = progress.and_then(|table| table.database_mut().poll.as_mut()) {
        polled.request_comparison();
    }
    let database = checkpoint.database_mut();
    database.postgres.request_comparison(table);
    database.mysql.request_comparison(table);
}

impl DatabaseProgress {
    pub(crate) fn identities(&self, is_polled: bool) -> &Identities {
        if is_polled {
            &self.polled_identities
        } else {
            &self.logged_identities
        }
    }

    pub(crate) fn identities_mut(&mut self, is_polled: bool) -> &mut Identities {
        if is_polled {
            &mut self.polled_identities
        } else {
            &mut self.logged_identities
        }
    }

    /// Makes one table or member wait for a new copy, or all of them together with the stream.
    pub(crate) fn reset(&mut self, table: Option<&String>) {
        self.postgres.reset(table);
        self.mysql.reset(table);
    }

    /// Whether the log has all changes of a table; none unless the table follows it and a source of it exists.
    fn is_logged(&self, table: &str) -> Option<bool> {
        self.postgres
            .is_logged(table)
            .or_else(|| self.mysql.is_logged(table))
    }
}

impl Progress for DatabaseProgress {
    fn new_table(&self) -> Option<Box<dyn StoredFields>> {
        Some(Box::<DatabaseTableProgress>::default())
    }

    fn head_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(&Self {
            postgres: self.postgres.head(),
            mysql: self.mysql.head(),

            last_address: self.last_address.clone(),
            ..Self::default()
        })
    }

    /// Without parts, each table has its own position and lag.
    fn whole_json(&self) -> serde_json::Result<String> {
        let mut whole = self.clone();
        whole.postgres.wake_all();
        whole.postgres.idle_lag = None;
        whole.mysql.wake_all();
        whole.mysql.idle_lag = None;
        serde_json::to_string(&whole)
    }

    fn part_json(&self, name: &str) -> serde_json::Result<Option<String>> {
        let identity = |identities: &Identities| match MirrorName::parse(name).member() {
            Some(("", source)) => identities.get(source).cloned(),
            _ => None,
        };
        let part = DatabasePart {
            logged_identity: identity(&self.logged_identities),
            polled_identity: identity(&self.polled_identities),
            postgres: self.postgres.part(name),
            mysql: self.mysql.part(name),
        };
        let has_fields = part.postgres.is_some()
            || part.mysql.is_some()
            || part.logged_identity.is_some()
            || part.polled_identity.is_some();
        has_fields.then(|| serde_json::to_string(&part)).transpose()
    }

    fn load_part(&mut self, name: &str, json: &str) -> serde_json::Result<()> {
        let part: DatabasePart = serde_json::from_str(json)?;
        for (is_polled, identity) in [(false, part.logged_identity), (true, part.polled_identity)] {
            if let Some((source, identity)) = MirrorName::parse(name).source.zip(identity) {
                self.identities_mut(is_polled)
                    .insert(source.to_owned(), identity);
            }
        }
        if let Some(part) = part.postgres {
            self.postgres.add_part(name, part);
        }
        if let Some(part) = part.mysql {
            self.mysql.add_part(name, part);
        }
        Ok(())
    }

    fn changed_parts<'a>(&'a self, earlier: &'a Checkpoint) -> Vec<&'a String> {
        let earlier = earlier.database();
        let postgres = self.postgres.changed(&earlier.postgres);
        postgres.chain(self.mysql.changed(&earlier.mysql)).collect()
    }

    fn changed_source_parts(&self, earlier: &Checkpoint) -> Vec<String> {
        let earlier = earlier.database();
        let logged = earlier.logged_identities.diff(&self.logged_identities);
        let polled = earlier.polled_identities.diff(&self.polled_identities);
        logged
            .chain(polled)
            .map(|(source, ..)| member_name("", source))
            .collect()
    }

    fn rewind(&self, table: &mut TableProgress) {
        let progress = table.database_mut();
        progress.poll = None;
        progress.verification = None;
        progress.raised.forget(WarningCode::NumericAsString);
    }

    fn mirror_status(&self) -> Option<&dyn MirrorStatus> {
        Some(self)
    }
}

impl MirrorStatus for DatabaseProgress {
    fn has_transactions(&self) -> bool {
        !self.postgres.is_unused() || !self.mysql.is_unused()
    }

    fn table(&self, name: &str, table: Option<&TableProgress>) -> MirroredTableStatus {
        let Self {
            postgres, mysql, ..
        } = self;
        let polled = table.and_then(|table| table.database().poll.as_ref());
        let is_logged = self.is_logged(name);
        // Idle tables share one lag. A merged table keeps its own while another of its members is behind.
        let idle_lag = postgres.lag_of(name).or_else(|| mysql.lag_of(name));
        let has_late_member =
            table.is_some_and(|table| self.merges_sources(table) && table.lag.pending > 0);
        // The position of a table that parks its changes says nothing about its rows.
        let has_parked = table.is_some_and(|table| table.has_parked);
        MirroredTableStatus {
            shared_lag: idle_lag.filter(|_| !has_late_member),
            source_position: polled
                .and_then(|polled| polled.position)
                .or_else(|| postgres.reached(name))
                .or_else(|| mysql.reached(name))
                .filter(|_| !has_parked),
            log_extent: has_parked
                .then_some(Err("is stopped"))
                .or_else(|| postgres.extent(name))
                .or_else(|| mysql.extent(name)),
            copied_rows: postgres
                .copied_rows(name)
                .or_else(|| mysql.copied_rows(name)),
            is_exact: is_logged == Some(true),
            is_partly_logged: is_logged == Some(false),
            has_left: self.has_transactions() && polled.is_none() && is_logged.is_none(),
        }
    }

    fn activity(&self, name: &str, source: &str, table: &TableProgress) -> Option<StateKind> {
        activity::activity(self, name, source, table)
    }

    fn merges_sources(&self, table: &TableProgress) -> bool {
        table.database().merged.is_some()
    }

    fn source_id(&self, table: &str, source: &str) -> Option<String> {
        let id = [false, true]
            .into_iter()
            .find_map(|is_polled| self.identities(is_polled).get(source)?.id);
        if let Some(id) = id {
            return Some(format!("oid {} {}", id.0, id.1));
        }
        let mirror = self
            .mysql
            .get(table)
            .or_else(|| self.mysql.get(&member_name(table, source)));
        let created = match mirror {
            Some(mirror) => mirror.source.created?.1,
            None => self.polled_identities.get(source)?.created?,
        };
        // MySQL can create several tables in one second, so the time is no id without the name.
        Some(format!("created {created} {source}"))
    }

    fn verification(&self, table: &TableProgress, now_ms: i64) -> Option<v1::PipelineVerification> {
        let progress = table.database();
        let latest = progress.verification.as_ref()?;
        Some(progress.verify.message(latest, now_ms))
    }

    fn retained_log(&self) -> Option<RetainedLog> {
        // A slot that a new copy will replace is no longer measured.
        self.postgres.position?;
        self.postgres.log.retention.map(|retention| RetainedLog {
            retained_bytes: retention.retained_bytes,
            safe_bytes: retention.safe_bytes,
        })
    }
}
