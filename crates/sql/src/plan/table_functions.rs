//! `table_changes`, `read_files` and `range`.

use std::sync::Arc;

use datafusion::catalog::TableFunctionArgs;
use datafusion::common::ScalarValue;
use datafusion::datasource::ViewTable;
use datafusion::logical_expr::{LogicalPlanBuilder, col, lit};
use datafusion::sql::sqlparser::ast::{FunctionArg, FunctionArgExpr};
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::{Code, Error, Result};
use tidegate_query::{FeedBounds, Rows, changes};
use tidegate_server::access::Permission;

use super::Planner;
use super::relations::{Provider, milliseconds};
use crate::error::{from_datafusion, invalid, unsupported};
use crate::sources::{FileOptions, StreamedRows, read_files, scan_of};

/// The evaluated arguments of a table function.
#[derive(Default)]
pub(super) struct Arguments {
    positional: Vec<ScalarValue>,
    named: Vec<(String, String)>,
}

impl Planner<'_> {
    pub(super) async fn table_function(
        &mut self,
        name: &str,
        arguments: Vec<FunctionArg>,
    ) -> Result<Provider> {
        let name = name.to_ascii_lowercase();
        if let Some(provided) = self
            .provided
            .get(name.as_str())
            .filter(|_| arguments.is_empty())
        {
            return Ok(Arc::clone(provided));
        }
        let arguments = self.arguments(arguments).await?;
        let rows = match name.as_str() {
            "table_changes" => self.table_changes(&arguments).await?,
            "read_files" | "cloud_files" => {
                let (path, options) = self.file_arguments(&arguments)?;
                read_files(
                    self.context.engine.host.files(&path).await?,
                    &options,
                    usize::MAX,
                )
                .await?
            }
            "range" if arguments.named.is_empty() => return self.range(arguments.positional),
            _ => return Err(unsupported(&format!("table function {name}"))),
        };
        self.remember(&rows.columns);
        Ok(Arc::new(rows))
    }

    pub(super) async fn arguments(&mut self, arguments: Vec<FunctionArg>) -> Result<Arguments> {
        let mut values = Arguments::default();
        for argument in arguments {
            match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => {
                    values.positional.push(self.constant(value).await?);
                }
                FunctionArg::Named {
                    name,
                    arg: FunctionArgExpr::Expr(value),
                    ..
                } => {
                    values
                        .named
                        .push((name.value, self.constant(value).await?.to_string()));
                }
                other => return Err(invalid(format!("expected a constant, found {other}"))),
            }
        }
        Ok(values)
    }

    pub(super) fn file_arguments(&self, arguments: &Arguments) -> Result<(String, FileOptions)> {
        self.context.caller.require(Permission::Admin)?;
        let mut named = arguments.named.clone();
        let path = match arguments.positional.as_slice() {
            [ScalarValue::Utf8(Some(path))] => path,
            [ScalarValue::Utf8(Some(path)), format] => {
                named.push(("format".to_owned(), format.to_string()));
                path
            }
            _ => {
                return Err(invalid(
                    "expected read_files('path' [, option => value ...])",
                ));
            }
        };
        Ok((path.clone(), FileOptions::of(&named)?))
    }

    pub(super) fn feed_arguments(&self, arguments: &Arguments) -> Result<(String, FeedBounds)> {
        let usage = || invalid("expected table_changes('table', start [, end])");
        let ([ScalarValue::Utf8(Some(name)), bounds @ ..], []) =
            (&arguments.positional[..], &arguments.named[..])
        else {
            return Err(usage());
        };
        if bounds.len() > 2 {
            return Err(usage());
        }
        let bound = |value: Option<&ScalarValue>| match value {
            None => Ok((None, None)),
            Some(value) => match value.to_string().parse() {
                Ok(version) if value.data_type().is_integer() => Ok((Some(version), None)),
                _ => milliseconds(value).map(|time| (None, Some(time))),
            },
        };
        let ((start_version, start_timestamp_ms), (end_version, end_timestamp_ms)) =
            (bound(bounds.first())?, bound(bounds.get(1))?);
        let name: Vec<_> = name
            .split('.')
            .map(|part| part.trim_matches('`').to_owned())
            .collect();
        let bounds = FeedBounds {
            start_version,
            start_timestamp_ms,
            end_version,
            end_timestamp_ms,
            allow_out_of_range: false,
        };
        Ok((self.readable(&name)?, bounds))
    }

    async fn table_changes(&mut self, arguments: &Arguments) -> Result<StreamedRows> {
        let (table, bounds) = self.feed_arguments(arguments)?;
        self.feed(&table, bounds).await
    }

    pub(super) async fn feed(
        &mut self,
        table: &str,
        mut bounds: FeedBounds,
    ) -> Result<StreamedRows> {
        let latest = i64::try_from(self.latest(table).await?.snapshot.version.0).ok();
        if bounds.end_version.is_none()
            && bounds.end_timestamp_ms.is_none()
            && bounds.start_version <= latest
        {
            bounds.end_version = latest;
        }
        let log = self.reader.log(table)?;
        let checked = Box::pin(changes(&log, &bounds))
            .await
            .map_err(|error| explained(error).context(format!("table {table}")))?;
        let open = move || {
            let log = log.clone();
            stream::once(async move {
                Box::pin(changes(&log, &bounds))
                    .await
                    .map(Rows::into_stream)
            })
            .try_flatten()
            .boxed()
        };
        Ok(StreamedRows::new(
            format!("changes of {table}"),
            checked.schema(),
            vec![Arc::new(open)],
        ))
    }

    fn range(&self, bounds: Vec<ScalarValue>) -> Result<Provider> {
        let range = self
            .state
            .table_functions()
            .get("range")
            .ok_or_else(|| unsupported("range"))?;
        let bounds: Vec<_> = bounds.into_iter().map(lit).collect();
        let numbers = range
            .create_table_provider_with_args(TableFunctionArgs::new(&bounds, self.state.as_ref()));
        let numbers = scan_of("range".into(), numbers.map_err(from_datafusion)?)?;
        let plan = numbers
            .project([col("value").alias("id")])
            .and_then(LogicalPlanBuilder::build);
        Ok(Arc::new(ViewTable::new(
            plan.map_err(from_datafusion)?,
            None,
        )))
    }
}

/// Replaces the hints that name command-line options.
fn explained(error: Error) -> Error {
    match error.code() {
        Code::NoStart => error.with_hint("use table_changes('table', start [, end])"),
        Code::StartAfterLatest | Code::EndAfterLatest => {
            error.with_hint("DESCRIBE HISTORY lists the versions")
        }
        _ => error,
    }
}
