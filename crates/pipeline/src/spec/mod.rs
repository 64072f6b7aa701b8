//! The pipeline file, with every kind of source.

#[cfg(test)]
mod checkpoint_tests;
mod mirror_advice;
mod mirror_file;
mod mirror_rerun;
mod sources;
#[cfg(test)]
mod tests;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Error, Result};
use tidegate_source_delta::DeltaSource;
use tidegate_source_files::FileSource;
use tidegate_stream::spec::StreamSpec;

pub use mirror_file::{MirrorFile, MirrorOptions};
pub(crate) use sources::{KINDS, empty_checkpoint, source_of};

use sources::SourceSection;

/// A validated pipeline file.
#[derive(Clone, Debug)]
pub struct PipelineSpec(StreamSpec);

impl Deref for PipelineSpec {
    type Target = StreamSpec;

    fn deref(&self) -> &StreamSpec {
        &self.0
    }
}

impl From<PipelineSpec> for StreamSpec {
    fn from(spec: PipelineSpec) -> Self {
        spec.0
    }
}

/// Parses a pipeline file for the core.
pub(crate) fn parse(text: &str) -> Result<StreamSpec> {
    StreamSpec::from_yaml::<SourceSection>(text)
}

impl PipelineSpec {
    /// Parses YAML or JSON, and runs every check that needs no source.
    ///
    /// # Errors
    /// `INVALID_SPEC`, or the code of the table spec rule that is violated.
    pub fn from_yaml(text: &str) -> Result<Self> {
        parse(text).map(Self)
    }

    /// The JSON Schema of a pipeline file.
    #[must_use]
    pub fn json_schema() -> Value {
        StreamSpec::json_schema::<SourceSection>()
    }

    /// Reads these sources instead of the file's own, if any are given. Files are assumed to be complete.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for several Delta tables.
    pub fn with_sources(mut self, sources: &[String]) -> Result<Self> {
        let is_delta =
            self.format == SourceFormat::Delta || self.section::<DeltaSource>().is_some();
        self.0.source = match sources {
            [] => return Ok(self),
            _ if self.reads_database() => {
                let message = "files cannot replace a database source";
                return Err(Error::new(Code::InvalidArgument, message));
            }
            [table] if is_delta => Arc::new(DeltaSource(table.clone())),
            _ if is_delta => {
                let message = format!("expected one Delta table, found {} sources", sources.len());
                return Err(Error::new(Code::InvalidArgument, message));
            }
            _ => Arc::new(FileSource(sources.to_vec())),
        };
        self.0.reading.settle = Duration::ZERO;
        Ok(self)
    }
}
