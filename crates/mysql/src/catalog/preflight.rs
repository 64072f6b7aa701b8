//! Checks settings and grants without changing anything, and gives the SQL that fixes each problem.

use std::collections::BTreeMap;

use tidegate_capture::Problem;
use tidegate_change::{Code, Error, Result, Warning};

use super::Table;
use crate::wire::{Connection, cell, identifier, literal};

/// Settings that can be changed while the server runs, each with the value that is needed.
const DYNAMIC: [(&str, &str); 6] = [
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("binlog_row_metadata", "FULL"),
    ("binlog_row_value_options", ""),
    ("binlog_order_commits", "ON"),
    ("enforce_gtid_consistency", "ON"),
];
/// Settings that need a restart, each with the option that turns it on.
const STATIC: [(&str, &str); 2] = [
    ("log_bin", "log-bin"),
    ("log_replica_updates", "log-replica-updates"),
];
const OTHERS: [&str; 4] = [
    "version",
    "gtid_mode",
    "binlog_expire_logs_seconds",
    "lower_case_table_names",
];
/// `gtid_mode` moves one step at a time.
const GTID_MODES: [&str; 4] = ["OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"];
const RETENTION_SECONDS_MIN: u64 = 24 * 60 * 60;

/// The server's settings and the account's grants.
#[derive(Debug)]
pub struct Preflight {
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
    format!("{}@{}", literal(user), literal(host))
}

impl Preflight {
    /// Reads the settings. `database` is that of the URL, and may be empty.
    ///
    /// # Errors
    /// `UNSUPPORTED` before MySQL 8.4, or an error of the connection.
    pub async fn read(connection: &mut Connection, database: &str) -> Result<Self> {
        let names = DYNAMIC.iter().chain(&STATIC).map(|own| own.0).chain(OTHERS);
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
        let mut preflight = Self {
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
        let version = preflight.setting("version");
        if version
            .split('.')
            .map_while(|part| part.parse::<u32>().ok())
            .lt([8, 4])
        {
            let message = format!("expected MySQL 8.4 or later, found {version}");
            return Err(Error::new(Code::Unsupported, message));
        }
        if preflight.has_grant("REPLICATION CLIENT", " ON *.* ")
            && let Some(status) = connection.query("SHOW BINARY LOG STATUS").await?.pop()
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

    /// What prevents mirroring any table.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let (mut problems, account) = (Vec::new(), &self.account);
        for (name, option) in STATIC {
            let message =
                format!("{name} is OFF; add {option} to the server's options, and restart it");
            problems.extend(Problem::when(self.setting(name) != "ON", message, ""));
        }
        let set = |name: &str, value: &str| format!("SET PERSIST {name} = '{value}';");
        for (name, needed) in DYNAMIC {
            let found = self.setting(name);
            problems.extend(Problem::when(
                found != needed,
                format!("{name} is {found}"),
                set(name, needed),
            ));
        }
        let mode = self.setting("gtid_mode");
        let steps = GTID_MODES.iter().skip_while(|own| **own != mode).skip(1);
        let steps: Vec<_> = steps.map(|own| set("gtid_mode", own)).collect();
        problems.extend(Problem::when(
            mode != "ON",
            format!("gtid_mode is {mode}"),
            steps.join(" "),
        ));
        let needed = ["REPLICATION SLAVE", "REPLICATION CLIENT"];
        problems.extend(Problem::when(
            !needed.iter().all(|own| self.has_grant(own, " ON *.* ")),
            format!("account {account} may not read the binlog"),
            format!("GRANT {} ON *.* TO {account};", needed.join(", ")),
        ));
        problems.extend(self.hidden.as_deref().and_then(|database| {
            Problem::when(
                true,
                format!("database {database} does not exist, or account {account} may not read it"),
                format!(
                    "GRANT SELECT, LOCK TABLES ON {}.* TO {account};",
                    identifier(database)
                ),
            )
        }));
        problems
    }

    /// What prevents mirroring a table on this server.
    #[must_use]
    pub fn problems_of(&self, table: &Table) -> Vec<Problem> {
        let (shape, account) = (&table.shape, &self.account);
        let [only, ignored] = &self.filters;
        let has = |list: &str| list.split(',').any(|own| own == shape.database);
        let problems = [
            Problem::when(
                if only.is_empty() {
                    has(ignored)
                } else {
                    !has(only)
                },
                format!(
                    "binlog-do-db or binlog-ignore-db keeps database {} out of the binlog",
                    shape.database
                ),
                "",
            ),
            Problem::when(
                !shape.has_ordered_key() && !self.has_grant("LOCK TABLES", " ON "),
                format!(
                    "account {account} may not lock {} for the start of its copy",
                    shape.source()
                ),
                format!(
                    "GRANT LOCK TABLES ON {}.* TO {account};",
                    identifier(&shape.database)
                ),
            ),
        ];
        problems.into_iter().flatten().collect()
    }

    /// What may make a stopped pipeline lose its position.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let seconds: u64 = self.setting("binlog_expire_logs_seconds").parse().ok()?;
        (1..RETENTION_SECONDS_MIN).contains(&seconds).then(|| {
            format!(
                "the binlog is kept for only {seconds} s, and a pipeline that is stopped for longer must copy all \
                 tables again; to keep a week, run: SET PERSIST binlog_expire_logs_seconds = 604800;"
            )
        })
    }
}

/// What prevents mirroring a table.
#[must_use]
pub fn table_problems(table: &Table) -> Vec<Problem> {
    let (name, relation) = (table.shape.source(), table.shape.relation());
    let denied = table.denied.as_deref().map(account).and_then(|account| {
        let message = format!("account {account} may not read {name}");
        Problem::when(
            true,
            message,
            format!("GRANT SELECT ON {relation} TO {account};"),
        )
    });
    Vec::from_iter(denied)
}

/// What the mirror of a table lacks. `can_compare` if its settings let comparisons find what the binlog lacks.
#[must_use]
pub fn table_warnings(table: &Table, can_compare: bool) -> Vec<Warning> {
    let name = table.shape.source();
    let cascades = (!table.watches.is_empty() && !can_compare).then(|| {
        let message = format!(
            "{name} has a foreign key with CASCADE or SET NULL, and this server does not log the rows that it \
             changes; this table's settings rule out reading them again, and MySQL 9.6 logs them"
        );
        Warning::new("CASCADE_NOT_LOGGED", message)
    });
    let engine = (table.engine != "InnoDB").then(|| {
        let message = format!(
            "{name} uses the engine {}, so its copy and the binlog may disagree; run: ALTER TABLE {} ENGINE = InnoDB;",
            table.engine,
            table.shape.relation()
        );
        Warning::new("NOT_TRANSACTIONAL", message)
    });
    cascades.into_iter().chain(engine).collect()
}
