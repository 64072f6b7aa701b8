//! The `poll` setting of a table entry, and the `verify` section.

use std::time::Duration;

use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use tidegate_change::{Code, Result, yaml};
use tidegate_engine::config::Bytes;

use super::rules::Fields;
use super::{duration, invalid};

/// How a table is read without the database's log.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PollSpec {
    /// The column that rises when a row changes. Without it, each trigger compares the whole table.
    pub column: Option<String>,
    /// How far a poll reads back, for commits that the database does not announce.
    #[serde(with = "duration")]
    #[schemars(with = "String")]
    pub overlap: Duration,
    /// How often the whole table is compared.
    #[serde(with = "duration")]
    #[schemars(with = "String")]
    pub reconcile: Duration,
    /// Whether rows are counted in between, to compare the table as soon as their numbers differ.
    pub count: bool,
}

impl Default for PollSpec {
    fn default() -> Self {
        Self {
            column: None,
            overlap: Duration::from_secs(60),
            reconcile: Duration::from_secs(3600),
            count: true,
        }
    }
}

impl PollSpec {
    /// Removes `poll` from an entry's fields. For a database, `mode: snapshot` stands for polling without a column.
    pub(super) fn take(fields: &mut Fields, is_database: bool) -> Result<Option<Self>> {
        let is_snapshot = is_database && fields.get("mode").is_some_and(|mode| mode == "snapshot");
        if is_snapshot {
            fields.remove("mode");
        }
        let Some(value) = fields.remove("poll") else {
            return Ok(is_snapshot.then(Self::default));
        };
        if !is_database {
            return Err(invalid(
                "tables: poll requires source.postgres or source.mysql",
            ));
        }
        let Value::Object(settings) = &value else {
            return Err(invalid("tables: poll: expected a mapping").with_hint(
                "write poll: {column: updated_at}, or poll: {} for a full export on each trigger",
            ));
        };
        let poll: Self = yaml::read("poll", Code::InvalidSpec, &value.to_string())?;
        match &poll.column {
            None if !settings.is_empty() => Err(invalid(
                "tables: poll: overlap, reconcile and count require column",
            )
            .with_hint("without a column, trigger.interval sets how often the table is exported")),
            Some(_) if is_snapshot => Err(invalid(
                "tables: poll.column cannot be used with mode: snapshot",
            )),
            _ => Ok(Some(poll)),
        }
    }
}

/// How a running pipeline compares its tables with the database.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VerifySpec {
    /// `false` turns verification in the background off.
    pub enabled: Option<bool>,
    /// The time between two comparisons of a table. By default, it grows with the number of rows and tables, from 30s to 24h.
    #[serde(default, deserialize_with = "duration::optional")]
    #[schemars(with = "Option<String>")]
    pub interval: Option<Duration>,
    /// The fraction of the time that verification may spend in the database: 0.01 by default, or 1 if `interval` is set.
    #[serde(default, deserialize_with = "budget")]
    pub budget: Option<f64>,
    /// The average bytes a day that repeated comparisons may read from the database. It takes precedence over `interval`.
    /// By default, tables back off to 24h beyond 50MB, unless `interval` or `budget` is set.
    #[serde(default, deserialize_with = "daily_bytes")]
    pub max_bytes_per_day: Option<Bytes>,
    /// `false` only reports a table that differs, instead of correcting it.
    pub repair: Option<bool>,
    /// The largest fraction of a source table's mirrored rows that a repair may delete: 0.5 by default. Beyond it, the
    /// table stops.
    #[serde(default, deserialize_with = "delete_fraction")]
    pub max_delete_fraction: Option<f64>,
}

impl VerifySpec {
    /// Whether a table that differs is corrected. If verification is off, a pass that is requested only reports by default.
    #[must_use]
    pub fn repairs(self) -> bool {
        self.repair.or(self.enabled).unwrap_or(true)
    }

    /// The largest fraction of a source's rows that a repair may delete. By default, it never deletes most of them.
    #[must_use]
    pub fn delete_fraction_max(self) -> f64 {
        self.max_delete_fraction.unwrap_or(0.5)
    }
}

fn budget<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<f64>, D::Error> {
    fraction(deserializer, 0.0001)
}

fn daily_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Bytes>, D::Error> {
    match Option::<Bytes>::deserialize(deserializer)? {
        Some(Bytes(0)) => Err(D::Error::custom(
            "expected a size above 0; `enabled: false` turns verification off",
        )),
        bytes => Ok(bytes),
    }
}

fn delete_fraction<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<f64>, D::Error> {
    fraction(deserializer, 0.0)
}

fn fraction<'de, D: Deserializer<'de>>(
    deserializer: D,
    minimum: f64,
) -> Result<Option<f64>, D::Error> {
    match Option::<f64>::deserialize(deserializer)? {
        Some(value) if !(minimum..=1.0).contains(&value) => Err(D::Error::custom(format!(
            "expected a number from {minimum} to 1, found {value}"
        ))),
        value => Ok(value),
    }
}
