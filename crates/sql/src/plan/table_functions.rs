//! `table_changes`, `read_files`, `verify_view` and `range`.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::catalog::TableFunctionArgs;
use datafusion::common::ScalarValue;
use datafusion::datasource::ViewTable;
use datafusion::logical_expr::{LogicalPlanBuilder, col, lit};
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, TableFactor,
};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::access::Permission;
use tidegate_query::{FeedBounds, Rows, changes};

use super::Planner;
use super::relations::{Provider, milliseconds};
use crate::catalog::StoredView;
use crate::error::{from_datafusion, invalid, unsupported};
use crate::outcome::rows_of;
use crate::session::settings::{HASHES, RESCUES_DATA};
use crate::sources::{FileOptions, Files, Inference, StreamedRows, scan_of};
use crate::syntax::{Call, Fragment};

/// The table functions that have no options.
const TABLE_FUNCTIONS: [&str; 11] = [
    "current_snapshot_version",
    "explode",
    "explode_outer",
    "inline",
    "inline_outer",
    "last_snapshot_version",
    "posexplode",
    "posexplode_outer",
    "range",
    "table_changes",
    "verify_view",
];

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
            "verify_view" => self.verify_view(&arguments).await?,
            "read_files" | "cloud_files" => {
                self.reads_files = true;
                let mut options = self.file_options(&name, &arguments).await?;
                let files = Files::list(self.context, &options).await?;
                Box::pin(options.infer(&files, Inference::First(usize::MAX))).await?;
                files.rows(&options)?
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
                FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Function(map)))
                    if map.name.to_string().eq_ignore_ascii_case("map") =>
                {
                    let FunctionArguments::List(entries) = map.args else {
                        return Err(invalid("expected map('option', 'value', ...)"));
                    };
                    let entries = Box::pin(self.arguments(entries.args)).await?.positional;
                    let (pairs, []) = entries.as_chunks() else {
                        return Err(invalid("expected a value for each option in map(...)"));
                    };
                    let pairs = pairs
                        .iter()
                        .map(|[name, value]| (name.to_string(), value.to_string()));
                    values.named.extend(pairs);
                }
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

    pub(super) async fn file_options(
        &mut self,
        function: &str,
        arguments: &Arguments,
    ) -> Result<FileOptions> {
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
        if function == "cloud_files" {
            named = FileOptions::auto_loader(named);
        }
        let rescues = self.context.session.flag(RESCUES_DATA) == Some(true);
        let mut options = FileOptions::of(path, &named, rescues, self.settings.file_rules)?;
        options.is_hashed = self.context.session.flag(HASHES) == Some(true);

        // A name such as `export[1]` stands for itself if it exists.
        if options.has_brackets() {
            let path = self.context.session.path(&options.path)?;
            let listed = self.context.engine.host.files(&path).await;
            if listed.is_err_and(|error| error.code() == Code::NotFound) {
                return Ok(options.with_bracket_pattern());
            }
        }
        Ok(options)
    }

    /// What is not supported in a call, whatever its input is.
    pub(crate) async fn check_call(&mut self, call: &Call) -> Result<Vec<Error>> {
        let name = call.name.as_str();
        let Some(relation) = &call.relation else {
            return self.check_function(name).await.map(|()| Vec::new());
        };
        if TABLE_FUNCTIONS.contains(&name) {
            return Ok(Vec::new());
        }
        if !["read_files", "cloud_files"].contains(&name) {
            return Err(unsupported(&format!("table function {name}")));
        }
        let query = self
            .bind(&relation.between("SELECT * FROM ", "")?)?
            .0
            .query()?;
        let relation = query.body.as_select().and_then(|own| own.from.first());
        let Some(TableFactor::Table {
            args: Some(list), ..
        }) = relation.map(|own| &own.relation)
        else {
            return Ok(Vec::new());
        };
        let Arguments {
            positional,
            mut named,
        } = self.arguments(list.args.clone()).await?;
        named.extend(
            positional
                .get(1)
                .map(|own| ("format".to_owned(), own.to_string())),
        );
        let checked = named
            .chunks(1)
            .map(|option| FileOptions::of("", option, false, self.settings.file_rules));
        Ok(checked.filter_map(Result::err).collect())
    }

    /// Some functions exist only as rewrites of a call, so each is looked up by planning calls of it.
    async fn check_function(&mut self, name: &str) -> Result<()> {
        for count in (0..=4).filter(|_| name != "input_file_name") {
            let call = format!("SELECT {name}({})", vec!["NULL"; count].join(", "));
            match self.query(&Fragment::of(&call)?).await {
                Err(error) if is_unknown_function(&error) && count == 4 => {
                    return Err(unsupported(&format!("function {name}"))
                        .with_hint("the manual's page on SQL functions lists the supported ones"));
                }
                Err(error) if is_unknown_function(&error) => {}
                _ => break,
            }
        }
        Ok(())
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
        let description = format!("changes of {table}");
        let rows = StreamedRows::new(description, checked.schema(), vec![Arc::new(open)]);
        self.declared(table, rows).await
    }

    /// Compares a materialized view with the result of its query on the versions that it has read.
    async fn verify_view(&self, arguments: &Arguments) -> Result<StreamedRows> {
        if !matches!(
            (&arguments.positional[..], &arguments.named[..]),
            ([ScalarValue::Utf8(Some(_))], [])
        ) {
            return Err(invalid("expected verify_view('view')"));
        }
        let (view, _) = self.feed_arguments(arguments)?;
        if StoredView::of(&self.reader.resolved(&view).await?.spec)?
            .is_some_and(|stored| stored.is_streaming)
        {
            return Err(unsupported(
                "recomputing a streaming table, whose rows depend on when they arrived",
            ));
        }
        let columns =
            ["version", "row_count", "missing", "unexpected"].map(|name| (name, DataType::Int64));
        let schema = Arc::clone(rows_of(&columns, &[])?.schema());
        let description = format!("comparison of {view}");
        let context = self.context.clone();
        // It runs with the query, so that planning never recurses into another view.
        let comparison = async move {
            let found = context.engine.views.compare(&context, &view).await?;
            let row = json!([found.version, found.rows, found.missing, found.unexpected]);
            rows_of(&columns, &[row]).map(Rows::into_stream)
        };
        Ok(StreamedRows::once(
            description,
            Rows::new(schema, stream::once(comparison).try_flatten()),
        ))
    }

    fn range(&self, bounds: Vec<ScalarValue>) -> Result<Provider> {
        let range = self
            .state
            .table_functions()
            .get("range")
            .ok_or_else(|| unsupported("range"))?;
        let widened = |bound: ScalarValue| match bound.data_type().is_integer() {
            true => bound.cast_to(&DataType::Int64).map(lit),
            false => Ok(lit(bound)),
        };
        let bounds: Result<Vec<_>, _> = bounds.into_iter().map(widened).collect();
        let bounds = bounds.map_err(from_datafusion)?;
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

fn is_unknown_function(error: &Error) -> bool {
    let message = error.to_string().to_ascii_lowercase();
    message.contains("invalid function") || message.contains("unknown function")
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
