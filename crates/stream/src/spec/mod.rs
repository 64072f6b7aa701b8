//! The pipeline file: one source, a trigger, and rules that map source tables to target tables.

mod database;
mod duration;
mod exports;
mod kafka;
mod polling;
mod relocation;
mod rules;
mod schema;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_capture::Dialect;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Error, Result, yaml};
use tidegate_decode::FileFormat;

pub(crate) use database::DatabaseSpec;
pub use database::MirrorFile;
pub(crate) use exports::{Export, ExportNames};
pub(crate) use kafka::{KafkaSpec, RegistrySpec, Start, is_secret, resolve};
pub(crate) use polling::PollSpec;
pub use relocation::{Relocated, resolve_path};
pub(crate) use rules::{Target, is_merged, pattern};

use database::DatabaseSection;
use polling::VerifySpec;
use rules::{Fields, Rule};

const FILE_BYTES_MAX: usize = 256 << 10;
const NAME_BYTES_MAX: usize = 200;

/// A validated pipeline file.
#[derive(Clone, Debug)]
pub struct PipelineSpec {
    name: String,
    /// The file as JSON, without the comments, which might contain secrets.
    pub(crate) json: String,
    pub(crate) source: Source,
    /// The file's own `source.path`, even if the command line names other sources.
    pub(crate) base: Option<String>,
    pub(crate) format: SourceFormat,
    pub(crate) file_format: Option<FileFormat>,
    /// How long a file or object must be unchanged before it is read.
    pub(crate) settle: Duration,
    /// The first version of a Delta source to read, instead of its snapshot.
    pub(crate) starting_version: Option<u64>,
    /// Whether versions of a Delta source that update or delete rows are left out.
    pub(crate) skip_change_commits: bool,
    pub(crate) trigger: Trigger,
    pub(crate) verify: Option<VerifySpec>,
    defaults: Fields,
    rules: Vec<Rule>,
    /// The tables that exist, with their sources if those are known; see [`Self::keeping_names`].
    kept_names: BTreeMap<String, BTreeSet<String>>,
}

/// Where events come from.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// The file leaves it to the command line.
    Unspecified,
    Kafka(Box<KafkaSpec>),
    Database(Box<DatabaseSpec>),
    Files(Vec<String>),
    Delta(String),
}

/// When a batch ends.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Trigger {
    /// How often a batch is committed, or the source is polled.
    #[serde(with = "duration")]
    #[schemars(with = "String")]
    pub(crate) interval: Duration,
    /// Most Kafka records in a batch, which also ends when its read buffer is full. For a database, most rows in a
    /// chunk of a copy; a batch ends at the first commit after this many changes, or after 256 MiB.
    pub(crate) max_events: NonZeroUsize,
    /// Most files in a batch. A batch also ends at 1 GiB; files are never divided.
    pub(crate) max_files: NonZeroUsize,
}

impl Default for Trigger {
    fn default() -> Self {
        let count = |count| NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN);
        Self {
            interval: Duration::from_secs(1),
            max_events: count(1_000_000),
            max_files: count(1_000),
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(title = "Tidegate pipeline file")]
struct Document {
    /// The pipeline's name. Positions are stored under it. A new name reads the source from the start.
    name: String,
    /// Exactly one of `postgres`, `mysql`, `kafka`, `path` and `delta`, unless the command names the source.
    source: SourceSection,
    #[serde(default)]
    trigger: Trigger,
    verify: Option<VerifySpec>,
    /// Table spec fields for all tables.
    #[serde(default)]
    defaults: Fields,
    /// Which source tables are written to which tables. Entries that give the same name are merged, and later ones
    /// win.
    tables: Vec<Fields>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SourceSection {
    /// The event format: `flat` by default, or `delta` for a Delta table. Its options go under `defaults.source`.
    format: Option<SourceFormat>,
    /// Kafka topics.
    kafka: Option<Box<KafkaSpec>>,
    /// A PostgreSQL database.
    postgres: Option<DatabaseSection>,
    /// A MySQL or MariaDB database.
    mysql: Option<DatabaseSection>,
    /// A directory or object store prefix in which files arrive.
    path: Option<String>,
    /// A Delta table.
    delta: Option<String>,
    /// The first version of a Delta source to read, instead of its snapshot.
    starting_version: Option<u64>,
    /// Skip the versions of a Delta source that update or delete rows.
    #[serde(default)]
    skip_change_commits: bool,
    /// `jsonl`, `csv`, `parquet` or `avro`. Detected by default.
    file_format: Option<String>,
    /// How long a file must be unchanged before it is read.
    #[serde(default = "default_settle", with = "duration")]
    #[schemars(with = "String")]
    settle: Duration,
}

fn default_settle() -> Duration {
    Duration::from_secs(2)
}

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::InvalidSpec, message)
}

impl PipelineSpec {
    /// Parses YAML or JSON, and runs every check that needs no source.
    ///
    /// # Errors
    /// `INVALID_SPEC`, or the code of the table spec rule that is violated.
    pub fn from_yaml(text: &str) -> Result<Self> {
        if text.len() > FILE_BYTES_MAX {
            return Err(invalid("the pipeline file is larger than 256 KiB"));
        }
        let document: Document = yaml::read("the pipeline file", Code::InvalidSpec, text)?;
        let json: serde_json::Value = yaml::read("the pipeline file", Code::InvalidSpec, text)?;
        document.check_fields()?;
        let section = document.source;
        let base = section.path.clone();
        let mut sources = [
            section
                .kafka
                .map(|own| (Source::Kafka(own), SourceFormat::Flat)),
            section
                .postgres
                .map(|own| own.into_source(Dialect::Postgres)),
            section.mysql.map(|own| own.into_source(Dialect::Mysql)),
            section
                .path
                .map(|own| (Source::Files(vec![own]), SourceFormat::Flat)),
            section
                .delta
                .map(|own| (Source::Delta(own), SourceFormat::Delta)),
        ]
        .into_iter()
        .flatten();
        let (source, format) = sources
            .next()
            .unwrap_or((Source::Unspecified, SourceFormat::Flat));
        if sources.next().is_some() {
            return Err(invalid(
                "source: expected only one of kafka, postgres, mysql, path and delta",
            ));
        }
        let spec = Self {
            name: document.name,
            json: json.to_string(),
            base,
            source,
            format: section.format.unwrap_or(format),
            file_format: section
                .file_format
                .as_deref()
                .map(FileFormat::from_word)
                .transpose()?,
            settle: section.settle,
            starting_version: section.starting_version,
            skip_change_commits: section.skip_change_commits,
            trigger: document.trigger,
            verify: document.verify,
            kept_names: BTreeMap::new(),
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

    /// Reads these sources instead of the file's own, if any are given. Files are assumed to be complete.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for several Delta tables.
    pub fn with_sources(mut self, sources: &[String]) -> Result<Self> {
        let is_delta =
            self.format == SourceFormat::Delta || matches!(self.source, Source::Delta(_));
        self.source = match sources {
            [] => return Ok(self),
            _ if self.reads_database() => {
                let message = "files cannot replace a database source";
                return Err(Error::new(Code::InvalidArgument, message));
            }
            [table] if is_delta => Source::Delta(table.clone()),
            _ if is_delta => {
                let message = format!("expected one Delta table, found {} sources", sources.len());
                return Err(Error::new(Code::InvalidArgument, message));
            }
            _ => Source::Files(sources.to_vec()),
        };
        self.settle = Duration::ZERO;
        Ok(self)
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
        if self.verify.is_some() && !self.reads_database() {
            return Err(invalid("verify requires source.postgres or source.mysql"));
        }
        match (&self.source, self.format) {
            (Source::Delta(_), SourceFormat::Delta | SourceFormat::Flat) => {}
            (Source::Delta(_), format) => {
                return Err(invalid(format!(
                    "source.format: expected delta or flat for a Delta table, found {format}"
                )));
            }
            (Source::Database(database), SourceFormat::Postgres) => database.validate()?,
            (Source::Database(_), _) => {
                return Err(invalid(
                    "source.format cannot be used with a database source",
                ));
            }
            (_, SourceFormat::Postgres) => {
                return Err(invalid(
                    "source.format: database requires source.postgres or source.mysql",
                ));
            }
            (Source::Kafka(_) | Source::Files(_), SourceFormat::Delta) => {
                return Err(invalid("source.format: delta requires source.delta"));
            }
            (Source::Kafka(kafka), _) => kafka.validate()?,
            (Source::Files(_) | Source::Unspecified, _) => {}
        }
        self.validate_rules()
    }
}

impl Source {
    /// A short description for status output.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Unspecified => String::new(),
            Self::Kafka(kafka) => format!("kafka {}", kafka.topics.join(", ")),
            Self::Database(database) => database.describe(),
            Self::Files(paths) => match paths.as_slice() {
                [path] => format!("path {path}"),
                _ => format!("{} paths", paths.len()),
            },
            Self::Delta(table) => format!("delta {table}"),
        }
    }

    pub(crate) fn missing() -> Error {
        invalid("source: expected one of kafka, postgres, mysql, path and delta")
            .with_hint("add one to the file, or pass files to `pipeline apply`")
    }
}
