//! The kinds and versions of server, and the SQL in which they differ.

/// A server of MySQL or MariaDB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Server {
    /// Whether it is MariaDB instead of MySQL.
    pub is_mariadb: bool,
    /// The major and the minor version.
    pub(crate) version: [u32; 2],
}

impl Server {
    /// From `@@version`.
    pub(crate) fn of(text: &str) -> Self {
        let mut parts = text.split('.').map(|part| part.parse().unwrap_or(0));
        Self {
            is_mariadb: text.contains("MariaDB"),
            version: [(); 2].map(|()| parts.next().unwrap_or(0)),
        }
    }

    /// The copy and the binlog must give the same values, whatever the server's defaults are. A reader may pause while
    /// its rows are committed.
    pub(super) fn settings(self) -> String {
        let own = match self {
            Self {
                is_mariadb: true,
                version,
            } => format!(
                "{}_isolation = 'REPEATABLE-READ', max_statement_time = 0, max_recursive_iterations = 1000",
                if version < [11, 1] {
                    "tx"
                } else {
                    "transaction"
                }
            ),
            Self {
                version: [..8, _], ..
            } => "tx_isolation = 'REPEATABLE-READ', max_execution_time = 0".to_owned(),
            Self { .. } => "transaction_isolation = 'REPEATABLE-READ', max_execution_time = 0, \
                cte_max_recursion_depth = 1000, information_schema_stats_expiry = 0"
                .to_owned(),
        };
        format!(
            "SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = '', autocommit = 1, \
             sql_select_limit = 18446744073709551615, sql_big_selects = 1, lock_wait_timeout = 30, \
             net_write_timeout = 3600, wait_timeout = 86400, {own}"
        )
    }

    /// The statement that returns the file and the offset of the binlog's end, and its filters.
    pub(crate) fn binlog_status(self) -> &'static str {
        match self.is_mariadb || self.version < [8, 2] {
            true => "SHOW MASTER STATUS",
            false => "SHOW BINARY LOG STATUS",
        }
    }

    /// The statement that changes a global setting.
    pub(crate) fn setting_statement(self, name: &str, value: &str) -> String {
        match self.is_mariadb {
            true => format!("SET GLOBAL {name} = '{value}'; /* and in the option file */"),
            false => format!("SET PERSIST {name} = '{value}';"),
        }
    }
}
