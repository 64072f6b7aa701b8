//! `information_schema`: the catalog as relations, with Databricks' column names.
//!
//! Each catalog has one that describes it, and that of `system` describes all. A scan applies the conditions on names
//! first, and then opens only the tables that its columns need.

mod rows;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::cast::as_boolean_array;
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{DFSchema, Result as PlanResult};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use serde_json::json;
use tidegate_change::Result;
use tidegate_engine::Reader;

use super::definitions::{EntryDefinition, ViewColumns};
use crate::catalog::listing::{
    CatalogEntry, catalogs_of, schemas_of, summarize_public, visible_entries,
};
use crate::catalog::{exists, table_of};
use crate::context::Context;
use crate::error::to_datafusion;
use crate::session::Namespace;
use crate::sources::StreamedRows;
use rows::{NAME_COLUMNS, Subject};

/// One relation of an information schema.
#[derive(Clone)]
pub(crate) struct InformationSchema {
    context: Arc<Context>,
    reader: Reader,
    subject: Subject,
    catalog: String,
}

impl InformationSchema {
    /// The relation with this full name, unless a table or view has it.
    pub(crate) fn find(context: &Context, reader: &Reader, full_name: &str) -> Option<Self> {
        let (Namespace { catalog, schema }, name) = Namespace::of_table(full_name);
        let subject =
            Subject::parse(name).filter(|_| schema.eq_ignore_ascii_case("information_schema"))?;
        (!exists(reader, full_name) && table_of(reader, full_name).is_none()).then(|| Self {
            context: Arc::new(context.clone()),
            reader: reader.clone(),
            subject,
            catalog,
        })
    }

    fn describes(&self, catalog: &str) -> bool {
        self.subject == Subject::Catalogs
            || self.catalog.eq_ignore_ascii_case("system")
            || self.catalog.eq_ignore_ascii_case(catalog)
    }

    fn matching_entries(
        &self,
        state: &dyn Session,
        filters: &[Expr],
    ) -> PlanResult<Vec<CatalogEntry>> {
        let mut entries = visible_entries(&self.reader, &self.context.caller);
        // Planning a view evaluates its constants, which must not plan that view again.
        entries
            .retain(|entry| !self.context.plans_only && self.describes(&entry.namespace.catalog));
        for filter in filters {
            let names: Vec<_> = entries
                .iter()
                .map(|entry| rows::named(entry, json!({})))
                .collect();
            let names = rows::batch(&NAME_COLUMNS, &names).map_err(to_datafusion)?;
            let condition =
                state.create_physical_expr(filter.clone(), &DFSchema::try_from(names.schema())?)?;
            let matches = condition.evaluate(&names)?.into_array(entries.len())?;
            let mut matches = as_boolean_array(&matches)?.iter();
            entries.retain(|_| matches.next() == Some(Some(true)));
        }
        Ok(entries)
    }

    async fn read(
        self,
        entries: Vec<CatalogEntry>,
        reads_comments: bool,
    ) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        let rows = match self.subject {
            Subject::Catalogs => catalogs_of(&entries).iter().map(|name| json!({"catalog_name": name})).collect(),
            Subject::Schemata => schemas_of(&entries)
                .iter()
                .filter(|namespace| self.describes(&namespace.catalog))
                .map(|namespace| json!({"catalog_name": namespace.catalog, "schema_name": namespace.schema}))
                .collect(),
            Subject::Tables => self.tables(entries, reads_comments).await?,
            Subject::Views => return Ok(self.defined(entries, rows::view).await),
            Subject::Columns => return Ok(self.defined(entries, rows::columns).await),
            Subject::TableConstraints => return Ok(self.defined(entries, |table| Ok(Vec::from_iter(rows::keys(table).pop()))).await),
            Subject::KeyColumnUsage => return Ok(self.defined(entries, |table| Ok(rows::keys(table))).await),
        };
        Ok(stream::iter([rows::batch(&self.subject.columns(), &rows)]).boxed())
    }

    async fn tables(
        &self,
        entries: Vec<CatalogEntry>,
        reads_comments: bool,
    ) -> Result<Vec<serde_json::Value>> {
        let listed = summarize_public(&self.reader, entries).await;
        let commented = listed
            .iter()
            .filter(|(_, summary)| reads_comments && summary.has_comment)
            .map(|(entry, _)| entry.clone())
            .collect();
        let mut definitions =
            EntryDefinition::load_all(&self.context, &self.reader, commented, ViewColumns::Skipped);
        let mut comments = BTreeMap::new();
        while let Some(definition) = definitions.try_next().await? {
            comments.insert(
                definition.entry.table.clone(),
                definition.comment().cloned(),
            );
        }
        let rows = listed.iter().map(|(entry, summary)| {
            rows::table(
                entry,
                entry.table_type(*summary),
                comments.remove(&entry.table).flatten(),
            )
        });
        Ok(rows.collect())
    }

    /// One batch for each table or view, which is opened when the query reaches it.
    async fn defined(
        &self,
        entries: Vec<CatalogEntry>,
        describe: fn(&EntryDefinition) -> Result<Vec<serde_json::Value>>,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let mut listed = summarize_public(&self.reader, entries).await;
        listed.retain(|(entry, summary)| {
            self.subject != Subject::Views || !entry.table_type(*summary).is_table()
        });
        let entries = listed.into_iter().map(|(entry, _)| entry).collect();
        let wanted = match self.subject {
            Subject::Columns => ViewColumns::IfUsable,
            _ => ViewColumns::Skipped,
        };
        let columns = self.subject.columns();
        EntryDefinition::load_all(&self.context, &self.reader, entries, wanted)
            .map(move |definition| rows::batch(&columns, &describe(&definition?)?))
            .boxed()
    }

    fn plan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a [usize]>,
        filters: &'a [Expr],
    ) -> BoxFuture<'a, PlanResult<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let (relation, schema) = (self.clone(), self.schema());
            let entries = self.matching_entries(state, filters)?;
            let reads_comments = projection.is_none_or(|read| {
                read.iter()
                    .any(|column| schema.field(*column).name() == "comment")
            });
            let open = move || {
                let batches = relation
                    .clone()
                    .read(entries.clone(), reads_comments)
                    .boxed();
                batches.try_flatten_stream().boxed()
            };
            let rows = StreamedRows::new(format!("{self:?}"), &schema, vec![Arc::new(open)]);
            rows.scan(state, projection, filters, None).await
        })
    }
}

impl fmt::Debug for InformationSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.information_schema: {:?}", self.catalog, self.subject)
    }
}

impl TableProvider for InformationSchema {
    fn schema(&self) -> SchemaRef {
        rows::schema(&self.subject.columns())
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> PlanResult<Vec<TableProviderFilterPushDown>> {
        let needs_more_than_names = |node: &Expr| {
            Ok(match node {
                Expr::Column(column) => !NAME_COLUMNS.contains(&column.name()),
                Expr::ScalarSubquery(_)
                | Expr::InSubquery(_)
                | Expr::Exists(_)
                | Expr::OuterReferenceColumn(..) => true,
                other => other.is_volatile_node(),
            })
        };
        let support = |filter: &&Expr| match filter.exists(needs_more_than_names)? {
            true => Ok(TableProviderFilterPushDown::Unsupported),
            false => Ok(TableProviderFilterPushDown::Inexact),
        };
        filters.iter().map(support).collect()
    }

    fn scan<'a: 'f, 'b: 'f, 'c: 'f, 'd: 'f, 'f>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c [usize]>,
        filters: &'d [Expr],
        _: Option<usize>,
    ) -> BoxFuture<'f, PlanResult<Arc<dyn ExecutionPlan>>> {
        self.plan(state, projection, filters)
    }
}
