//! The relation that a flow reads incrementally.
//!
//! A flow is planned when it is created, to find its source and its columns, and then for every batch, with the
//! batch in place of that relation. Outside of a flow, a stream cannot be read.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{Field, Schema};
use datafusion::logical_expr::LogicalPlan;
use tidegate_change::{Code, Error, Result};
use tidegate_query::{ChangesStart, FeedBounds, Rows, stream_changes};

use super::Planner;
use super::relations::Provider;
use super::rewrite::Relation;
use crate::error::unsupported;
use crate::sources::{FEED_COLUMNS, FileOptions, Files, Inference, StreamedRows, inserts_only};
use crate::syntax::Fragment;

/// The name of the batch in a pipeline's `transform`.
const INPUT_NAME: &str = "source";

/// Files from which a flow infers its columns; later batches can add more.
const SAMPLED_FILES: usize = 100;

#[derive(Clone, Debug)]
pub(crate) enum StreamSource {
    Table {
        table: String,
        is_feed: bool,
        start: Option<i64>,
    },
    Files(Box<FileOptions>),
}

#[derive(Default)]
pub(crate) struct Streams {
    /// The batch, while a transform is planned.
    pub(crate) input: Option<StreamedRows>,
    /// Whether `STREAM(view)` means the view's first relation, because none is marked itself.
    pub(crate) is_implicit: bool,
    /// Whether the next relation is the stream.
    pub(crate) takes_next: bool,
    /// Whether the statement uses a column of the change feed, so that `STREAM(table)` means its feed.
    pub(crate) wants_feed: bool,
    /// Whether the stream is called `source`.
    pub(crate) is_named: bool,
    /// The properties of the target, while a flow is created.
    pub(crate) target_properties: Option<BTreeMap<String, String>>,
    /// Whether columns are inferred from all files, because the known ones did not suffice.
    pub(crate) reads_all_files: bool,
    pub(crate) source: Option<StreamSource>,
    /// Whether some stream is files or a change feed, which cannot be read again from its start.
    pub(crate) has_transient_source: bool,
    pub(super) opened: Vec<Provider>,
    /// The views with expectations, and their queries.
    pub(crate) tested: Vec<(Provider, LogicalPlan)>,
}

/// The table property that holds the inferred columns of a directory.
pub(crate) fn columns_property(path: &str) -> String {
    format!("source.{path}.columns")
}

pub(super) fn outside_of_flow() -> Error {
    unsupported("STREAM outside of a continuous flow")
        .with_hint("remove STREAM to read what exists now")
}

impl Streams {
    pub(crate) fn note(&mut self, fragment: &Fragment) {
        self.wants_feed |= FEED_COLUMNS.iter().any(|column| fragment.mentions(column));
    }

    pub(super) fn selects(&mut self, relation: &Relation) -> bool {
        let is_called = |name: &str| relation.name.join(".").eq_ignore_ascii_case(name);
        if self.is_named {
            return is_called(INPUT_NAME);
        }
        std::mem::take(&mut self.takes_next) || relation.is_stream || is_called("cloud_files")
    }
}

/// A table stores `_change_type` as `source_change_type`, and so on. Returns the columns with their first names.
fn with_feed_names(columns: &Schema) -> Schema {
    let fields = columns.fields().iter().map(|field| {
        let name = field.name().strip_prefix("source");
        let name = name
            .filter(|own| FEED_COLUMNS.contains(own))
            .unwrap_or_else(|| field.name());
        Field::new(name, field.data_type().clone(), true)
    });
    Schema::new(fields.collect::<Vec<_>>())
}

impl Planner<'_> {
    pub(crate) fn check_no_stream(&self) -> Result<()> {
        self.streams
            .source
            .as_ref()
            .map_or(Ok(()), |_| Err(outside_of_flow()))
    }

    pub(super) async fn stream(&mut self, relation: Relation) -> Result<Provider> {
        let source = match self.streams.is_named {
            true => None,
            false => Some(self.stream_source(relation).await?),
        };
        let appended = match &source {
            Some(StreamSource::Table {
                table,
                is_feed: false,
                ..
            }) => Some(table.clone()),
            _ => None,
        };
        if let Some(table) = appended
            .clone()
            .filter(|_| self.context.reads_streams_whole)
        {
            return self.current(table).await;
        }
        self.streams.source.clone_from(&source);
        self.streams.has_transient_source |= appended.is_none();
        let mut rows = match (self.streams.input.clone(), &appended, source) {
            (Some(input), Some(table), _) => inserts_only(table, &input)?,
            (Some(input), None, _) => input,
            (None, Some(table), _) => {
                let columns = self.table_columns(table).await?;
                StreamedRows::new(
                    format!("inserts into {table}"),
                    &Arc::new(columns),
                    Vec::new(),
                )
            }
            (None, _, Some(StreamSource::Files(options))) => self.file_columns(*options).await?,
            (None, _, Some(StreamSource::Table { table, .. })) => {
                let log = self.reader.log(&table)?;
                let rows: Rows = Box::pin(stream_changes(&log, ChangesStart::Table, false))
                    .await?
                    .rows;
                StreamedRows::once(format!("changes of {table}"), rows)
            }
            (None, _, None) => return Err(unsupported("source outside of a pipeline")),
        };
        if appended.is_some() && self.streams.wants_feed {
            rows.columns = Arc::new(with_feed_names(&rows.columns));
        }
        self.remember(&rows.columns);
        Ok(self.opened(Arc::new(rows)))
    }

    async fn table_columns(&mut self, table: &str) -> Result<Schema> {
        match self.context.assumed.get(&table.to_ascii_lowercase()) {
            Some(columns) => Ok(columns.as_ref().clone()),
            None => Ok(self
                .latest(table)
                .await?
                .snapshot
                .schema()
                .arrow()
                .as_ref()
                .clone()),
        }
    }

    /// The columns of streamed files. They are inferred once, because processed files may be archived.
    async fn file_columns(&mut self, mut options: FileOptions) -> Result<StreamedRows> {
        let properties = self.streams.target_properties.as_ref();
        let stored = properties
            .ok_or_else(outside_of_flow)?
            .get(&columns_property(&options.origin()));
        let stored = stored.filter(|_| !options.is_fixed);
        stored.map_or(Ok(()), |stored| options.recall(stored))?;
        if !options.is_fixed && (stored.is_none() || self.streams.reads_all_files) {
            let inference = match self.streams.reads_all_files {
                true => Inference::First(usize::MAX),
                false => Inference::First(SAMPLED_FILES),
            };
            let files = Files::list(&*self.context.engine.host, &options).await;
            let files = files.map_err(|error| match error.code() {
                Code::NotFound => error
                    .with_hint("add a file to infer the columns from, or specify schema => '...'"),
                _ => error,
            })?;
            Box::pin(options.infer(&files, inference)).await?;
        }
        let rows = Files::of(&[], &options)?.rows(&options)?;
        self.streams.source = Some(StreamSource::Files(Box::new(options)));
        Ok(rows)
    }

    fn opened(&mut self, stream: Provider) -> Provider {
        self.streams.opened.push(Arc::clone(&stream));
        stream
    }

    async fn stream_source(&mut self, relation: Relation) -> Result<StreamSource> {
        let Some(arguments) = relation.arguments else {
            for option in &relation.options {
                if !option
                    .to_string()
                    .replace('\'', "")
                    .eq_ignore_ascii_case("readChangeFeed = true")
                {
                    return Err(unsupported(&format!("stream option {option}")));
                }
            }
            let table = self.readable(&relation.name)?;
            let mut is_feed = !relation.options.is_empty();
            // A table that stores the columns of another feed provides those.
            if self.streams.wants_feed && !is_feed {
                let columns = self.table_columns(&table).await?;
                is_feed = !with_feed_names(&columns)
                    .fields()
                    .iter()
                    .any(|own| FEED_COLUMNS.contains(&own.name().as_str()));
            }
            return Ok(StreamSource::Table {
                table,
                is_feed,
                start: None,
            });
        };
        let arguments = self.arguments(arguments).await?;
        match relation.name.join(".").to_ascii_lowercase().as_str() {
            name @ ("read_files" | "cloud_files") => Ok(StreamSource::Files(Box::new(
                self.file_options(name, &arguments)?,
            ))),
            "table_changes" => match self.feed_arguments(&arguments)? {
                (
                    table,
                    FeedBounds {
                        start_version: start,
                        start_timestamp_ms: None,
                        end_version: None,
                        end_timestamp_ms: None,
                        ..
                    },
                ) => Ok(StreamSource::Table {
                    table,
                    is_feed: true,
                    start,
                }),
                _ => Err(unsupported(
                    "a timestamp or an end in a streamed table_changes()",
                )),
            },
            name => Err(unsupported(&format!("table function {name} as a stream"))),
        }
    }
}
