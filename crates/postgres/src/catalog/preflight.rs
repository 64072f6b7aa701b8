//! Checks settings and grants without changing anything, and gives the SQL that fixes each problem.

use arrow::datatypes::DataType;
use serde::Deserialize;
use tidegate_capture::Problem;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};

use super::Table;
use super::provider::Provider;
use super::script_text::{read_name, read_optional_name};
use super::setup::{Coverage, schema_grants};
use super::shape::{Column, Identity};
use super::triggers::BEGIN;
use crate::Slot;
use crate::wire::{Connection, malformed};

const SETTINGS: &str = "SELECT quote_ident(current_user) AS role, quote_ident(current_database()) AS database, \
    current_setting('synchronous_standby_names') AS standby_names, current_setting('application_name') AS application, \
    (SELECT reset_val NOT IN ('off', 'local') FROM pg_settings WHERE name = 'synchronous_commit') AND NOT EXISTS \
        (SELECT FROM pg_stat_replication WHERE application_name <> current_setting('application_name')) AS lacks_standby, \
    current_setting('wal_level') AS wal_level, current_setting('effective_wal_level', true) AS effective_wal_level, \
    pg_is_in_recovery() AS is_standby, \
    current_setting('hot_standby_feedback')::bool AS has_feedback, current_setting('server_version_num')::int / 10000 AS version, \
    current_setting('max_replication_slots')::int AS slots_max, (SELECT count(*) FROM pg_replication_slots) AS slots, \
    current_setting('max_wal_senders')::int AS senders_max, (SELECT count(*) FROM pg_stat_replication) AS senders, \
    current_setting('max_slot_wal_keep_size') <> '-1' \
        OR coalesce(current_setting('idle_replication_slot_timeout', true), '0') <> '0' AS limits_wal, \
    ARRAY(SELECT slot_name FROM pg_replication_slots WHERE NOT temporary ORDER BY 1) AS slot_names, \
    has_database_privilege(current_database(), 'CREATE') AS may_create, \
    EXISTS (SELECT FROM pg_roles WHERE (rolname = current_user AND (rolsuper OR rolreplication)) \
        OR (rolname = 'rds_replication' AND pg_has_role(oid, 'MEMBER'))) AS may_replicate, \
    ARRAY(SELECT slot_name FROM pg_replication_slots WHERE NOT active AND slot_name LIKE 'tidegate\\_%' \
        AND database = current_database()) AS idle_slots";

/// What the role may do with a table. Names are quoted for a script.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Access {
    #[serde(deserialize_with = "read_name")]
    pub(super) role: String,
    #[serde(deserialize_with = "read_name")]
    pub(super) owner: String,
    #[serde(deserialize_with = "read_name")]
    pub(super) schema: String,
    #[serde(deserialize_with = "read_name")]
    pub(super) table: String,
    pub(super) is_owner: bool,
    is_owner_superuser: bool,
    may_use_schema: bool,
    pub(super) may_select: bool,
    /// Whether it may not read the table, but every column that is mirrored.
    #[serde(skip)]
    pub(crate) has_column_grants: bool,
    has_row_security: bool,
    /// The table or one of its partitions, if it is unlogged.
    #[serde(deserialize_with = "read_optional_name")]
    pub(super) unlogged: Option<String>,
    pub(super) has_foreign: bool,
}

/// The server's settings and the role's attributes.
#[derive(Debug, Deserialize)]
pub struct Preflight {
    #[serde(deserialize_with = "read_name")]
    role: String,
    #[serde(deserialize_with = "read_name")]
    database: String,
    standby_names: String,
    application: String,
    /// Whether commits would wait for a synchronous standby, and only mirrors are connected.
    lacks_standby: bool,
    wal_level: String,
    /// From version 19.
    effective_wal_level: Option<String>,
    is_standby: bool,
    has_feedback: bool,
    version: u32,
    slots_max: u32,
    slots: u32,
    senders_max: u32,
    senders: u32,
    limits_wal: bool,
    slot_names: Vec<String>,
    may_create: bool,
    provider: Provider,
    may_replicate: bool,
    idle_slots: Vec<String>,
}

impl Preflight {
    /// Reads the settings.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY` for a standby before PostgreSQL 16, or an error of the connection.
    pub async fn read(connection: &mut Connection) -> Result<Self> {
        let query = format!("{SETTINGS}, {} AS provider", Provider::EXPRESSION);
        let settings = connection.objects(&query).await?.pop();
        let mut settings: Self = settings.ok_or_else(|| malformed("query result"))?;
        // Azure's setting is read-only. The service itself drops an unused slot before the disk is full.
        settings.limits_wal |= settings.provider == Provider::Azure;
        if settings.is_standby && settings.version < 16 {
            let message = format!(
                "expected PostgreSQL 16 or later on a standby, found {}",
                settings.version
            );
            return Err(Error::new(Code::SourceNotReady, message)
                .with_hint("connect to the primary, or poll the tables"));
        }
        Ok(settings)
    }

    /// What prevents mirroring any table. `is_new` also checks that a slot can be created.
    #[must_use]
    pub fn problems(&self, is_new: bool) -> Vec<Problem> {
        let role = &self.role;
        let raise = |setting: &str, limit: u32, is_used_up: bool| {
            Problem::when(
                is_new && is_used_up,
                format!("{setting} is used up, and raising it needs a restart of the server"),
                self.provider.set(setting, &(limit + 4).to_string()),
            )
        };
        let feedback = self.provider.set_and_reload("hot_standby_feedback", "on");
        let problems = [
            Problem::when(
                self.is_standby && !self.has_feedback,
                "hot_standby_feedback is off, so vacuum on the primary would invalidate the slot",
                format!("/* on the standby */ {feedback}"),
            ),
            Problem::when(
                !can_decode(
                    &self.wal_level,
                    self.effective_wal_level.as_deref(),
                    self.is_standby,
                ),
                format!(
                    "wal_level is {}, and changing it to logical needs a restart of the server",
                    self.wal_level
                ),
                self.provider.enable_logical_decoding(),
            ),
            raise(
                "max_replication_slots",
                self.slots_max,
                self.slots >= self.slots_max,
            ),
            raise(
                "max_wal_senders",
                self.senders_max,
                self.senders >= self.senders_max,
            ),
            Problem::when(
                !self.may_replicate,
                format!("role {role} may not replicate"),
                self.provider.allow_replication(role),
            ),
        ];
        problems.into_iter().flatten().collect()
    }

    /// What prevents a new mirror of some tables. A role that cannot publish them is better served by an
    /// administrator's publication than by the right to drop them.
    #[must_use]
    pub fn problems_of(
        &self,
        slot: &Slot,
        named: Option<&str>,
        tables: &[&Table],
        coverage: &Coverage,
    ) -> Vec<Problem> {
        let Self { role, database, .. } = self;
        let unowned = tables.iter().find(|table| !table.access.is_owner);
        let cause = match (named, unowned) {
            _ if slot.shared_publication().is_some() => None,
            (Some(name), _) => Some(format!("publication {name} does not exist")),
            _ if self.is_standby => {
                Some("a standby needs a publication that was created on its primary".to_owned())
            }
            (_, Some(table)) => Some(format!(
                "role {role} must own {} to publish it",
                table.access.table
            )),
            _ => (!self.may_create)
                .then(|| format!("role {role} may not create publications in {database}")),
        };
        let Some(cause) = cause else {
            return tables.iter().copied().flat_map(table_problems).collect();
        };
        let publication = coverage.publication_sql(self.version, self.provider, named, tables);
        let fix = format!("{BEGIN}\n{publication}");
        let mut problems = Vec::from_iter(Problem::when(true, cause, fix));
        let has_column_grants = tables.iter().any(|table| table.access.has_column_grants);
        for table in tables {
            let access = &table.access;
            // Grants on single columns are deliberate, and must not be widened.
            let is_covered = coverage.includes(table) && !has_column_grants;
            problems.extend(read_problems(table, is_covered));
            let message = if access.may_select {
                String::new()
            } else {
                format!("role {role} may not read {}", access.table)
            };
            problems.extend(Problem::when(is_covered, message, schema_grants(table)));
            problems.extend(table.key_grant().map(Problem::step));
        }
        problems.push(Problem::step("COMMIT;".to_owned()));
        problems
    }

    /// What prevents a new mirror, if it would confirm commits that no standby has.
    #[must_use]
    pub fn standby_problem(&self) -> Option<Problem> {
        Problem::when(self.lacks_standby, self.standby_risk()?, self.standby_fix())
    }

    /// The warning for a running mirror, if commits could wait for it. Stopping it would make its slot retain WAL.
    #[must_use]
    pub fn standby_warning(&self) -> Option<Warning> {
        let message = format!(
            "{}; run: {}",
            self.standby_risk()?,
            self.standby_fix().replace('\n', " ")
        );
        Some(Warning::new(WarningCode::SynchronousStandby, message))
    }

    fn standby_fix(&self) -> String {
        let steps = self
            .provider
            .set_and_reload("synchronous_standby_names", "'STANDBY_NAME'");
        format!(
            "/* use the application_name of each real standby in pg_stat_replication */ {steps}"
        )
    }

    /// Any replication client that this setting names can become the synchronous standby, for which every commit waits.
    fn standby_risk(&self) -> Option<String> {
        let names = self
            .standby_names
            .split_once('(')
            .map_or(self.standby_names.as_str(), |(_, names)| names);
        let mut names = names
            .split([',', ')'])
            .map(|name| name.trim().trim_matches('"'));
        let is_named = names.any(|name| {
            name == "*" || (!name.is_empty() && name.eq_ignore_ascii_case(&self.application))
        });
        // Replication from a standby is always asynchronous.
        (is_named && !self.is_standby).then(|| {
            format!(
                "synchronous_standby_names is '{}', so commits could wait for the mirror instead of a standby",
                self.standby_names
            )
        })
    }

    /// What prevents a new mirror, if its slot could retain any amount of WAL. Only the server can limit that after
    /// the mirror's process has ended.
    #[must_use]
    pub fn wal_problem(&self) -> Option<Problem> {
        let message = "max_slot_wal_keep_size is unlimited, so a stopped mirror can fill the database's disk \
            (to accept that, pass --unlimited-wal or set source.postgres.unlimited_wal)";
        let place = if self.is_standby {
            " on the standby"
        } else {
            ""
        };
        let steps = self.provider.limit_wal();
        let fix = if self.slot_names.is_empty() {
            format!("-- Choose a limit below the free space of the WAL's disk{place}.\n{steps}")
        } else {
            format!(
                "-- The limit also invalidates these slots if they fall further behind: {}.\n\
                 -- Choose one that suits them and the free space of the WAL's disk, and uncomment this{place}:\n-- {}",
                self.slot_names.join(", "),
                steps.replace('\n', "\n-- ")
            )
        };
        Problem::when(!self.limits_wal, message, fix)
    }

    /// The warning for a running mirror, if its slot may retain any amount of WAL.
    #[must_use]
    pub fn wal_warning(&self) -> Option<Warning> {
        let fix = if let Some(location) = self.provider.settings_location() {
            &format!("set it {location}")
        } else {
            "run: ALTER SYSTEM SET max_slot_wal_keep_size = '50GB'; and then: SELECT pg_reload_conf();"
        };
        let message = format!(
            "max_slot_wal_keep_size is unlimited, so a stopped pipeline can fill the database's disk; to limit it, {fix}"
        );
        (!self.limits_wal).then(|| Warning::new(WarningCode::UnlimitedWal, message))
    }

    /// What may fill the server's disk, or delay a new slot.
    #[must_use]
    pub fn warnings(&self, own: &Slot) -> Vec<String> {
        let others = self.idle_slots.iter().filter(|name| **name != own.name);
        let idle = others.map(|name| {
            format!(
                "slot {name} is inactive and retains WAL; if its pipeline no longer exists, run: {}",
                Slot::named(name).removal()
            )
        });
        let standby = self.is_standby.then(|| {
            "a slot on a standby waits for activity on the primary; if that is idle, run there: \
             SELECT pg_log_standby_snapshot();"
                .to_owned()
        });
        idle.chain(standby).collect()
    }
}

/// Whether a logical slot can be used. From version 19, a primary raises its effective level from `replica` while it has
/// such a slot. A standby follows its primary.
fn can_decode(level: &str, effective_level: Option<&str>, is_standby: bool) -> bool {
    level == "logical"
        || effective_level.is_some_and(|own| own == "logical" || (own == "replica" && !is_standby))
}

/// What prevents reading all rows of a table. `is_granted` if another problem's fix grants `SELECT`.
pub(crate) fn read_problems(table: &Table, is_granted: bool) -> Vec<Problem> {
    let access = &table.access;
    let (role, schema, name) = (&access.role, &access.schema, &access.table);
    let problems = [
        Problem::when(
            !access.may_use_schema,
            format!("role {role} may not use schema {schema}"),
            format!("GRANT USAGE ON SCHEMA {schema} TO {role};"),
        ),
        Problem::when(
            !(access.may_select || access.has_column_grants || is_granted),
            format!("role {role} may not read {name}"),
            format!("GRANT SELECT ON {name} TO {role};"),
        ),
        Problem::when(
            access.has_row_security,
            format!("row security hides rows of {name}"),
            format!("ALTER ROLE {role} BYPASSRLS;"),
        ),
    ];
    problems.into_iter().flatten().collect()
}

/// What prevents mirroring a table.
#[must_use]
pub fn table_problems(table: &Table) -> Vec<Problem> {
    if let Some(sharing) = &table.sharing {
        let mut problems = read_problems(table, false);
        problems.extend(sharing.problem(table));
        return problems;
    }
    let access = &table.access;
    let (role, name) = (&access.role, &access.table);
    // Membership in a superuser's role would give far more than the table.
    let own = match access.is_owner_superuser {
        true => format!("ALTER TABLE {name} OWNER TO {role};"),
        false => format!("GRANT {} TO {role};", access.owner),
    };
    let must_own = !access.is_owner && !table.is_published();
    let mut problems = read_problems(table, must_own);
    problems.extend(Problem::when(
        must_own,
        format!("role {role} must own {name} to publish it"),
        own,
    ));
    problems
}

/// What the mirror of a table lacks. `can_compare` if its settings let comparisons find what the log lacks.
#[must_use]
pub fn table_warnings(table: &Table, can_compare: bool) -> Vec<Warning> {
    let name = &table.access.table;
    if !table.is_logged() {
        let reason = match &table.access.unlogged {
            Some(own) => format!("{own} is unlogged; run: ALTER TABLE {own} SET LOGGED;"),
            None => "it has a foreign partition".to_owned(),
        };
        let message = format!("{name} is not mirrored, because {reason}");
        return vec![Warning::new(WarningCode::SourceTableSkipped, message)];
    }
    let omitted = table.skipped_warnings();
    let unidentified = (table.shape.identity == Identity::None && !can_compare).then(|| {
        let message = format!(
            "{name} has no usable replica identity, so its updates and deletes are not mirrored; {}",
            match table.shape.has_heirs {
                true => "it cannot have one while other tables inherit from it",
                false => table.identity_fix.as_str(),
            }
        );
        Warning::new(WarningCode::NoReplicaIdentity, message)
    });
    // An administrator's publication has a warning of its own if it lacks the event trigger.
    let is_unprotected =
        table.needs_identity_trigger() && table.leaves.is_none() && table.sharing.is_none();
    let fragile = is_unprotected.then(|| {
        let message = format!(
            "{name} has no primary key, so the database rejects updates and deletes of a new partition until the \
             pipeline notices it; to prevent that, let role {} own the table and its partitions",
            table.access.role
        );
        Warning::new(WarningCode::PartitionIdentity, message)
    });
    omitted.chain(unidentified).chain(fragile).collect()
}

impl Table {
    /// A warning for each generated column that its target does not get.
    pub fn skipped_warnings(&self) -> impl Iterator<Item = Warning> {
        self.skipped.iter().map(|(column, reason)| {
            let message = format!(
                "this generated column of {} is not mirrored, because {reason}",
                self.access.table
            );
            Warning::new(WarningCode::ColumnSkipped, message).in_column(column)
        })
    }

    /// Whether an update in the log may lack a value, because it is stored out of line and did not change.
    #[must_use]
    pub fn may_omit_values(&self) -> bool {
        let mut types = self.shape.columns.iter().map(Column::data_type);
        matches!(self.shape.identity, Identity::Key(_))
            && types.any(|own| !own.is_primitive() && own != DataType::Boolean)
    }

    /// Checks that the log has whole old rows.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY`.
    pub fn require_full_identity(&self) -> Result<()> {
        let name = &self.access.table;
        let partitions = if self.shape.is_partitioned {
            " /* and on every partition */"
        } else {
            ""
        };
        Problem::check(&Vec::from_iter(Problem::when(
            !self.has_old_rows,
            format!(
                "the table's settings need whole rows in the log, and {name} lacks REPLICA IDENTITY FULL"
            ),
            format!("ALTER TABLE {name} REPLICA IDENTITY FULL;{partitions}"),
        )))
    }

    /// Whether publishing all changes of its root makes PostgreSQL reject updates of a new partition, unless an event
    /// trigger gives that an identity.
    pub(super) fn needs_identity_trigger(&self) -> bool {
        self.is_fragile && self.shape.identity != Identity::None
    }

    /// Whether it is in the publication that its identity calls for, and in no other of ours.
    #[must_use]
    pub fn is_published(&self) -> bool {
        self.shape.membership.is_some() && self.publications.len() == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_level_replica_suffices_on_a_primary_of_version_19() {
        assert!(!can_decode("replica", None, false));
        assert!(can_decode("replica", Some("replica"), false));
        assert!(!can_decode("minimal", Some("minimal"), false));
        assert!(!can_decode("replica", Some("replica"), true));
        assert!(can_decode("replica", Some("logical"), true));
    }
}
