//! The relations that a flow reads incrementally.
//!
//! A flow is planned when it is created, to find its sources and its columns, and then for every batch, with the
//! batch in place of one of them. Outside of a flow, a stream cannot be read.

mod lookups;
pub(super) mod new_rows;
pub(super) mod order;
pub(super) mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{Field, Schema};
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_delta::cdc::CHANGE_TYPE;
use tidegate_query::{ChangesStart, FeedBounds, stream_changes};

use super::Planner;
use super::expectations::TestedView;
use super::external::is_location;
use super::relations::Provider;
use super::rewrite::Relation;
use super::stream_options::StreamOptions;
use crate::error::unsupported;
use crate::sources::{FEED_COLUMNS, FileOptions, Files, Inference, StreamedRows, inserts_only};
use crate::syntax::Fragment;
pub(crate) use versions::Continuation;

/// The name of the batch in a pipeline's `transform`.
const INPUT_NAME: &str = "source";

/// Files from which a flow infers its columns; later batches can add more.
const SAMPLED_FILES: usize = 100;

#[derive(Clone, Debug)]
pub(crate) enum StreamSource {
    Table(String, StreamOptions),
    Files(Box<FileOptions>),
}

impl StreamSource {
    /// Whether it is a table of this lake whose rows are exactly those that the stream has delivered.
    pub(crate) fn is_whole_table(&self) -> bool {
        matches!(self, Self::Table(table, own) if *own == StreamOptions::default() && !is_location(table))
    }
}

/// What a stream holds while a batch is transformed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    Batch,
    /// All rows of its table, because the batch is joined with it.
    Joined,
    /// No rows. Files have the columns of these options.
    Empty(Option<Box<FileOptions>>),
}

/// Replaces the rows of a feed. It gets the number of the feed in its query, and the position of `_change_type`.
type FeedHook = Arc<dyn Fn(usize, usize, &StreamedRows) -> StreamedRows + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct Streams {
    /// The batch, while a transform is planned.
    pub(crate) input: Option<StreamedRows>,
    /// Whether the batch is too large to be kept for a second scan.
    pub(crate) is_read_once: bool,
    /// The role of each stream in a transform that has several, in the order in which they are opened.
    pub(crate) roles: Vec<Role>,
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
    /// The stream that was met last, even if it could not be opened.
    pub(crate) source: Option<StreamSource>,
    /// The source of each of `opened`, unless the stream is called `source`.
    pub(crate) sources: Vec<StreamSource>,
    pub(super) opened: Vec<Provider>,
    /// The views with expectations.
    pub(crate) tested: Vec<(Provider, Arc<TestedView>)>,
    /// Applies to each stream that has the column `_change_type`.
    pub(crate) feed_hook: Option<FeedHook>,
    /// Whether it also applies to table functions that are not streamed.
    pub(crate) hooks_functions: bool,
    hooked_count: usize,
}

pub(super) fn outside_of_flow() -> Error {
    unsupported("STREAM outside of a continuous flow")
        .with_hint("remove STREAM to read what exists now")
}

impl Streams {
    pub(crate) fn note(&mut self, fragment: &Fragment) {
        self.wants_feed |= FEED_COLUMNS.iter().any(|column| fragment.mentions(column));
    }

    /// Whether `feed_hook` has applied to a relation.
    pub(crate) fn has_feed(&self) -> bool {
        self.hooked_count > 0
    }

    pub(super) fn hooked(&mut self, relation: Provider) -> Provider {
        if let Some(hook) = &self.feed_hook
            && let Some(rows) = relation.downcast_ref::<StreamedRows>()
            && let Ok(column) = rows.columns.index_of(CHANGE_TYPE)
        {
            let replaced = hook(self.hooked_count, column, rows);
            self.hooked_count += 1;
            return Arc::new(replaced);
        }
        relation
    }

    /// The relation that holds the batch.
    pub(super) fn batch(&self) -> Option<&Provider> {
        let active = self
            .roles
            .iter()
            .position(|role| matches!(role, Role::Batch));
        self.opened.get(active.unwrap_or_default())
    }

    pub(crate) fn has_table(&self, name: &str) -> bool {
        self.sources
            .iter()
            .any(|source| matches!(source, StreamSource::Table(table, _) if table == name))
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
        if self.streams.is_named {
            let rows = self.streams.input.clone();
            let rows = rows.ok_or_else(|| unsupported("source outside of a pipeline"))?;
            self.remember(&rows.columns);
            return Ok(self.opened(Arc::new(rows)));
        }
        let source = self.stream_source(relation).await?;
        if self.context.reads_streams_whole {
            let rows = Box::pin(self.whole_stream(source.clone())).await?;
            self.streams.sources.push(source);
            return Ok(self.opened(rows));
        }
        self.streams.source = Some(source.clone());
        let role = self.streams.roles.get(self.streams.opened.len()).cloned();
        let batch = self.streams.input.clone();
        let batch = batch.filter(|_| matches!(role, None | Some(Role::Batch)));
        let (rows, source) = match (source, batch, role) {
            (StreamSource::Table(table, options), _, Some(Role::Joined)) => {
                let rows = self.current(table.clone()).await?;
                self.streams
                    .sources
                    .push(StreamSource::Table(table, options));
                return Ok(self.opened(rows));
            }
            (StreamSource::Table(table, options), batch, _) => {
                let rows = Box::pin(self.table_stream(&table, options, batch)).await?;
                (rows, StreamSource::Table(table, options))
            }
            (source, Some(batch), _) => (batch, source),
            (source, None, Some(Role::Empty(Some(options)))) => (
                Files::of(self.context, &[], &options)?.rows(&options)?,
                source,
            ),
            (StreamSource::Files(options), None, _) => {
                let options = self.file_columns(*options).await?;
                let rows = Files::of(self.context, &[], &options)?.rows(&options)?;
                (rows, StreamSource::Files(Box::new(options)))
            }
        };
        self.streams.sources.push(source);
        self.remember(&rows.columns);
        Ok(self.opened(Arc::new(rows)))
    }

    /// A batch of a table's feed as the query sees it, or else its columns.
    async fn table_stream(
        &mut self,
        table: &str,
        options: StreamOptions,
        batch: Option<StreamedRows>,
    ) -> Result<StreamedRows> {
        let mut rows = match (batch, options.is_feed) {
            (Some(batch), true) => batch,
            (Some(batch), false) => inserts_only(table, &batch)?,
            (None, true) => {
                let columns = self.rows_as_changes(table).await?.columns;
                StreamedRows::new(format!("changes of {table}"), &columns, Vec::new())
            }
            (None, false) => {
                let columns = Arc::new(self.table_columns(table).await?);
                StreamedRows::new(format!("inserts into {table}"), &columns, Vec::new())
            }
        };
        rows = self.declared(table, rows).await?;
        if !options.is_feed && self.streams.wants_feed {
            rows.columns = Arc::new(with_feed_names(&rows.columns));
        }
        Ok(rows)
    }

    /// All that a new stream would deliver now.
    async fn whole_stream(&mut self, source: StreamSource) -> Result<Provider> {
        let rows = match source {
            StreamSource::Files(mut options) => {
                let files = Files::list(self.context, &options).await?;
                Box::pin(options.infer(&files, Inference::First(usize::MAX))).await?;
                files.rows(&options)?
            }
            StreamSource::Table(table, options) => {
                let changes = match options.start {
                    None if !options.is_feed => return self.current(table).await,
                    None => self.rows_as_changes(&table).await?,
                    Some(_) if options.skips_changes => {
                        return Err(unsupported(
                            "ONCE with startingVersion and skipChangeCommits",
                        ));
                    }
                    start_version => {
                        let bounds = FeedBounds {
                            start_version,
                            ..FeedBounds::default()
                        };
                        self.feed(&table, bounds).await?
                    }
                };
                self.table_stream(&table, options, Some(changes)).await?
            }
        };
        self.remember(&rows.columns);
        Ok(Arc::new(rows))
    }

    async fn rows_as_changes(&mut self, table: &str) -> Result<StreamedRows> {
        if is_location(table) {
            return self.external_inserts(table).await;
        }
        let log = self.reader.log(table)?;
        let changes = Box::pin(stream_changes(&log, ChangesStart::Table, false)).await?;
        Ok(StreamedRows::once(
            format!("changes of {table}"),
            changes.rows,
        ))
    }

    async fn table_columns(&mut self, table: &str) -> Result<Schema> {
        if is_location(table) {
            let rows = inserts_only(table, &self.external_inserts(table).await?)?;
            return Ok(rows.columns.as_ref().clone());
        }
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
    async fn file_columns(&mut self, mut options: FileOptions) -> Result<FileOptions> {
        let properties = self.streams.target_properties.as_ref();
        let stored = properties
            .ok_or_else(outside_of_flow)?
            .get(&TableSpec::columns_property(&options.origin()));
        let stored = stored.filter(|_| !options.is_fixed);
        stored.map_or(Ok(()), |stored| options.recall(stored))?;
        if !options.is_fixed && (stored.is_none() || self.streams.reads_all_files) {
            let inference = match self.streams.reads_all_files {
                true => Inference::First(usize::MAX),
                false => Inference::First(SAMPLED_FILES),
            };
            let files = Files::list(self.context, &options).await;
            let files = files.map_err(|error| match error.code() {
                Code::NotFound => error
                    .with_hint("add a file to infer the columns from, or specify schema => '...'"),
                _ => error,
            })?;
            Box::pin(options.infer(&files, inference)).await?;
        }
        Ok(options)
    }

    fn opened(&mut self, stream: Provider) -> Provider {
        let stream = self.streams.hooked(stream);
        self.streams.opened.push(Arc::clone(&stream));
        stream
    }

    async fn stream_source(&mut self, relation: Relation) -> Result<StreamSource> {
        let Some(arguments) = relation.arguments else {
            let mut options = StreamOptions::parse(&relation.options)?;
            let table = self.readable(&relation.name)?;
            // A table that stores the columns of another feed provides those.
            if self.streams.wants_feed && !options.is_feed && !options.skips_changes {
                let columns = self.table_columns(&table).await?;
                options.is_feed = !with_feed_names(&columns)
                    .fields()
                    .iter()
                    .any(|own| FEED_COLUMNS.contains(&own.name().as_str()));
            }
            options.skips_changes &= !options.is_feed;
            return Ok(StreamSource::Table(table, options));
        };
        let arguments = self.arguments(arguments).await?;
        match relation.name.join(".").to_ascii_lowercase().as_str() {
            name @ ("read_files" | "cloud_files") => Ok(StreamSource::Files(Box::new(
                self.file_options(name, &arguments).await?.for_stream(),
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
                ) => Ok(StreamSource::Table(
                    table,
                    StreamOptions {
                        is_feed: true,
                        start,
                        skips_changes: false,
                    },
                )),
                _ => Err(unsupported(
                    "a timestamp or an end in a streamed table_changes()",
                )),
            },
            name => Err(unsupported(&format!("table function {name} as a stream"))),
        }
    }
}
