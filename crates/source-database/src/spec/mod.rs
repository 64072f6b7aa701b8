//! The `source.postgres` and `source.mysql` sections.

mod rds;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_capture::{Address, Dialect, Host, Login, Secrets};
use tidegate_change::spec::{HideRequest, OnTruncate, ResolvedSpec, SourceFormat, TableMode};
use tidegate_change::{Code, Error, Result, TableSpec, capture, types};
use tidegate_engine::config::SecretPlace;
use tidegate_stream::spec::{
    Content, Section, StreamSpec, Target, duration, invalid, pattern, resolve,
};

use rds::RdsTokens;

const COPY_CONNECTIONS: usize = 4;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseSection {
    /// `env:NAME` or `file:PATH` with the URL, or a URL without a password.
    url: String,
    /// `env:NAME` or `file:PATH` with the password.
    password: Option<SecretPlace>,
    /// PostgreSQL: the publication to read.
    publication: Option<String>,
    /// PostgreSQL: when tables without a replica identity are compared.
    compare: Option<CompareSpec>,
    /// The most tables that are read at once; 4 by default.
    copy_connections: Option<NonZeroU8>,
    /// The types of numeric columns without a precision or with over 38 digits, by patterns of `schema.table.column`.
    #[serde(default)]
    numeric: BTreeMap<String, String>,
    /// PostgreSQL: whether generated columns are mirrored, by patterns of `schema.table.column`.
    #[serde(default)]
    generated_columns: BTreeMap<String, bool>,
    /// PostgreSQL: lets a new mirror start although the server has no limit on the WAL that it retains.
    #[serde(default)]
    unlimited_wal: bool,
    /// Lets a new mirror replace the rows of tables that came from another database.
    #[serde(default)]
    replace_tables: bool,
}

/// When a table whose updates are not in the log is compared, although the server has counted none.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct CompareSpec {
    /// The time between comparisons.
    #[serde(with = "duration")]
    #[schemars(with = "String")]
    pub(crate) interval: Duration,
    /// The most rows of a table that every run with `--once` compares.
    pub(crate) once_max_rows: u64,
}

impl Default for CompareSpec {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(3600),
            once_max_rows: 1_000_000,
        }
    }
}

/// The precision and scale of a type such as `decimal(12,2)`.
fn decimal(name: &str) -> Option<(u8, u8)> {
    let (precision, scale) = name
        .strip_prefix("decimal(")?
        .strip_suffix(')')?
        .split_once(',')?;
    let (precision, scale): (u8, u8) = (precision.trim().parse().ok()?, scale.trim().parse().ok()?);
    ((1..=types::DECIMAL_DIGITS_MAX).contains(&precision) && scale <= precision)
        .then_some((precision, scale))
}

/// A PostgreSQL, MySQL or MariaDB database.
#[derive(Clone, Debug)]
pub struct DatabaseSpec {
    pub(crate) dialect: Dialect,
    /// A reference, or a URL without a password.
    url: String,
    password: Option<SecretPlace>,
    publication: Option<String>,
    compare: Option<CompareSpec>,
    copy_connections: Option<NonZeroU8>,
    /// The types of numbers that no decimal type of Delta covers, by patterns of `schema.table.column`.
    numeric: BTreeMap<String, String>,
    generated_columns: BTreeMap<String, bool>,
    unlimited_wal: bool,
    replace_tables: bool,
    /// From the command line, with its password. It is never stored.
    given: Option<Address>,
}

impl DatabaseSection {
    /// The source, for a section that was found under the name of this dialect.
    #[must_use]
    pub fn into_source(self, dialect: Dialect) -> DatabaseSpec {
        DatabaseSpec {
            dialect,
            url: self.url,
            password: self.password,
            publication: self.publication,
            compare: self.compare,
            copy_connections: self.copy_connections,
            numeric: self.numeric,
            generated_columns: self.generated_columns,
            unlimited_wal: self.unlimited_wal,
            replace_tables: self.replace_tables,
            given: None,
        }
    }
}

impl DatabaseSpec {
    /// The source with an address from the command line, whose password stays in memory.
    #[must_use]
    pub fn with_address(self, given: Option<Address>) -> Self {
        Self { given, ..self }
    }

    fn check_settings(&self) -> Result<()> {
        if self.dialect == Dialect::Mysql
            && (self.compare.is_some() || self.publication.is_some() || self.unlimited_wal)
        {
            return Err(invalid(
                "source.mysql: compare, publication and unlimited_wal apply only to PostgreSQL",
            ));
        }
        if self.dialect == Dialect::Mysql && !self.generated_columns.is_empty() {
            return Err(invalid(
                "source.mysql: generated_columns applies only to PostgreSQL",
            ));
        }
        for columns in self.generated_columns.keys() {
            pattern(columns)?;
        }
        for (columns, name) in &self.numeric {
            pattern(columns)?;
            if name != "string" && decimal(name).is_none() {
                let message = format!(
                    "source.{}.numeric: expected string, or decimal(P,S) with up to 38 digits, found {name}",
                    self.dialect.word()
                );
                return Err(invalid(message));
            }
        }
        if SecretPlace::parse(&self.url).is_err() && self.parse(&self.url)?.has_secret() {
            let message = format!("source.{}.url: found a password", self.dialect.word());
            return Err(invalid(message).with_hint(
                "write url: env:NAME, or move the password to password: env:NAME or file:PATH",
            ));
        }
        Ok(())
    }

    fn parse(&self, url: &str) -> Result<Address> {
        let address = Address::parse(url)?;
        let (expected, found) = (self.dialect.word(), address.dialect.word());
        if expected != found {
            let message = format!("source.{expected}.url: found a {} URL", address.dialect);
            return Err(invalid(message).with_hint(format!("write source.{found}")));
        }
        Ok(address)
    }

    /// The address for one run. Its login is read again for each connection.
    pub(crate) fn address(&self) -> Result<Address> {
        if let Some(place) = self.password.as_ref().filter(|_| self.given.is_none()) {
            place.read()?;
        }
        let address = self.read_url()?;
        Ok(match address.is_on("aws_iam") {
            true => address.with_secrets(Arc::new(RdsTokens::new()?)),
            false => address.with_secrets(Arc::new(self.clone())),
        })
    }

    fn read_url(&self) -> Result<Address> {
        match &self.given {
            Some(address) => Ok(address.unpinned()),
            None => self.parse(&resolve(&self.url)?),
        }
    }
}

/// Only the login follows a changed URL, because all connections of a run must reach one server.
#[async_trait]
impl Secrets for DatabaseSpec {
    async fn read(&self, _: &Address, host: &Host) -> Result<Login> {
        let mut login = self.read_url()?.login(host).await?;
        if let Some(place) = self.password.as_ref().filter(|_| self.given.is_none()) {
            login.password = Some(place.read()?);
        }
        Ok(login)
    }
}

impl Section for DatabaseSpec {
    fn content(&self) -> Content {
        Content::Database
    }

    fn describe(&self) -> String {
        match Address::parse(&self.url) {
            Ok(address) => format!("{} {address}", self.dialect.word()),
            Err(_) => format!("{} {}", self.dialect.word(), self.url),
        }
    }

    fn validate(&self, format: SourceFormat) -> Result<()> {
        if format != SourceFormat::Postgres {
            return Err(invalid(
                "source.format cannot be used with a database source",
            ));
        }
        self.check_settings()
    }

    fn check_table(&self, spec: &TableSpec, target: &Target) -> Result<()> {
        let mut metadata = spec.source.metadata_columns.keys();
        let is_known = |field: &String| capture::METADATA.iter().any(|(own, _)| own == field);
        let settings = [
            (
                spec.schema.is_some(),
                "schema",
                "columns come from the database; select them with column_list or except_column_list",
            ),
            (
                spec.sequence_by.is_some(),
                "sequence_by",
                "the database's log orders the changes",
            ),
            (
                spec.mode == TableMode::Append && target.poll.is_some(),
                "mode: append with poll",
                "polls read rows more than once; use mode: insert_only, or stored_as_scd_type: 2 to keep every change",
            ),
            (
                spec.source.format != SourceFormat::Postgres,
                "source.format",
                "remove it",
            ),
            (
                target.on_truncate != OnTruncate::Apply && target.poll.is_some(),
                "on_truncate with poll",
                "a poll cannot tell a truncate from deletes; set max_delete_fraction or delete_mode: soft",
            ),
            (
                spec.max_delete_fraction.is_some() && target.poll.is_none(),
                "max_delete_fraction without poll",
                "it limits the deletes that a comparison finds",
            ),
            (
                !metadata.all(is_known),
                "this metadata column",
                "use op, lsn, commit_time or txid",
            ),
        ];
        match settings.iter().find(|(is_set, ..)| *is_set) {
            Some((_, name, hint)) => Err(invalid(format!(
                "tables: {name} cannot be used with a database source"
            ))
            .with_hint(*hint)),
            None => Ok(()),
        }
    }

    /// Explains a rejected alter of a mirror's table, which may hide columns that the pipeline file does not name.
    fn explain_alter(&self, error: Error, stored: &ResolvedSpec, spec: &TableSpec) -> Error {
        let hidden = |spec: &TableSpec| {
            let names = spec
                .except_column_list
                .iter()
                .flatten()
                .chain(spec.mask.keys());
            BTreeSet::from_iter(names.cloned())
        };
        let missing = Vec::from_iter(&hidden(&stored.spec) - &hidden(spec)).join(", ");
        if spec.source.format != SourceFormat::Postgres || error.code() != Code::InvalidAlter {
            return error;
        }
        if let Some(request) = HideRequest::between(stored, spec) {
            return error.with_hint(request.hint(&spec.name));
        }
        if missing.is_empty() {
            return error.with_hint(format!(
                "undo the edit, or run `tidegate table drop {}`, which deletes the table with its history; the mirror then copies it again",
                spec.name
            ));
        }
        error.with_hint(format!(
        "the table also hides {missing}, perhaps since a rename; add that to `except_column_list` or `mask`, or use a new table"
    ))
    }
}

/// The settings of a pipeline's database. Another source has the defaults.
pub(crate) trait DatabaseSettings {
    fn compare(&self) -> CompareSpec;

    /// Most tables that are read at once, and most ranges of them that workers read at once.
    fn copy_connections(&self) -> usize;

    /// The PostgreSQL publication that the file names.
    fn publication(&self) -> Option<&str>;

    /// Whether a new mirror may start although PostgreSQL retains WAL without a limit.
    fn allows_unlimited_wal(&self) -> bool;

    /// Whether a new mirror may replace the rows of tables that came from another database.
    fn replaces_tables(&self) -> bool;

    /// Gives a table's `numeric` columns without a precision the decimal types that the file names for them.
    fn choose_decimals(&self, table: &mut tidegate_postgres::Table);

    /// The same for MySQL's decimals of more than 38 digits.
    fn choose_mysql_decimals(&self, table: &mut tidegate_mysql::Table);

    /// Whether the file asks for a number to be stored as text, in any of a table's sources.
    fn chooses_text(&self, sources: &BTreeSet<String>, column: &str) -> bool;

    /// Whether the file asks for a generated column, or leaves it out.
    fn mirrors_generated(&self, source: &str, column: &str) -> Option<bool>;
}

/// Returns a function that finds the setting with the longest pattern that matches a source's column.
fn column_settings<'a, T>(
    settings: &'a BTreeMap<String, T>,
) -> impl Fn(&str, &str) -> Option<&'a T> {
    let globs = Vec::from_iter(settings.iter().filter_map(|(text, setting)| {
        Some((pattern(&text.to_lowercase()).ok()?, text.len(), setting))
    }));
    move |source, column| {
        let name = format!("{source}.{column}").to_lowercase();
        let found = globs.iter().filter(|(glob, ..)| glob.is_match(&name));
        let longest = found.max_by_key(|(_, length, _)| *length);
        longest.map(|(.., setting)| *setting)
    }
}

impl DatabaseSettings for StreamSpec {
    fn mirrors_generated(&self, source: &str, column: &str) -> Option<bool> {
        let setting = column_settings(&self.section::<DatabaseSpec>()?.generated_columns);
        setting(source, column).copied()
    }

    fn allows_unlimited_wal(&self) -> bool {
        self.section::<DatabaseSpec>()
            .is_some_and(|source| source.unlimited_wal)
    }

    fn replaces_tables(&self) -> bool {
        self.section::<DatabaseSpec>()
            .is_some_and(|source| source.replace_tables)
    }

    fn compare(&self) -> CompareSpec {
        let source = self.section::<DatabaseSpec>();
        source.and_then(|source| source.compare).unwrap_or_default()
    }

    fn copy_connections(&self) -> usize {
        let source = self.section::<DatabaseSpec>();
        let connections = source.and_then(|source| source.copy_connections);
        connections.map_or(COPY_CONNECTIONS, |count| count.get().into())
    }

    fn publication(&self) -> Option<&str> {
        self.section::<DatabaseSpec>()?.publication.as_deref()
    }

    fn choose_decimals(&self, table: &mut tidegate_postgres::Table) {
        let source = table.shape.source();
        table.choose_decimals(|column| chosen_decimal(self, &source, column));
    }

    fn choose_mysql_decimals(&self, table: &mut tidegate_mysql::Table) {
        let source = table.shape.source();
        table.choose_decimals(|column| chosen_decimal(self, &source, column));
    }

    fn chooses_text(&self, sources: &BTreeSet<String>, column: &str) -> bool {
        let Some(database) = self.section::<DatabaseSpec>() else {
            return false;
        };
        let setting = column_settings(&database.numeric);
        !database.numeric.is_empty()
            && sources
                .iter()
                .any(|source| setting(source, column).is_some_and(|name| name == "string"))
    }
}

fn chosen_decimal(spec: &StreamSpec, source: &str, column: &str) -> Option<(u8, u8)> {
    let setting = column_settings(&spec.section::<DatabaseSpec>()?.numeric);
    decimal(setting(source, column)?)
}

/// The address of a pipeline's database.
pub(crate) fn address(spec: &StreamSpec) -> Result<Address> {
    let Some(source) = spec.section::<DatabaseSpec>() else {
        let message = format!("pipeline {}: its source is not a database", spec.name());
        return Err(Error::new(Code::Unsupported, message)
            .with_hint("`tidegate verify TABLE --against DUMP` compares a table with a dump"));
    };
    source.address()
}
