//! The list of sources: the fields that select each one in a pipeline file, and their types.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_capture::Dialect;
use tidegate_change::Result;
use tidegate_change::spec::SourceFormat;
use tidegate_decode::FileFormat;
use tidegate_source_database::{DatabaseSection, DatabaseSpec};
use tidegate_source_delta::DeltaSource;
use tidegate_source_files::FileSource;
use tidegate_source_kafka::{KafkaSource, KafkaSpec};
use tidegate_stream::checkpoint::{Checkpoint, Progress};
use tidegate_stream::host::Host;
use tidegate_stream::source::{Cleanup, Source};
use tidegate_stream::spec::{
    ReadSettings, Section, SourceChoice, SourceFields, StreamSpec, Unspecified, duration, invalid,
};

/// Every kind of source.
pub(crate) const KINDS: [Kind; 4] = [
    Kind::of::<KafkaSource>(),
    Kind::of::<DatabaseSpec>(),
    Kind::of::<FileSource>(),
    Kind::of::<DeltaSource>(),
];

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SourceSection {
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
    /// With `false`, a file that has grown or changed is skipped. With `true`, a changed file never stops an append table.
    #[serde(default)]
    #[schemars(with = "bool")]
    allow_overwrites: Option<bool>,
}

fn default_settle() -> Duration {
    Duration::from_secs(2)
}

impl SourceFields for SourceSection {
    fn choose(self) -> Result<SourceChoice> {
        fn source(section: impl Section, format: SourceFormat) -> (Arc<dyn Section>, SourceFormat) {
            (Arc::new(section), format)
        }
        let database = |section: DatabaseSection, dialect| {
            source(section.into_source(dialect), SourceFormat::Postgres)
        };
        let base = self.path.clone();
        let sources = [
            self.kafka
                .map(|spec| source(KafkaSource::new(*spec), SourceFormat::Flat)),
            self.postgres
                .map(|section| database(section, Dialect::Postgres)),
            self.mysql.map(|section| database(section, Dialect::Mysql)),
            self.path
                .map(|path| source(FileSource(vec![path]), SourceFormat::Flat)),
            self.delta
                .map(|table| source(DeltaSource(table), SourceFormat::Delta)),
        ];
        let mut given = sources.into_iter().flatten();
        let (section, default_format) = given
            .next()
            .unwrap_or_else(|| source(Unspecified, SourceFormat::Flat));
        if given.next().is_some() {
            return Err(invalid(
                "source: expected only one of kafka, postgres, mysql, path and delta",
            ));
        }
        let file_format = self.file_format.as_deref().map(FileFormat::from_word);
        Ok(SourceChoice {
            section,
            format: self.format.unwrap_or(default_format),
            reading: ReadSettings {
                base,
                file_format: file_format.transpose()?,
                settle: self.settle,
                allow_overwrites: self.allow_overwrites,
                starting_version: self.starting_version,
                skip_change_commits: self.skip_change_commits,
            },
        })
    }
}

type Release = for<'a> fn(
    &'a Host,
    &'a str,
    &'a Checkpoint,
    Option<&'a StreamSpec>,
    bool,
) -> BoxFuture<'a, Result<Option<Cleanup>>>;

/// The functions of a type that implements [`Source`].
pub(crate) struct Kind {
    /// The source, if a section has this type.
    downcast: fn(&dyn Any) -> Option<&dyn Source>,
    progress: fn() -> Option<Box<dyn Progress>>,
    pub(crate) release: Release,
}

impl Kind {
    const fn of<S: Source>() -> Self {
        Self {
            downcast: |section| Some(section.downcast_ref::<S>()?),
            progress: S::progress,
            release: |host, name, head, spec, force| S::release(host, name, head, spec, force),
        }
    }
}

/// The source of a pipeline.
pub(crate) fn source_of(spec: &StreamSpec) -> &dyn Source {
    let source = KINDS.iter().find_map(|kind| (kind.downcast)(&*spec.source));
    source.unwrap_or(&Unspecified)
}

/// An empty checkpoint with all kinds of source.
pub(crate) fn empty_checkpoint() -> Checkpoint {
    Checkpoint::new(KINDS.iter().filter_map(|kind| (kind.progress)()).collect())
}
