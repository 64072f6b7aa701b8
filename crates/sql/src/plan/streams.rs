//! The relation that a flow reads incrementally.
//!
//! A flow is planned when it is created, to find its source and its columns, and then for every batch, with the
//! batch in place of that relation. Outside of a flow, a stream cannot be read.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{JoinType, LogicalPlan};
use tidegate_change::{Code, Error, Result};
use tidegate_query::{ChangesStart, FeedBounds, Rows, stream_changes};
use tidegate_server::statements::QueryFiles;

use super::Planner;
use super::relations::Provider;
use super::rewrite::Relation;
use crate::error::unsupported;
use crate::sources::{
    FEED_COLUMNS, FileOptions, StreamedRows, TableRows, inserts_only, read_files,
};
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
    Files {
        path: String,
        options: FileOptions,
    },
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
    opened: Vec<Provider>,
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

    /// Checks that the result does not depend on how the stream is cut into batches.
    pub(crate) fn check(&self, plan: &LogicalPlan) -> Result<()> {
        if self.opened.len() == 1 && self.reads(plan)? == 1 {
            return Ok(());
        }
        let hint = match self.is_named {
            true => "select FROM source",
            false => {
                "mark one relation of the FROM clause with STREAM, and use one flow for each source"
            }
        };
        Err(unsupported("a flow that does not read exactly one stream").with_hint(hint))
    }

    fn reads(&self, plan: &LogicalPlan) -> Result<usize> {
        if let LogicalPlan::TableScan(scan) = plan {
            let is_stream = |provider| {
                self.opened
                    .iter()
                    .any(|stream| Arc::ptr_eq(stream, &provider))
            };
            return match scan.source.get_logical_plan() {
                Some(view) => self.reads(&view),
                None => Ok(source_as_provider(&scan.source).is_ok_and(is_stream).into()),
            };
        }
        let reads = plan
            .inputs()
            .into_iter()
            .map(|input| self.reads(input))
            .collect::<Result<Vec<_>>>()?;
        let is_row_wise = match plan {
            LogicalPlan::Projection(_)
            | LogicalPlan::Filter(_)
            | LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Unnest(_) => true,
            LogicalPlan::Join(join) => match join.join_type {
                JoinType::Inner => true,
                JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti => {
                    reads.last() == Some(&0)
                }
                JoinType::Right => reads.first() == Some(&0),
                _ => false,
            },
            _ => false,
        };
        match reads.iter().sum() {
            count if count == 0 || is_row_wise => Ok(count),
            _ => Err(unsupported("an operation across the rows of a stream (aggregate, window, DISTINCT, sort, LIMIT, UNION or outer join)")
                .with_hint("a flow can filter, compute columns and join lookup tables; AUTO CDC deduplicates by itself")),
        }
    }
}

impl Planner<'_> {
    pub(super) async fn stream(&mut self, relation: Relation) -> Result<Provider> {
        let source = match self.streams.is_named {
            true => None,
            false => Some(self.stream_source(relation).await?),
        };
        self.streams.source.clone_from(&source);
        let rows = match (self.streams.input.clone(), source) {
            (
                Some(input),
                Some(StreamSource::Table {
                    table,
                    is_feed: false,
                    ..
                }),
            ) => inserts_only(&table, &input)?,
            (Some(input), _) => input,
            (None, Some(StreamSource::Files { path, options })) => {
                self.file_columns(path, options).await?
            }
            (
                None,
                Some(StreamSource::Table {
                    table,
                    is_feed: true,
                    ..
                }),
            ) => {
                let log = self.reader.log(&table)?;
                let rows: Rows = Box::pin(stream_changes(&log, ChangesStart::Table, false))
                    .await?
                    .rows;
                StreamedRows::once(format!("changes of {table}"), rows)
            }
            (None, Some(StreamSource::Table { table, .. })) => {
                let scan = self.latest(&table).await?;
                self.remember(scan.snapshot.schema().arrow());
                return Ok(self.opened(Arc::new(TableRows::visible(table, scan))));
            }
            (None, None) => return Err(unsupported("source outside of a pipeline")),
        };
        self.remember(&rows.columns);
        Ok(self.opened(Arc::new(rows)))
    }

    /// The columns of streamed files. They are inferred once, because processed files may be archived.
    async fn file_columns(
        &mut self,
        path: String,
        mut options: FileOptions,
    ) -> Result<StreamedRows> {
        let properties = self
            .streams
            .target_properties
            .as_ref()
            .ok_or_else(outside_of_flow)?;
        let stored = properties
            .get(&columns_property(&path))
            .filter(|_| !options.is_fixed);
        stored.map_or(Ok(()), |stored| options.recall(stored))?;
        let files = match options.is_fixed || (stored.is_some() && !self.streams.reads_all_files) {
            true => QueryFiles::local(Vec::new()),
            false => self
                .context
                .engine
                .host
                .files(&path)
                .await
                .map_err(|error| match error.code() {
                    Code::NotFound => error.with_hint(
                        "add a file to infer the columns from, or specify schema => '...'",
                    ),
                    _ => error,
                })?,
        };
        let sampled = if self.streams.reads_all_files {
            usize::MAX
        } else {
            SAMPLED_FILES
        };
        let rows = read_files(files, &options, sampled).await?;
        options.pin(&rows.columns)?;
        self.streams.source = Some(StreamSource::Files { path, options });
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
            let is_feed = self.streams.wants_feed || !relation.options.is_empty();
            return Ok(StreamSource::Table {
                table: self.readable(&relation.name)?,
                is_feed,
                start: None,
            });
        };
        let arguments = self.arguments(arguments).await?;
        match relation.name.join(".").to_ascii_lowercase().as_str() {
            "read_files" | "cloud_files" => self
                .file_arguments(&arguments)
                .map(|(path, options)| StreamSource::Files { path, options }),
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
