//! The `source` section of a pipeline file. Each source parses its own part, and the core sees it as a [`Section`].

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use tidegate_change::spec::{ResolvedSpec, SourceFormat};
use tidegate_change::{Error, Result, TableSpec};
use tidegate_decode::FileFormat;

use super::{Target, invalid};

/// What a source delivers, which decides the settings that its tables may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// The file leaves the source to the command line.
    Unspecified,
    /// Messages of a broker.
    Messages,
    /// Files in directories.
    Files,
    /// The rows and changes of one table.
    Table,
    /// The tables of a database, with their definitions.
    Database,
}

/// The settings of one source.
pub trait Section: Any + Debug + Send + Sync {
    /// What the source delivers.
    fn content(&self) -> Content;

    /// A short description for status output, without secrets.
    fn describe(&self) -> String;

    /// Runs every check that needs no connection.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    fn validate(&self, format: SourceFormat) -> Result<()>;

    /// The paths and object store URLs that it reads, which a node must allow.
    fn locations(&self) -> &[String] {
        &[]
    }

    /// Whether it logs in with tokens that it must request or sign.
    fn uses_tokens(&self) -> bool {
        false
    }

    /// Rejects table settings that contradict what the source supplies.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    fn check_table(&self, _spec: &TableSpec, _target: &Target) -> Result<()> {
        Ok(())
    }

    /// Adds a hint to the error of a table that rejected the settings in the pipeline file.
    fn explain_alter(&self, error: Error, _stored: &ResolvedSpec, _spec: &TableSpec) -> Error {
        error
    }
}

/// The fields of `source`, among them one for each kind of source.
pub trait SourceFields: DeserializeOwned + JsonSchema {
    /// The source that the fields select.
    ///
    /// # Errors
    /// `INVALID_SPEC` if they select several.
    fn choose(self) -> Result<SourceChoice>;
}

/// The parsed `source` section.
#[derive(Debug)]
pub struct SourceChoice {
    pub section: Arc<dyn Section>,
    pub format: SourceFormat,
    pub reading: ReadSettings,
}

/// The settings that also apply to a source that the command line names.
#[derive(Clone, Debug, Default)]
pub struct ReadSettings {
    /// The file's own `source.path`, even if the command line names other sources.
    pub base: Option<String>,
    pub file_format: Option<FileFormat>,
    /// How long a file or object must be unchanged before it is read.
    pub settle: Duration,
    /// Whether a file that has changed is always applied, or never. By default, that depends on the change.
    pub allow_overwrites: Option<bool>,
    /// The first version of a Delta source to read, instead of its snapshot.
    pub starting_version: Option<u64>,
    /// Whether versions of a Delta source that update or delete rows are left out.
    pub skip_change_commits: bool,
}

/// Rejects the formats that belong to one kind of source, and that files and messages cannot have.
///
/// # Errors
/// `INVALID_SPEC`.
pub fn check_event_format(format: SourceFormat) -> Result<()> {
    match format {
        SourceFormat::Postgres => Err(invalid(
            "source.format: database requires source.postgres or source.mysql",
        )),
        SourceFormat::Delta => Err(invalid("source.format: delta requires source.delta")),
        _ => Ok(()),
    }
}

/// The source of a file that leaves it to the command line.
#[derive(Debug)]
pub struct Unspecified;

impl Unspecified {
    /// The error of an operation that needs the source.
    #[must_use]
    pub fn error() -> Error {
        invalid("source: expected one of kafka, postgres, mysql, path and delta")
            .with_hint("add one to the file, or pass files to `pipeline apply`")
    }
}

impl Section for Unspecified {
    fn content(&self) -> Content {
        Content::Unspecified
    }

    fn describe(&self) -> String {
        String::new()
    }

    fn validate(&self, format: SourceFormat) -> Result<()> {
        match format {
            SourceFormat::Delta => Ok(()),
            _ => check_event_format(format),
        }
    }
}
