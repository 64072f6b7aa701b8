//! The `source.postgres` and `source.mysql` sections, and the pipeline file that `tidegate mirror` stands for.

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use tidegate_capture::{Address, Dialect, Host, Login, Secrets};
use tidegate_change::spec::{OnTruncate, SourceFormat, TableMode};
use tidegate_change::{Result, TableSpec, capture, types};
use tidegate_server::CatalogKind;
use tidegate_server::config::SecretPlace;

use super::{PipelineSpec, Source, Target, invalid, resolve};
use crate::database::RdsTokens;

const COPY_CONNECTIONS: usize = 4;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DatabaseSection {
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
    /// PostgreSQL: the types of `numeric` columns without a precision, by patterns of `schema.table.column`.
    #[serde(default)]
    numeric: BTreeMap<String, String>,
}

/// When a table whose updates are not in the log is compared, although the server has counted none.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct CompareSpec {
    /// The time between comparisons.
    #[serde(with = "super::duration")]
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

#[derive(Clone, Debug)]
pub(crate) struct DatabaseSpec {
    pub(crate) dialect: Dialect,
    /// A reference, or a URL without a password.
    url: String,
    password: Option<SecretPlace>,
    publication: Option<String>,
    compare: Option<CompareSpec>,
    copy_connections: Option<NonZeroU8>,
    /// The types of `numeric` columns without a precision, by patterns of `schema.table.column`.
    numeric: BTreeMap<String, String>,
    /// From the command line, with its password. It is never stored.
    given: Option<Address>,
}

impl DatabaseSection {
    pub(super) fn into_source(self, dialect: Dialect) -> (Source, SourceFormat) {
        let spec = DatabaseSpec {
            dialect,
            url: self.url,
            password: self.password,
            publication: self.publication,
            compare: self.compare,
            copy_connections: self.copy_connections,
            numeric: self.numeric,
            given: None,
        };
        (Source::Database(Box::new(spec)), SourceFormat::Postgres)
    }
}

impl DatabaseSpec {
    pub(super) fn validate(&self) -> Result<()> {
        if self.dialect == Dialect::Mysql
            && (self.compare.is_some() || self.publication.is_some() || !self.numeric.is_empty())
        {
            return Err(invalid(
                "source.mysql: compare, numeric and publication apply only to PostgreSQL",
            ));
        }
        for (columns, name) in &self.numeric {
            super::pattern(columns)?;
            if name != "string" && decimal(name).is_none() {
                let message = format!(
                    "source.postgres.numeric: expected string, or decimal(P,S) with up to 38 digits, found {name}"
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

    pub(super) fn describe(&self) -> String {
        match Address::parse(&self.url) {
            Ok(address) => format!("{} {address}", self.dialect.word()),
            Err(_) => format!("{} {}", self.dialect.word(), self.url),
        }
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

/// Rejects table settings that contradict what the database supplies.
pub(super) fn check_table(spec: &TableSpec, target: &Target) -> Result<()> {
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

/// The pipeline that mirrors a database.
#[derive(Debug)]
pub struct MirrorFile {
    /// The pipeline file, which has no password.
    pub text: String,
    /// The URL, if it had a password.
    given: Option<Address>,
}

impl MirrorFile {
    /// `url` may be a reference. The name defaults to the database's.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn new(
        url: &str,
        name: Option<&str>,
        publication: Option<&str>,
        patterns: &[String],
    ) -> Result<Self> {
        let is_reference = SecretPlace::parse(url).is_ok();
        let address = Address::parse(&resolve(url)?)?;
        let (dialect, database) = (address.dialect, address.database().to_owned());
        if database.is_empty() {
            return Err(invalid("invalid database URL: expected a database")
                .with_hint("write mysql://USER@HOST:PORT/DATABASE"));
        }
        let home = match dialect {
            Dialect::Postgres => "public".to_owned(),
            Dialect::Mysql => database.replace('.', "_"),
        };
        let plain = |text: &str| text.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let name = name.map_or_else(|| plain(&database), str::to_owned);
        let url = json!(if is_reference {
            url
        } else {
            address.public_url()
        });
        let mut text = format!(
            "name: {}\nsource:\n  {}:\n    url: {url}\n",
            json!(name),
            dialect.word()
        );
        let given = (!is_reference && address.has_secret()).then_some(address);
        if given.is_some() {
            text += &format!("    password: env:{}\n", dialect.password_variable());
        }
        if let Some(publication) = publication {
            text += &format!("    publication: {}\n", json!(publication));
        }
        text += "tables:\n";
        for pattern in patterns {
            let (pattern, schema) = match pattern.split_once('.') {
                None => (format!("{home}.{pattern}"), ""),
                Some((schema, _)) if schema == home => (pattern.clone(), ""),
                Some(_) => (pattern.clone(), ".{schema}"),
            };
            let table = Value::from(format!("{}{schema}.{{table}}", plain(&name)));
            text += &format!("  - {{match: {}, name: {table}}}\n", json!(pattern));
        }
        PipelineSpec::from_yaml(&text)?;
        Ok(Self { text, given })
    }

    /// Adds the settings that register its tables in catalogs, each given as `KIND:NAME`.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn registered_in(mut self, catalogs: &[String]) -> Result<Self> {
        let mut defaults = BTreeMap::new();
        for catalog in catalogs {
            let place = |kind: CatalogKind| {
                Some((kind, catalog.strip_prefix(kind.word())?.strip_prefix(':')?))
            };
            let (kind, place) = CatalogKind::ALL.into_iter().find_map(place).ok_or_else(|| {
                invalid(format!("--catalog: expected unity:CATALOG, iceberg:WAREHOUSE or glue:DATABASE, found {catalog}"))
            })?;
            defaults.extend(kind.is_iceberg().then_some(("iceberg", Value::Bool(true))));
            if defaults.insert(kind.field(), place.into()).is_some() {
                return Err(invalid(format!(
                    "--catalog: {} is given twice",
                    kind.word()
                )));
            }
        }
        if !defaults.is_empty() {
            let fields = Vec::from_iter(
                defaults
                    .iter()
                    .map(|(name, value)| format!("{name}: {value}")),
            );
            self.text += &format!("defaults: {{{}}}\n", fields.join(", "));
            PipelineSpec::from_yaml(&self.text)?;
        }
        Ok(self)
    }

    /// Whether [`Self::text`] lacks a password that the URL had.
    #[must_use]
    pub fn has_password(&self) -> bool {
        self.given.is_some()
    }

    /// The spec, which keeps the password in memory.
    ///
    /// # Errors
    /// As for [`PipelineSpec::from_yaml`].
    pub fn spec(&self) -> Result<PipelineSpec> {
        let mut spec = PipelineSpec::from_yaml(&self.text)?;
        if let Source::Database(source) = &mut spec.source {
            source.given.clone_from(&self.given);
        }
        Ok(spec)
    }
}

impl PipelineSpec {
    pub(crate) fn compare(&self) -> CompareSpec {
        match &self.source {
            Source::Database(source) => source.compare.unwrap_or_default(),
            _ => CompareSpec::default(),
        }
    }

    /// Most tables that are read at once, and most ranges of them that workers read at once.
    pub(crate) fn copy_connections(&self) -> usize {
        match &self.source {
            Source::Database(source) => source
                .copy_connections
                .map_or(COPY_CONNECTIONS, |own| own.get().into()),
            _ => COPY_CONNECTIONS,
        }
    }

    /// The PostgreSQL publication that the file names.
    pub(crate) fn publication(&self) -> Option<&str> {
        match &self.source {
            Source::Database(source) => source.publication.as_deref(),
            _ => None,
        }
    }

    /// Gives a table's `numeric` columns without a precision their types; the longest pattern wins. Returns the
    /// columns that no pattern matches.
    pub(crate) fn choose_decimals(&self, table: &mut tidegate_postgres::Table) -> Vec<String> {
        let (Source::Database(source), name) = (&self.source, table.shape.source()) else {
            return Vec::new();
        };
        let setting = |column: &str| {
            let full = format!("{name}.{column}").to_lowercase();
            let matches = |pattern: &str| {
                super::pattern(&pattern.to_lowercase()).is_ok_and(|glob| glob.is_match(&full))
            };
            let found = source
                .numeric
                .iter()
                .filter(|(pattern, _)| matches(pattern));
            found
                .max_by_key(|(pattern, _)| pattern.len())
                .map(|(_, type_name)| type_name)
        };
        let strings = table.choose_decimals(|column| decimal(setting(column)?));
        strings
            .iter()
            .filter(|column| setting(column).is_none())
            .map(|column| format!("{name}.{column}"))
            .collect()
    }

    /// Whether the source is a database, whose settings and grants can be checked.
    #[must_use]
    pub fn reads_database(&self) -> bool {
        matches!(self.source, Source::Database(_))
    }
}
