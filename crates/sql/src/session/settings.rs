//! `SET key = value`: the parameters of a script, and the Spark settings that change what a statement does.

use tidegate_change::spec::FeedMode;
use tidegate_change::{ReadConsistency, Result, TableSpec};

use crate::error::{invalid, unsupported};
use crate::names::{ANSI, DOUBLE_QUOTES, FILE_RULES};
use crate::session::Session;
use crate::session::known_settings::{canonical_name, check, tuning_warning};
use crate::settings::{FileRules, Settings};
use crate::syntax::statement::{Inspection, Statement};

/// Whether file sources have the column `_rescued_data`.
pub(crate) const RESCUES_DATA: &str = "tidegate.rescuedData";
/// Followed by a lowercase table name: whether the flows into that table have different clauses.
pub(crate) const MIXED_FLOWS: &str = "tidegate.mixedFlows.";
/// Whether every `MERGE` and `INSERT` evolves the schema.
pub(crate) const EVOLVES_SCHEMA: &str = "spark.databricks.delta.schema.autoMerge.enabled";
/// Whether the script computes hashes, which depend on the width of an inferred integer.
pub(crate) const HASHES: &str = "tidegate.computesHashes";
/// Whether `VACUUM` rejects a shorter retention than the table's.
pub(crate) const CHECKS_RETENTION: &str = "spark.databricks.delta.retentionDurationCheck.enabled";
pub(super) const DEFAULT_FEED: &str =
    "spark.databricks.delta.properties.defaults.enableChangeDataFeed";
pub(super) const DEFAULT_ROW_TRACKING: &str =
    "spark.databricks.delta.properties.defaults.enableRowTracking";
pub(crate) const SUBSTITUTES: &str = "spark.sql.variable.substitute";
/// Which versions of mirrored tables a `SELECT` reads.
pub(super) const READ_CONSISTENCY: &str = "tidegate.readConsistency";
pub(super) const TIME_ZONE: &str = "spark.sql.session.timeZone";
/// Whether `INSERT OVERWRITE` replaces only the partitions that receive rows.
pub(super) const OVERWRITE_MODE: &str = "spark.sql.sources.partitionOverwriteMode";
/// Whether `CREATE OR REPLACE MATERIALIZED VIEW` also replaces a table.
pub(crate) const REPLACES_TABLES: &str = "tidegate.materializedViews.replaceTables";
/// Whether the `SCHEDULE` clause of a definition counts.
pub(crate) const SCHEDULES: &str = "tidegate.schedules";

/// The settings that a definition depends on, with their defaults.
const OF_DEFINITIONS: [(&str, &str); 6] = [
    (ANSI, "true"),
    (DOUBLE_QUOTES, "false"),
    (FILE_RULES, "warn"),
    (SCHEDULES, "true"),
    (DEFAULT_FEED, "false"),
    (DEFAULT_ROW_TRACKING, "false"),
];

/// The names and values of the settings that a definition depends on.
pub(crate) type DefinitionSettings = Vec<(&'static str, String)>;

/// Parses what follows `SET`. The value is the text as written, with any quotes.
pub(crate) fn parse(text: &str) -> Result<Statement> {
    let zone = text
        .split_at_checked("TIME ZONE".len())
        .filter(|(words, _)| words.eq_ignore_ascii_case("TIME ZONE"));
    let (key, value) = match (zone, text.split_once('=')) {
        (Some((_, zone)), _) => (TIME_ZONE, zone),
        (None, Some((key, value))) => (key.trim().trim_matches(['`', '\'', '"']), value),
        (None, None) if !text.is_empty() && !text.contains(char::is_whitespace) => {
            return Ok(Statement::Inspect(Inspection::Setting(text.to_owned())));
        }
        (None, None) => ("", text),
    };
    if key.is_empty() || key.contains(char::is_whitespace) {
        return Err(invalid("expected SET key = value"));
    }
    check(key, value.trim())?;
    Ok(Statement::Set {
        key: key.to_owned(),
        value: Some(value.trim().to_owned()),
    })
}

/// Parses what follows `RESET`.
pub(crate) fn parse_reset(text: &str) -> Result<Statement> {
    let key = text.trim_matches('`');
    if key.is_empty() || key.contains(char::is_whitespace) {
        return Err(unsupported("RESET without exactly one name").with_hint("use RESET key"));
    }
    Ok(Statement::Set {
        key: key.to_owned(),
        value: None,
    })
}

pub(super) fn unquoted(value: &str) -> &str {
    value.trim().trim_matches(['\'', '"'])
}

impl Settings {
    /// The statements that change other settings into these.
    pub(crate) fn statements_after(self, other: Self) -> Vec<String> {
        let mut statements = Vec::new();
        if self.is_ansi_off != other.is_ansi_off {
            statements.push(format!("SET {ANSI} = {};", !self.is_ansi_off));
        }
        if self.file_rules != other.file_rules {
            statements.push(format!(
                "SET {FILE_RULES} = {};",
                serde_json::json!(self.file_rules)
            ));
        }
        statements
    }
}

impl Session {
    /// Stores a setting, or else restores its value at the start of the session. Returns what that does.
    pub(crate) fn set(&mut self, key: &str, value: Option<&str>) -> String {
        let name = canonical_name(key);
        let Some(value) = value else {
            match self.configured.get(&name) {
                Some(initial) => self.settings.insert(name, initial.clone()),
                None => self.settings.remove(&name),
            };
            return format!("reset {key}");
        };
        self.settings.insert(name, value.to_owned());
        tuning_warning(key).unwrap_or_else(|| format!("set {key}"))
    }

    pub(crate) fn overwrites_dynamically(&self) -> bool {
        let mode = self.settings.get(OVERWRITE_MODE);
        mode.is_some_and(|mode| unquoted(mode).eq_ignore_ascii_case("dynamic"))
    }

    pub(crate) fn query_settings(&self) -> Settings {
        let value = |key: &str| self.settings.get(key).map(|value| unquoted(value));
        Settings {
            is_ansi_off: value(ANSI).is_some_and(|value| value.eq_ignore_ascii_case("false")),
            file_rules: value(FILE_RULES)
                .and_then(FileRules::parse)
                .unwrap_or_default(),
        }
    }

    /// None unless the session has set it.
    pub(crate) fn read_consistency(&self) -> Result<Option<ReadConsistency>> {
        let value = self.settings.get(READ_CONSISTENCY);
        value.map(|value| unquoted(value).parse()).transpose()
    }

    /// Whether double quotes enclose names. As in Spark, that also needs ANSI mode.
    pub(crate) fn has_double_quoted_names(&self) -> bool {
        self.flag(DOUBLE_QUOTES) == Some(true) && !self.query_settings().is_ansi_off
    }

    pub(crate) fn definition_settings(&self) -> DefinitionSettings {
        let value = |key: &str, default: &str| {
            self.settings
                .get(key)
                .map_or(default, String::as_str)
                .to_owned()
        };
        OF_DEFINITIONS
            .iter()
            .map(|(key, default)| (*key, value(key, default)))
            .collect()
    }

    /// Whether new tables record their change feed, unless their properties decide.
    pub(crate) fn records_feeds(&self) -> bool {
        [DEFAULT_FEED, DEFAULT_ROW_TRACKING]
            .iter()
            .any(|key| self.flag(key) == Some(true))
    }

    /// The spec of a new table, before its own clauses are applied.
    pub(crate) fn with_table_defaults(&self, mut spec: TableSpec) -> TableSpec {
        self.query_settings().ansi().store(&mut spec);
        if self.records_feeds() {
            spec.change_data_feed = FeedMode::True;
        }
        spec
    }

    /// The value of a boolean setting.
    pub(crate) fn flag(&self, key: &str) -> Option<bool> {
        let value = self.settings.get(key)?;
        Some(unquoted(value).eq_ignore_ascii_case("true"))
    }
}
