//! Roles, and the permissions that they grant.

use std::fmt;
use std::str::FromStr;

use globset::{Glob, GlobMatcher};
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};

/// What an operation requires. The text is a table name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission<'a> {
    /// See a table's name, spec, history and batches.
    Inspect(&'a str),
    /// Read a table's rows, changes and rejects.
    Read(&'a str),
    /// Create or alter a table, and change its rows.
    Write(&'a str),
    /// Optimize, vacuum or verify a table.
    Maintain(&'a str),
    /// See metrics, and the status of nodes and pipelines.
    Monitor,
    /// Drain nodes, pause and resume pipelines, and release tables from quarantine.
    Operate,
    /// Everything else.
    Admin,
}

impl<'a> Permission<'a> {
    pub fn table(self) -> Option<&'a str> {
        match self {
            Self::Inspect(table)
            | Self::Read(table)
            | Self::Write(table)
            | Self::Maintain(table) => Some(table),
            Self::Monitor | Self::Operate | Self::Admin => None,
        }
    }

    /// Whether using the permission is recorded in the audit log.
    pub fn is_audited(self) -> bool {
        !matches!(self, Self::Inspect(_) | Self::Read(_) | Self::Monitor)
    }

    /// The least role that grants the permission.
    pub(super) fn least_role(self) -> String {
        match self {
            Self::Inspect(table) | Self::Read(table) => format!("reader:{table}"),
            Self::Write(table) | Self::Maintain(table) => format!("writer:{table}"),
            Self::Monitor => "monitor".to_owned(),
            Self::Operate => "operator".to_owned(),
            Self::Admin => "admin".to_owned(),
        }
    }
}

/// A role, written as `reader[:PATTERN]`, `writer[:PATTERN]`, `monitor`, `operator` or `admin`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Role {
    /// Reads the matching tables.
    Reader(TablePattern),
    /// Reads, creates, writes and maintains the matching tables.
    Writer(TablePattern),
    /// Sees metrics and status.
    Monitor,
    /// Runs the cluster and maintains all tables, without reading their rows.
    Operator,
    /// May do everything.
    Admin,
}

/// A glob over table names, such as `shop.*`.
#[derive(Clone, Debug)]
pub struct TablePattern(GlobMatcher);

impl PartialEq for TablePattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.glob() == other.0.glob()
    }
}

impl Eq for TablePattern {}

impl Role {
    pub(super) fn grants(&self, permission: Permission<'_>) -> bool {
        use Permission::{Inspect, Maintain, Monitor, Operate, Read};
        let covers = |tables: &TablePattern| {
            permission
                .table()
                .is_some_and(|table| tables.0.is_match(table))
        };
        match self {
            Self::Reader(tables) => matches!(permission, Inspect(_) | Read(_)) && covers(tables),
            Self::Writer(tables) => covers(tables),
            Self::Monitor => permission == Monitor,
            Self::Operator => matches!(permission, Inspect(_) | Maintain(_) | Monitor | Operate),
            Self::Admin => true,
        }
    }
}

impl FromStr for Role {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let invalid = || {
            let expected = "reader[:PATTERN], writer[:PATTERN], monitor, operator or admin";
            Error::new(
                Code::InvalidArgument,
                format!("invalid role {text:?}: expected {expected}"),
            )
        };
        let (name, pattern) = text.split_once(':').unwrap_or((text, "*"));
        let tables = || match Glob::new(pattern) {
            Ok(_) if pattern.is_empty() => Err(invalid()),
            Ok(glob) => Ok(TablePattern(glob.compile_matcher())),
            Err(error) => Err(invalid().with_source(error)),
        };
        match (name, text) {
            ("reader", _) => tables().map(Self::Reader),
            ("writer", _) => tables().map(Self::Writer),
            (_, "monitor") => Ok(Self::Monitor),
            (_, "operator") => Ok(Self::Operator),
            (_, "admin") => Ok(Self::Admin),
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reader(tables) => write!(f, "reader:{}", tables.0.glob()),
            Self::Writer(tables) => write!(f, "writer:{}", tables.0.glob()),
            Self::Monitor => f.write_str("monitor"),
            Self::Operator => f.write_str("operator"),
            Self::Admin => f.write_str("admin"),
        }
    }
}

impl TryFrom<String> for Role {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl From<Role> for String {
    fn from(role: Role) -> Self {
        role.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names() {
        let role: Role = "reader:shop.*".parse().unwrap();
        assert!(role.grants(Permission::Read("shop.eu.orders")));
        assert!(!role.grants(Permission::Write("shop.orders")));
        for other in ["shop", "shops.orders", "my.shop.orders", "Shop.orders", ""] {
            assert!(!role.grants(Permission::Read(other)), "{other}");
        }
    }

    #[test]
    fn only_readers_and_writers_take_a_pattern() {
        assert_eq!("writer".parse::<Role>().unwrap().to_string(), "writer:*");
        for text in [
            "admin:shop.*",
            "operator:*",
            "reader:",
            "reader:[",
            "root",
            "",
        ] {
            assert!(text.parse::<Role>().is_err(), "{text}");
        }
    }
}
