//! The spec and the columns of a table or view. Those of a logical view are found by planning its query.

use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt, future, stream};
use tidegate_change::variant::stored_schema;
use tidegate_change::{Kind, Result, TableSpec};
use tidegate_cluster::metadata::SpecSummary;
use tidegate_engine::Reader;
use tidegate_engine::access::Permission;
use tidegate_engine::reader::resolved_spec;

use super::Planner;
use crate::catalog::listing::{CONCURRENT_READS, CatalogEntry, TableType};
use crate::context::Context;
use crate::execution::spawn;
use crate::syntax::{Fragment, quote_name};

/// Whether to plan a logical view. Otherwise it has no columns.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ViewColumns {
    Required,
    /// One unusable view must not keep a tool from listing the others.
    IfUsable,
    Skipped,
}

pub(crate) struct EntryDefinition {
    pub(crate) entry: CatalogEntry,
    pub(crate) spec: Box<TableSpec>,
    /// With their SQL types.
    pub(crate) columns: SchemaRef,
    /// As a client receives them.
    pub(crate) arrow_columns: SchemaRef,
}

impl EntryDefinition {
    /// The caller of the statement must be allowed to inspect the entry.
    pub(crate) async fn load(
        context: &Context,
        reader: &Reader,
        entry: CatalogEntry,
        wanted: ViewColumns,
    ) -> Result<Self> {
        let snapshot = reader.snapshot(&entry.table, None).await?;
        let spec = Box::new(resolved_spec(&entry.table, &snapshot)?.spec);
        let (arrow_columns, columns) = if entry.is_logical_view() {
            let columns = view_columns(context, entry.full_name(), wanted)
                .boxed()
                .await?;
            (stored_schema(&columns), columns)
        } else {
            let stored = snapshot.schema().arrow();
            (Arc::clone(stored), spec.sql_schema(stored)?)
        };
        Ok(Self {
            entry,
            spec,
            columns,
            arrow_columns,
        })
    }

    /// Loads entries in order, except those that are dropped meanwhile.
    pub(crate) fn load_all(
        context: &Context,
        reader: &Reader,
        entries: Vec<CatalogEntry>,
        wanted: ViewColumns,
    ) -> BoxStream<'static, Result<Self>> {
        let shared = Arc::new((context.clone(), reader.clone()));
        let loads = stream::iter(entries).map(move |entry| {
            let shared = Arc::clone(&shared);
            spawn(Box::pin(async move {
                let (context, reader) = &*shared;
                let table = entry.table.clone();
                let loaded = Self::load(context, reader, entry, wanted).boxed().await;
                if loaded.is_err() {
                    let current = context.engine.host.reader().await?;
                    if current.identify(&table).ok() != reader.identify(&table).ok() {
                        return Ok(None);
                    }
                }
                loaded.map(Some)
            }))
        });
        loads
            .buffered(CONCURRENT_READS)
            .try_filter_map(future::ok)
            .boxed()
    }

    pub(crate) fn table_type(&self) -> TableType {
        self.entry.table_type(SpecSummary::from_spec(&self.spec))
    }

    pub(crate) fn comment(&self) -> Option<&String> {
        self.spec.properties.get(SpecSummary::COMMENT)
    }

    /// A history table has none, because it repeats its keys.
    pub(crate) fn primary_key(&self) -> &[String] {
        if self.spec.keeps_history() {
            &[]
        } else {
            &self.spec.keys
        }
    }

    pub(crate) fn primary_key_name(&self) -> String {
        format!("{}_pk", self.entry.name)
    }
}

async fn view_columns(context: &Context, view: &str, wanted: ViewColumns) -> Result<SchemaRef> {
    let mut context = context.clone();
    context.session.views.clear();
    context.session.namespace = Default::default();
    context.plans_only = true;
    context.warnings = Default::default();
    let name = [view.to_owned()];
    let planned = relation_columns(&context, &name).boxed();
    match wanted {
        ViewColumns::Required => planned.await,
        ViewColumns::IfUsable if context.caller.allows(Permission::Read(view)) => {
            match planned.await {
                Err(error) if matches!(error.kind(), Kind::Invalid | Kind::Unsupported) => {
                    Ok(Arc::new(Schema::empty()))
                }
                columns => columns,
            }
        }
        ViewColumns::IfUsable | ViewColumns::Skipped => Ok(Arc::new(Schema::empty())),
    }
}

/// The columns of anything that a query can read by name.
pub(crate) async fn relation_columns(context: &Context, name: &[String]) -> Result<SchemaRef> {
    let parts: Vec<_> = name.iter().map(|part| quote_name(part)).collect();
    let query = Fragment::of(&format!("SELECT * FROM {}", parts.join(".")))?;
    let mut planner = Planner::open(context).await?;
    let plan = planner.describe(&query).await?;
    planner.result_schema(&plan)
}
