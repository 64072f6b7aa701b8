//! The pipeline file: one source, a trigger, and rules that map source tables to target tables.

mod column_names;
mod dialects;
mod differences;
pub mod duration;
mod exports;
mod notify;
mod polling;
mod relocation;
mod rules;
mod schema;
mod secrets;
mod section;
mod spelling;
mod table_names;
mod target;
mod views;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_change::spec::{Dialect, SourceFormat};
use tidegate_change::{Code, Error, Result, yaml};

pub use dialects::REVISION;
pub use differences::changed_fields;
pub use exports::{Export, ExportNames};
pub use notify::{NotifyFormat, NotifySpec};
pub use polling::{PollSpec, VerifySpec};
pub use relocation::{Relocated, is_location, local_path, resolve_path};
pub use rules::{literal_pattern, match_line, pattern};
pub use secrets::{is_bare_login_module, is_secret, resolve};
pub use section::{
    Content, ReadSettings, Section, SourceChoice, SourceFields, Unspecified, check_event_format,
};
pub use target::{Target, is_plain};
pub use tidegate_privacy::pipeline::{Layers, keep_hidden};
pub use views::ViewSpec;

use rules::{Fields, Rule, SourcePattern};

const FILE_BYTES_MAX: usize = 256 << 10;
const NAME_BYTES_MAX: usize = 200;
/// Each file of a batch takes memory, so their number stays limited.
const PACED_FILES_MAX: usize = 10_000;

/// A validated pipeline file, as the core and the sources see it.
#[derive(Clone, Debug)]
pub struct StreamSpec {
    name: String,
    /// The file as JSON, without the comments, which might contain secrets.
    pub json: String,
    /// A setting in which YAML has read a column's name as a boolean.
    pub(crate) boolean_name: Option<&'static str>,
    pub source: Arc<dyn Section>,
    pub format: SourceFormat,
    pub reading: ReadSettings,
    pub trigger: Trigger,
    /// Whether the file has `trigger.interval` or `trigger.max_interval`.
    pub(crate) sets_interval: bool,
    /// Most rows in a chunk of a database copy. Unless the file sets `trigger.max_events`, only its bytes are limited.
    pub chunk_rows_max: usize,
    pub verify: Option<VerifySpec>,
    pub notify: Option<NotifySpec>,
    pub views: Vec<ViewSpec>,
    defaults: Fields,
    rules: Vec<Rule>,
    exclusions: Vec<SourcePattern>,
    /// The tables that exist, with their sources if those are known; see [`Self::keeping_names`].
    kept_names: BTreeMap<String, BTreeSet<String>>,
    /// Empty for a database, whose new tables always get distinct names.
    table_names: table_names::TableNames,
    /// The dialect of a new table whose settings name none.
    default_dialect: Dialect,
    /// Whether the stored pipeline was consulted, and has Spark's dialect as that default.
    pub(crate) defaults_to_spark: bool,
    /// The dialects of the existing tables that may have a `filter`.
    kept_dialects: BTreeMap<String, Dialect>,
}

/// When a batch ends.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Trigger {
    /// How often a batch is committed, or the source is polled.
    #[serde(with = "duration")]
    #[schemars(with = "String")]
    pub interval: Duration,
    /// Lets the interval grow up to this duration while commits are expensive, as they are on large tables. A batch can
    /// then spool 1 GiB to disk, `max_events` is unlimited by default, and `max_files` defaults to 10,000.
    #[serde(
        deserialize_with = "duration::optional",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "String")]
    pub max_interval: Option<Duration>,
    /// Most Kafka records in a batch, which also ends when its read buffer is full. A database's batch ends at the first
    /// commit after this many changes, or after 256 MiB. If it is set, it also limits the rows in a chunk of a copy.
    pub max_events: NonZeroUsize,
    /// Most files in a batch. A batch also ends at 1 GiB; files are never divided.
    pub max_files: NonZeroUsize,
}

impl Trigger {
    /// The longest time between two triggers.
    #[must_use]
    pub fn longest_interval(&self) -> Duration {
        self.max_interval.unwrap_or(self.interval)
    }

    /// Whether the interval may grow.
    #[must_use]
    pub fn is_paced(&self) -> bool {
        self.longest_interval() > self.interval
    }

    /// The interval of a paced pipeline while something waits for its commit.
    #[must_use]
    pub fn shortest_interval(&self) -> Duration {
        self.interval.min(Self::default().interval)
    }

    /// Raises the limits that the file's section omits, because they would end a paced batch early.
    fn with_paced_defaults(mut self, section: &serde_json::Value) -> Self {
        if self.is_paced() && section.get("max_events").is_none() {
            self.max_events = NonZeroUsize::MAX;
        }
        if self.is_paced() && section.get("max_files").is_none() {
            self.max_files = NonZeroUsize::new(PACED_FILES_MAX).unwrap_or(self.max_files);
        }
        self
    }
}

impl Default for Trigger {
    fn default() -> Self {
        let count = |count| NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN);
        Self {
            interval: Duration::from_secs(1),
            max_interval: None,
            max_events: count(1_000_000),
            max_files: count(1_000),
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(title = "Tidegate pipeline file")]
struct Document<S> {
    /// The pipeline's name. Positions are stored under it. A new name reads the source from the start.
    name: String,
    /// Exactly one of `postgres`, `mysql`, `kafka`, `path` and `delta`, unless the command names the source.
    source: S,
    #[serde(default)]
    trigger: Trigger,
    verify: Option<VerifySpec>,
    notify: Option<NotifySpec>,
    /// Table spec fields for all tables.
    #[serde(default)]
    defaults: Fields,
    /// Which source tables are written to which tables. Entries that give the same name are merged, and later ones
    /// win.
    tables: Vec<Fields>,
    /// Patterns, written like `match`, for source tables that are left out even if an entry matches them.
    #[serde(default)]
    exclude: Vec<String>,
    /// Materialized views that the pipeline keeps current.
    #[serde(default)]
    views: Vec<ViewSpec>,
    /// Only a stored file has this field; see [`dialects`].
    #[serde(default, rename = "revision")]
    #[schemars(skip)]
    _revision: Option<u32>,
}

pub fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::InvalidSpec, message)
}

impl StreamSpec {
    /// Parses YAML or JSON with the `source` section `S`, and runs every check that needs no source.
    ///
    /// # Errors
    /// `INVALID_SPEC`, or the code of the table spec rule that is violated.
    pub fn from_yaml<S: SourceFields>(text: &str) -> Result<Self> {
        if text.len() > FILE_BYTES_MAX {
            return Err(invalid("the pipeline file is larger than 256 KiB"));
        }
        let mut document: Document<S> = yaml::read("the pipeline file", Code::InvalidSpec, text)?;
        let mut json: serde_json::Value = yaml::read("the pipeline file", Code::InvalidSpec, text)?;
        document.check_fields()?;
        spelling::restore(text, &mut json)?;
        if column_names::restore(text, &mut document.defaults, &mut document.tables) {
            json["defaults"] = document.defaults.clone().into();
            json["tables"] = document.tables.clone().into();
        }
        let choice = document.source.choose()?;
        let spec = Self {
            name: document.name,
            json: json.to_string(),
            boolean_name: column_names::setting_with_boolean_name(&json),
            source: choice.section,
            format: choice.format,
            reading: choice.reading,
            trigger: document.trigger.with_paced_defaults(&json["trigger"]),
            sets_interval: ["/trigger/interval", "/trigger/max_interval"]
                .iter()
                .any(|pointer| json.pointer(pointer).is_some()),
            chunk_rows_max: json
                .pointer("/trigger/max_events")
                .map_or(usize::MAX, |_| document.trigger.max_events.get()),
            verify: document.verify,
            notify: document.notify,
            views: document.views,
            exclusions: document
                .exclude
                .iter()
                .map(|text| SourcePattern::new(text))
                .collect::<Result<_>>()?,
            kept_names: BTreeMap::new(),
            table_names: table_names::TableNames::default(),
            default_dialect: Dialect::default(),
            defaults_to_spark: false,
            kept_dialects: BTreeMap::new(),
            defaults: document.defaults,
            rules: document
                .tables
                .into_iter()
                .map(Rule::parse)
                .collect::<Result<_>>()?,
        };
        spec.validate()?;
        Ok(spec)
    }

    /// The pipeline's name. Progress is stored under it.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The source's settings, if they have this type.
    #[must_use]
    pub fn section<T: Section>(&self) -> Option<&T> {
        (&*self.source as &dyn Any).downcast_ref()
    }

    /// Whether the source is a database, whose settings and grants can be checked.
    #[must_use]
    pub fn reads_database(&self) -> bool {
        self.source.content() == Content::Database
    }

    fn validate(&self) -> Result<()> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        let name = &self.name;
        if !(1..=NAME_BYTES_MAX).contains(&name.len())
            || name.starts_with('.')
            || !name.chars().all(allowed)
        {
            return Err(invalid(
                "name: expected 1 to 200 letters, digits, `_`, `-` or inner dots",
            ));
        }
        if self.trigger.interval < Duration::from_millis(10) {
            return Err(invalid("trigger.interval: expected at least 10ms"));
        }
        if self.trigger.longest_interval() < self.trigger.interval {
            let interval = humantime::format_duration(self.trigger.interval);
            return Err(invalid(format!(
                "trigger.max_interval: expected at least trigger.interval, which is {interval}"
            )));
        }
        if self.verify.is_some() && !self.reads_database() {
            return Err(invalid("verify requires source.postgres or source.mysql"));
        }
        self.source.validate(self.format)?;
        self.validate_rules()
    }
}
