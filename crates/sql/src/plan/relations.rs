//! Opens the relations of a query. Every table is authorized here, before it is looked up.

use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use datafusion::datasource::ViewTable;
use datafusion::sql::sqlparser::ast::{Expr, TableVersion as AsOf};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use tidegate_change::{Code, Error, Result, TableVersion, Warning, WarningCode, types};
use tidegate_engine::access::Permission;
use tidegate_engine::lineage;
use tidegate_engine::views::ViewSurvey;
use tidegate_query::Scan;

use super::external::{is_location, location};
use super::rewrite::Relation;
use super::{InformationSchema, Planner};
use crate::catalog::{history, table_of};
use crate::error::{at, from_datafusion, invalid, unsupported};
use crate::session::find_view;
use crate::sources::{StreamedRows, TableRows, inserts_only, with_variants};
use crate::syntax::HISTORY;

/// Relations of one statement, those of its views included.
const RELATIONS_MAX: usize = 500;

pub(super) type Provider = Arc<dyn TableProvider>;

impl Planner<'_> {
    pub(super) fn relation(&mut self, relation: Relation) -> BoxFuture<'_, Result<Provider>> {
        Box::pin(async move {
            let start = relation.start;
            self.open_relation(relation)
                .await
                .map_err(|error| at(start, error))
        })
    }

    async fn open_relation(&mut self, relation: Relation) -> Result<Provider> {
        self.relations += 1;
        if self.relations > RELATIONS_MAX {
            return Err(invalid(format!(
                "the statement reads more than {RELATIONS_MAX} relations"
            )));
        }
        let is_call = relation.arguments.is_some();
        let view = find_view(&self.views, &relation.name).filter(|_| !is_call);
        let view = view.map(|(name, view)| (name.clone(), view.clone()));
        let name = self.namespace.table(&relation.name, &self.reader);
        let stored_view = table_of(&self.reader, &name).filter(|_| !is_call && view.is_none());
        let is_view = view.is_some() || stored_view.is_some();
        let is_stream = !is_view && self.streams.selects(&relation);
        let is_table = !is_view && !is_call;
        if relation.version.is_some() && (!is_table || is_stream) {
            return Err(unsupported("time travel on a view, a function or a stream"));
        }
        let takes_options = is_table && is_stream;
        if !takes_options && !relation.options.is_empty() {
            return Err(unsupported("WITH (...) on anything but STREAM(table)"));
        }
        self.is_repeatable &= !is_call && relation.version.is_none();
        self.streams.takes_next |= is_view && relation.is_stream && self.streams.is_implicit;
        if let Some((name, view)) = view {
            return Ok(Arc::new(ViewTable::new(
                self.view(&name, &view).await?,
                None,
            )));
        }
        if let Some(table) = stored_view {
            self.context.caller.require(Permission::Read(&name))?;
            return Ok(Arc::new(ViewTable::new(
                self.stored_view(&name, &table).await?,
                None,
            )));
        }
        if is_stream {
            return self.stream(relation).await;
        }
        if let Some(arguments) = relation.arguments {
            let rows = self
                .table_function(&relation.name.join("."), arguments)
                .await?;
            return Ok(if self.streams.hooks_functions {
                self.streams.hooked(rows)
            } else {
                rows
            });
        }
        if let ([marker, name @ ..], None) = (relation.name.as_slice(), &relation.version)
            && marker == HISTORY
        {
            return self.history(name).await;
        }
        if relation.version.is_none()
            && let Some(catalog) = InformationSchema::find(self.context, &self.reader, &name)
        {
            self.is_repeatable = false;
            self.reads_catalog = true;
            self.remember(&catalog.schema());
            return Ok(Arc::new(catalog));
        }
        let table = self.readable(&relation.name)?;
        let Some(as_of) = relation.version else {
            return self.current(table).await;
        };
        let version = self.version(&table, as_of).await?;
        let scan = self.scan(&table, Some(version)).await?;
        self.remember(scan.snapshot.schema().arrow());
        Ok(Arc::new(TableRows::visible(table, scan)?))
    }

    /// The latest rows of a table.
    pub(super) async fn current(&mut self, table: String) -> Result<Provider> {
        if let Some(columns) = self.context.assumed.get(&table.to_ascii_lowercase()) {
            self.remember(columns);
            return Ok(Arc::new(StreamedRows::new(table, columns, Vec::new())));
        }
        if is_location(&table) {
            let rows = inserts_only(&table, &self.external_inserts(&table).await?)?;
            self.remember(&rows.columns);
            return Ok(Arc::new(rows));
        }
        let scan = self.latest(&table).await?;
        self.warn_of_outdated_view(&table, &scan).await?;
        self.remember(scan.snapshot.schema().arrow());
        Ok(Arc::new(TableRows::visible(table, scan)?))
    }

    /// Gives the rows of a table's feed what the table declares: its variants, and how its text compares.
    pub(super) async fn declared(
        &mut self,
        table: &str,
        mut rows: StreamedRows,
    ) -> Result<StreamedRows> {
        if !is_location(table)
            && !self
                .context
                .assumed
                .contains_key(&table.to_ascii_lowercase())
        {
            let scan = self.latest(table).await?;
            rows.columns = with_variants(&scan, &rows.columns)?;
            rows.table = Some((table.to_owned(), scan.snapshot));
        }
        Ok(rows)
    }

    /// Warns if a view lacks changes of its inputs until someone corrects an error.
    async fn warn_of_outdated_view(&self, table: &str, scan: &Scan) -> Result<()> {
        // Flows and automatic refreshes have no caller to warn.
        let has_caller = !self.context.is_triggered && self.streams.input.is_none();
        if !has_caller || !scan.snapshot.domains.contains_key(lineage::DOMAIN) {
            return Ok(());
        }
        let mut survey = match self.context.engine.host.node() {
            Some(node) => node.embedded().view_survey(),
            None => ViewSurvey::of_obstacles(self.reader.clone()),
        };
        if let Some(status) = Box::pin(survey.obstacle(table)).await? {
            let code = if status.state.is_failing() {
                WarningCode::ViewFailed
            } else {
                WarningCode::ViewWaiting
            };
            let message = format!("the rows may be out of date; {status}");
            self.context.warnings.add_once(Warning::new(code, message));
        }
        Ok(())
    }

    async fn history(&mut self, name: &[String]) -> Result<Provider> {
        self.is_repeatable = false;
        let table = self.namespace.table(name, &self.reader);
        self.context.caller.require(Permission::Inspect(&table))?;
        let mut rows = Box::pin(history(&self.reader, &table, None)).await?;
        self.remember(rows.schema());
        let versions = rows.next_batch().await?;
        let open = move || stream::iter(versions.clone().map(Ok)).boxed();
        Ok(Arc::new(StreamedRows::new(
            format!("history of {table}"),
            rows.schema(),
            vec![Arc::new(open)],
        )))
    }

    /// The name or the location of a table that the caller may read.
    pub(super) fn readable(&self, name: &[String]) -> Result<String> {
        if let Some(location) = location(name) {
            self.context.caller.require(Permission::Admin)?;
            return Ok(location);
        }
        let table = self.namespace.table(name, &self.reader);
        self.context.caller.require(Permission::Read(&table))?;
        if is_location(&table) {
            let error = Error::new(
                Code::TableNotFound,
                format!("table {table}: does not exist"),
            );
            return Err(error.with_hint("read a path with read_files('path') or delta.`path`"));
        }
        Ok(table)
    }

    pub(crate) async fn latest(&mut self, table: &str) -> Result<Scan> {
        if let Some(scan) = self.pinned.get(table) {
            return Ok(scan.clone());
        }
        let scan = match &mut self.consistent {
            Some(read) if !is_location(table) => Box::pin(read.scan(&self.reader, table)).await?,
            _ => self.scan(table, None).await?,
        };
        self.pinned.insert(table.to_owned(), scan.clone());
        Ok(scan)
    }

    async fn scan(&self, table: &str, version: Option<TableVersion>) -> Result<Scan> {
        if is_location(table) {
            return Err(unsupported(
                "time travel or a range of changes of delta.`path`",
            ));
        }
        self.reader.scan(table, version).await
    }

    async fn version(&mut self, table: &str, as_of: AsOf) -> Result<TableVersion> {
        match as_of {
            AsOf::VersionAsOf(version) => {
                let number = version.to_string().parse().map(TableVersion);
                number.map_err(|_| {
                    Error::new(
                        Code::InvalidVersion,
                        format!("expected a version number, found {version}"),
                    )
                })
            }
            AsOf::TimestampAsOf(time) | AsOf::ForSystemTimeAsOf(time) => {
                self.version_at(table, time).await
            }
            _ => Err(unsupported("this form of time travel")),
        }
    }

    pub(crate) async fn version_at(&mut self, table: &str, time: Expr) -> Result<TableVersion> {
        let time_ms = milliseconds(&self.constant(time).await?)?;
        let version = self.reader.log(table)?.version_at(time_ms).await;
        version.map_err(|error| error.context(format!("table {table}")))
    }

    /// Notes how a relation spells its columns.
    pub(super) fn remember(&mut self, schema: &Schema) {
        for field in schema.fields() {
            self.columns.insert(field.name().to_ascii_lowercase());
            self.spellings
                .entry(field.name().to_ascii_lowercase())
                .or_insert_with(|| field.name().clone());
        }
    }
}

/// A timestamp, a date or their text, as milliseconds since the epoch.
pub(super) fn milliseconds(value: &ScalarValue) -> Result<i64> {
    match value
        .cast_to(&types::timestamp_utc())
        .map_err(from_datafusion)?
    {
        ScalarValue::TimestampMicrosecond(Some(micros), _) if !value.data_type().is_numeric() => {
            Ok(micros.div_euclid(1000))
        }
        _ => Err(Error::new(
            Code::InvalidVersion,
            format!("expected a timestamp, found {value}"),
        )),
    }
}
