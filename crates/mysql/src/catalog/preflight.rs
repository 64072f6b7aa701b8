//! Checks settings and grants without changing anything, and gives the SQL that fixes each problem.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::{Address, Problem};
use tidegate_change::quoting::printable;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};

use super::Table;
use super::shape::Kind;
use crate::wire::{Connection, Server, cell, identifier, literal, printable_statement};

/// Settings that can be changed while the server runs, each with the value that is needed if the server has it.
const NEEDED: [(&str, &str); 4] = [
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("binlog_row_value_options", ""),
    ("binlog_order_commits", "ON"),
];
const OTHERS: &str = "log_bin log_replica_updates log_slave_updates read_only wsrep_on version basedir gtid_mode \
    binlog_row_metadata binlog_expire_logs_seconds lower_case_table_names sync_binlog azure_server_name aad_auth_only";
const RDS_RETENTION: &str = "SELECT coalesce(value, 0) * 3600 FROM mysql.rds_configuration WHERE name = 'binlog retention hours'";
/// `gtid_mode` moves one step at a time.
const GTID_MODES: [&str; 4] = ["OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"];
const RETENTION_SECONDS_MIN: u64 = 24 * 60 * 60;

/// The server's settings and the account's grants.
#[derive(Debug)]
pub struct Preflight {
    server: Server,
    /// Whether it may apply the changes of another server.
    may_replicate: bool,
    settings: BTreeMap<String, String>,
    /// Quoted for SQL.
    account: String,
    grants: Vec<String>,
    /// The databases of `binlog-do-db`, and those of `binlog-ignore-db`.
    filters: [String; 2],
    /// The database of the URL, if the account cannot see it.
    hidden: Option<String>,
}

/// Quotes `user@host`.
fn account(name: &str) -> String {
    let (user, host) = name.rsplit_once('@').unwrap_or((name, "%"));
    // The meaning of a backslash in a string depends on the session's mode.
    let quoted = |part: &str| match part.contains('\\') {
        true => identifier(part),
        false => literal(part),
    };
    format!("{}@{}", quoted(user), quoted(host))
}

/// The privileges that let an account copy a database's tables, including those that migrations create later.
const READ_PRIVILEGES: &str = "SELECT, LOCK TABLES";

/// The statement that grants privileges on all tables of a database.
fn database_grant(privileges: &str, database: &str, account: &str) -> String {
    // The name is a pattern here. `_` stays as administrators write it, because the server applies only one of an account's
    // matching grants, and takes no escapes under `partial_revokes`.
    let pattern = identifier(&database.replace('\\', r"\\").replace('%', r"\%"));
    printable_statement(&format!("GRANT {privileges} ON {pattern}.* TO {account}")) + ";"
}

/// Whether MariaDB is applying the changes of another server.
async fn is_replicating(connection: &mut Connection, address: &Address) -> Result<bool> {
    let sql = "SHOW GLOBAL STATUS LIKE 'Slaves_running'";
    if cell::<u32>(&connection.row(sql).await?, 1)? == 0 {
        return Ok(false);
    }
    // The count is always 1 during a shutdown. A new connection fails then, with an error that is retried.
    let mut second = Connection::open(address).await?;
    let status = second.row(sql).await?;
    second.close().await;
    Ok(cell::<u32>(&status, 1)? > 0)
}

impl Preflight {
    /// Reads the settings. `database` is that of the URL, and may be empty.
    ///
    /// # Errors
    /// `UNSUPPORTED` before MySQL 8.0 and MariaDB 10.5, or an error of the connection.
    pub async fn read(
        connection: &mut Connection,
        address: &Address,
        database: &str,
    ) -> Result<Self> {
        let names = NEEDED.iter().map(|own| own.0).chain(OTHERS.split(' '));
        let names: Vec<_> = names.map(literal).collect();
        let sql = format!(
            "SHOW GLOBAL VARIABLES WHERE variable_name IN ({})",
            names.join(", ")
        );
        let (settings, grants) = (
            connection.query(&sql).await?,
            connection.query("SHOW GRANTS").await?,
        );
        let sql = format!(
            "SELECT current_user(), count(*) FROM information_schema.schemata WHERE schema_name = {}",
            literal(database)
        );
        let own = connection.row(&sql).await?;
        let settings = settings
            .iter()
            .map(|row| Ok((cell(row, 0)?, cell(row, 1)?)));
        let server = connection.server;
        let mut preflight = Self {
            server,
            may_replicate: true,
            settings: settings.collect::<Result<_>>()?,
            account: account(&cell::<String>(&own, 0)?),
            grants: grants
                .iter()
                .map(|row| cell(row, 0))
                .collect::<Result<_>>()?,
            filters: Default::default(),
            hidden: (!database.is_empty() && cell::<u8>(&own, 1)? == 0)
                .then(|| database.to_owned()),
        };
        if server.version < if server.is_mariadb { [10, 5] } else { [8, 0] } {
            let message = format!(
                "expected MySQL 8.0 or MariaDB 10.5 or later, found {}",
                preflight.setting("version")
            );
            return Err(Error::new(Code::Unsupported, message)
                .with_hint("poll its tables instead, with `poll` in a pipeline file"));
        }
        // MariaDB does not log what it replicates by default.
        if server.is_mariadb
            && ["log_slave_updates", "read_only", "wsrep_on"]
                .iter()
                .all(|name| preflight.setting(name) != "ON")
        {
            preflight.may_replicate = is_replicating(connection, address).await?;
        }
        if preflight.has_grant(preflight.monitor_privilege(), " ON *.* ")
            && let Some(status) = connection.query(server.binlog_status()).await?.pop()
        {
            preflight.filters = [cell(&status, 2)?, cell(&status, 3)?];
        }
        Ok(preflight)
    }

    fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }

    fn has_grant(&self, privilege: &str, scope: &str) -> bool {
        let mut granted = self.grants.iter().filter_map(|line| line.split_once(scope));
        granted.any(|(list, _)| {
            list.starts_with("GRANT")
                && (list.contains(privilege) || list.contains("ALL PRIVILEGES"))
        })
    }

    /// Whether the server ignores the case of table names.
    #[must_use]
    pub fn folds_names(&self) -> bool {
        self.setting("lower_case_table_names") != "0"
    }

    /// Whether table maps have the names of columns.
    fn logs_names(&self) -> bool {
        self.setting("binlog_row_metadata") == "FULL"
    }

    fn monitor_privilege(&self) -> &'static str {
        if self.server.is_mariadb {
            "BINLOG MONITOR"
        } else {
            "REPLICATION CLIENT"
        }
    }

    /// Azure's Flexible Server has variables of its own.
    fn is_azure(&self) -> bool {
        ["azure_server_name", "aad_auth_only"]
            .iter()
            .any(|name| self.settings.contains_key(*name))
    }

    /// The step that changes a global setting. Azure rejects the statement.
    fn setting_step(&self, name: &str, value: &str) -> String {
        match self.is_azure() {
            true => format!("/* set {name} = {value} in the server parameters */"),
            false => self.server.setting_statement(name, value),
        }
    }

    /// How long the server keeps its binlog; none if it keeps it forever. On Azure, 0 means that it is deleted at once.
    fn expiry_seconds(&self) -> Option<u64> {
        let seconds = self.setting("binlog_expire_logs_seconds").parse().ok();
        seconds.filter(|seconds| *seconds > 0 || self.is_azure())
    }

    /// The statements that turn GTIDs on; none if they are, or if the server has none.
    fn gtid_statements(&self) -> Option<String> {
        let mode = self.setting("gtid_mode");
        let steps = GTID_MODES.iter().skip_while(|own| **own != mode).skip(1);
        let steps = Vec::from_iter(steps.map(|own| self.setting_step("gtid_mode", own)));
        if steps.is_empty() || self.setting("enforce_gtid_consistency") == "ON" {
            return (!steps.is_empty()).then(|| steps.join("\n"));
        }
        // With `ON`, the server rejects some statements of the application. With `WARN`, it only logs them.
        let [trial, enforced] =
            ["WARN", "ON"].map(|value| self.setting_step("enforce_gtid_consistency", value));
        Some(format!(
            "{trial}\n-- Once the error log shows no violation of GTID consistency under normal load, uncomment this:\n-- {enforced}\n-- {}",
            steps.join("\n-- ")
        ))
    }

    /// What prevents mirroring any table. `needs_gtids` if the pipeline began with them.
    #[must_use]
    pub fn problems(&self, needs_gtids: bool) -> Vec<Problem> {
        let (mut problems, account) = (Vec::new(), &self.account);
        let updates = match self.settings.contains_key("log_replica_updates") {
            true => "log_replica_updates",
            false => "log_slave_updates",
        };
        for name in ["log_bin"]
            .into_iter()
            .chain(self.may_replicate.then_some(updates))
        {
            let option = name.replace('_', "-");
            let message =
                format!("{name} is OFF; add {option} to the server's options, and restart it");
            problems.extend(Problem::when(self.setting(name) != "ON", message, ""));
        }
        for (name, needed) in NEEDED {
            let found = self.settings.get(name).map_or(needed, String::as_str);
            let fix = self.setting_step(name, needed);
            problems.extend(Problem::when(
                found != needed,
                format!("{name} is {found}"),
                fix,
            ));
        }
        problems.extend(self.gtid_statements().and_then(|fix| {
            let mode = self.setting("gtid_mode");
            let message = format!("gtid_mode is {mode}; turn it on again, or run `tidegate pipeline recopy` to do without");
            Problem::when(needs_gtids, message, fix)
        }));
        let needed = ["REPLICATION SLAVE", self.monitor_privilege()];
        problems.extend(Problem::when(
            !needed.iter().all(|own| self.has_grant(own, " ON *.* ")),
            format!("account {account} may not read the binlog"),
            printable_statement(&format!("GRANT {} ON *.* TO {account}", needed.join(", "))) + ";",
        ));
        problems.extend(self.hidden.as_deref().and_then(|database| {
            Problem::when(
                true,
                format!("database {database} does not exist, or account {account} may not read it"),
                database_grant(READ_PRIVILEGES, database, account),
            )
        }));
        problems
    }

    /// Whether a filter keeps a table's rows out of the binlog.
    #[must_use]
    pub fn excludes(&self, table: &Table) -> bool {
        let [only, ignored] = &self.filters;
        let shape = &table.shape;
        let is_listed = |list: &str| list.split(',').any(|database| database == shape.database);
        if only.is_empty() {
            is_listed(ignored)
        } else {
            !is_listed(only)
        }
    }

    /// The warning for a server with a binlog filter.
    #[must_use]
    pub fn filter_warning(&self) -> Option<Warning> {
        let mut options = ["binlog-do-db", "binlog-ignore-db"]
            .into_iter()
            .zip(&self.filters);
        let (option, databases) = options.find(|(_, databases)| !databases.is_empty())?;
        let message = format!(
            "the server has {option}={databases}, which filters statements by the session's default database, so a \
             TRUNCATE may be missing from the binlog and its rows remain in the mirror; remove the filter, or grant the \
             account PROCESS so that most truncates are noticed; `tidegate pipeline verify --repair` removes such rows"
        );
        Some(Warning::new(WarningCode::BinlogFiltered, message))
    }

    /// What prevents mirroring a table on this server.
    #[must_use]
    pub fn problems_of(&self, table: &Table) -> Vec<Problem> {
        let (shape, account) = (&table.shape, &self.account);
        let problems = [
            Problem::when(
                !shape.has_ordered_key() && !self.has_grant("LOCK TABLES", " ON "),
                format!(
                    "account {account} may not lock {} for the start of its copy",
                    shape.source()
                ),
                database_grant("LOCK TABLES", &shape.database, account),
            ),
            Problem::when(
                table.has_column_grants && !self.logs_names(),
                format!(
                    "account {account} may read only some columns of {}, and the binlog lacks their names",
                    shape.source()
                ),
                self.setting_step("binlog_row_metadata", "FULL"),
            ),
        ];
        problems.into_iter().flatten().collect()
    }

    /// The settings that work, but have a better value.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn advice(&self, connection: &mut Connection) -> Result<Vec<String>> {
        let set = |name, value| self.setting_step(name, value);
        let is_rds = self.setting("basedir").starts_with("/rdsdbbin");
        let keep_on_rds =
            || "CALL mysql.rds_set_configuration('binlog retention hours', 168);".to_owned();
        let (seconds, fix) = match connection
            .query(RDS_RETENTION)
            .await
            .map(|mut rows| rows.pop())
        {
            Ok(Some(row)) => (Some(cell::<u64>(&row, 0)?), keep_on_rds()),
            Err(error) if !matches!(error.code(), Code::PermissionDenied | Code::NotFound) => {
                return Err(error);
            }
            _ => (
                self.expiry_seconds().filter(|_| !is_rds),
                set("binlog_expire_logs_seconds", "604800").replace('\'', ""),
            ),
        };
        let retention = match seconds {
            Some(seconds @ ..RETENTION_SECONDS_MIN) => Some(format!(
                "the binlog is kept for only {seconds} s, and a pipeline that is stopped for longer must copy all \
                 tables again; to keep a week, run: {fix}"
            )),
            None if is_rds => Some(format!(
                "RDS removes the binlog at once by default, and the account may not read mysql.rds_configuration to \
                 check that; to keep a week, run: {}",
                keep_on_rds()
            )),
            _ => None,
        };
        let gtids = self.gtid_statements().map(|fix| {
            format!("gtid_mode is not ON, so a failover needs a new copy; to avoid that, run these and then `tidegate pipeline recopy`:\n{fix}")
        });
        let names = (!self.logs_names()).then(|| {
            let fix = set("binlog_row_metadata", "FULL");
            format!("the binlog lacks the names of columns, so more schema changes need a new copy; if you can, run: {fix}")
        });
        let durability = (self.setting("sync_binlog") != "1").then(|| {
            let fix = set("sync_binlog", "1").replace('\'', "");
            format!(
                "sync_binlog is not 1, so a power loss can remove committed transactions from the binlog, and only \
                 verification finds them; if you can, run: {fix}"
            )
        });
        Ok([retention, gtids, names, durability]
            .into_iter()
            .flatten()
            .collect())
    }

    /// Advice for each database in which the account has grants on single tables, and so cannot see a new one.
    #[must_use]
    pub fn grant_advice(&self, tables: &[Table]) -> Vec<String> {
        let mut databases = BTreeSet::from_iter(tables.iter().map(|table| &table.shape.database));
        databases.retain(|database| {
            let prefix = format!(" ON {}.", identifier(database));
            self.has_grant("SELECT", &format!("{prefix}`"))
                && !self.has_grant("SELECT", &format!("{prefix}* "))
                && !self.has_grant("SELECT", " ON *.* ")
        });
        let advice = |database: &String| {
            let fix = database_grant(READ_PRIVILEGES, database, &self.account);
            format!(
                "the account has grants on single tables of {database}, so it cannot see new ones; to mirror them, run: {fix}"
            )
        };
        databases.into_iter().map(advice).collect()
    }
}

/// What prevents reading a table.
#[must_use]
pub fn table_problems(table: &Table) -> Vec<Problem> {
    let name = table.shape.source();
    let denied = table.denied.as_deref().map(account).and_then(|account| {
        let message = format!("account {account} may not read {name}");
        Problem::when(
            true,
            message,
            database_grant(READ_PRIVILEGES, &table.shape.database, &account),
        )
    });
    Vec::from_iter(denied)
}

/// Why the binlog cannot keep a table current. That fails only this table.
#[must_use]
pub fn log_problems(table: &Table) -> Vec<Problem> {
    let shape = &table.shape;
    let name = shape.source();
    let relation = shape.relation();
    let excluded = Problem::when(
        table.is_excluded,
        format!(
            "binlog-do-db or binlog-ignore-db keeps database {} out of the binlog",
            shape.database
        ),
        "",
    );
    let versioned = Problem::when(
        shape
            .row_end()
            .is_some_and(|at| shape.columns[at].kind() != Kind::Timestamp),
        format!(
            "{name} is system-versioned by transaction id, so the binlog lacks its rows; poll it instead"
        ),
        "",
    );
    let has_old_times = table
        .shape
        .columns
        .iter()
        .any(|own| own.type_text.contains("/* mariadb-5.3 */"));
    let old_times = Problem::when(
        has_old_times,
        format!(
            "{name} stores times in the format of MariaDB 5.3, whose size is not in the binlog"
        ),
        printable_statement(&format!("ALTER TABLE {relation} FORCE")) + ";",
    );
    [excluded, versioned, old_times]
        .into_iter()
        .flatten()
        .collect()
}

/// What the mirror of a table lacks. `can_compare` if its settings let comparisons find what the binlog lacks.
#[must_use]
pub fn table_warnings(table: &Table, can_compare: bool) -> Vec<Warning> {
    let name = printable(&table.shape.source());
    let cascades = (!table.watches.is_empty() && !can_compare).then(|| {
        let message = format!(
            "{name} has a foreign key with CASCADE or SET NULL, and this server does not log the rows that it \
             changes; this table's settings rule out reading them again, and MySQL 9.6 logs them"
        );
        Warning::new(WarningCode::CascadeNotLogged, message)
    });
    let hidden = table.hidden_keys.as_ref().map(|relation| {
        let message = format!(
            "the account cannot see all foreign keys of {relation}, so rows of {name} that they delete or change \
             are missed; grant SELECT on that table, and run `tidegate pipeline verify --repair`"
        );
        Warning::new(WarningCode::CascadeNotLogged, message)
    });
    let engine = (table.engine != "InnoDB").then(|| {
        let message = format!(
            "{name} uses the engine {}, so its copy and the binlog may disagree; run: {};",
            table.engine,
            printable_statement(&format!(
                "ALTER TABLE {} ENGINE = InnoDB",
                table.shape.relation()
            ))
        );
        Warning::new(WarningCode::NotTransactional, message)
    });
    cascades.or(hidden).into_iter().chain(engine).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_settings(settings: &[(&str, &str)]) -> Preflight {
        let settings = settings
            .iter()
            .map(|&(name, value)| (name.into(), value.into()));
        Preflight {
            server: Server::default(),
            may_replicate: false,
            settings: settings.collect(),
            account: String::new(),
            grants: Vec::new(),
            filters: Default::default(),
            hidden: None,
        }
    }

    #[test]
    fn an_expiry_of_zero_keeps_the_binlog_forever_except_on_azure() {
        let zero = ("binlog_expire_logs_seconds", "0");
        assert_eq!(with_settings(&[zero]).expiry_seconds(), None);
        let azure = with_settings(&[zero, ("azure_server_name", "shop")]);
        assert_eq!(azure.expiry_seconds(), Some(0));
        assert_eq!(
            azure.setting_step(zero.0, "604800"),
            "/* set binlog_expire_logs_seconds = 604800 in the server parameters */"
        );
    }
}
