//! Queries to DataFusion plans.
//!
//! `rewrite` walks the syntax tree: it collects the relations and rejects the `clauses` that DataFusion would drop.
//! `relations` authorizes and opens them, `catalog` hands them to DataFusion, and `results` runs the plan.
//!
//! Names are case-insensitive: plans use lowercase names, and results get the original spelling back.

mod catalog;
mod clauses;
mod columns;
pub(crate) mod comparisons;
mod deduplication;
pub(crate) mod definitions;
mod expectations;
mod external;
mod from_items;
mod incremental;
mod information_schema;
pub(crate) mod lineage;
mod operators;
mod ordering;
mod relations;
mod results;
mod rewrite;
mod size;
mod spellings;
mod state;
mod stream_options;
pub(crate) mod streams;
mod table_functions;
mod transactions;
mod variables;
mod views;

pub(crate) use results::Executor;
pub(crate) use state::session_state;
pub(crate) use transactions::ReadPurpose;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::DFSchema;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::sqlparser::ast;
use futures::future::BoxFuture;
use tidegate_change::{Error, Result};
use tidegate_engine::Reader;
use tidegate_expression::spark::ColumnOrigins;
use tidegate_pipeline::derived::ConsistentRead;
use tidegate_query::Scan;

use crate::context::Context;
use crate::session::{Namespace, View};
use crate::settings::Settings;
use crate::syntax::Fragment;
use catalog::Catalog;
pub(crate) use columns::first_column;
pub(crate) use incremental::{Destination, Shape};
pub(crate) use information_schema::InformationSchema;
use rewrite::Rewriter;
use spellings::{Scope, Spellings};
use streams::Streams;
pub(crate) use variables::assign;

/// Plans the queries and expressions of one statement.
pub(crate) struct Planner<'a> {
    context: &'a Context,
    pub(crate) reader: Reader,
    pub(crate) state: Box<SessionState>,
    /// The version of each table that the statement reads, so that it reads only one.
    pub(crate) pinned: HashMap<String, Scan>,
    /// Waits until those versions are ready, if the consistency asks for that.
    pub(crate) consistent: Option<ConsistentRead<'a>>,
    /// Whether those versions were chosen so that the tables of each mirror agree.
    is_aligned: bool,
    /// Why some of them are not the latest, and so may lack a column.
    earlier_cause: Option<Error>,
    /// Table functions without arguments that the statement provides.
    pub(crate) provided: HashMap<&'static str, Arc<dyn TableProvider>>,
    pub(crate) streams: Streams,
    /// The temporary views of the session that the statement reads.
    pub(crate) used_views: BTreeMap<String, View>,
    /// The temporary views in scope: those of the session, or those that a permanent view stores.
    views: Cow<'a, BTreeMap<String, View>>,
    namespace: Namespace,
    /// Those of the session, or those that the view or flow in scope stores.
    pub(crate) settings: Settings,
    /// Whether it reads nothing but the `pinned` versions.
    is_repeatable: bool,
    /// Whether it reads `information_schema`, whose rows depend on the caller's roles.
    pub(crate) reads_catalog: bool,
    /// Whether it reads files or a Delta table by its path, whose changes trigger no view.
    pub(crate) reads_files: bool,
    /// Whether it calls a function such as `now()` or `rand()`.
    has_varying_calls: bool,
    /// The lowercase columns of all relations.
    columns: HashSet<String>,
    open_views: Vec<String>,
    relations: usize,
    /// The spelling of result columns, by lowercase name.
    spellings: Spellings,
    /// The origins of the columns that a statement's expressions can read.
    pub(crate) origins: ColumnOrigins,
}

impl<'a> Planner<'a> {
    pub(crate) async fn open(context: &'a Context) -> Result<Self> {
        let reader = context.engine.host.reader().await?;
        let mut state = Box::new(context.engine.state.as_ref().clone());
        state.mark_start_execution();
        Ok(Self {
            context,
            reader,
            state,
            pinned: HashMap::new(),
            consistent: None,
            is_aligned: false,
            earlier_cause: None,
            provided: HashMap::new(),
            streams: Streams::default(),
            used_views: BTreeMap::new(),
            views: Cow::Borrowed(&context.session.views),
            namespace: context.session.namespace.clone(),
            settings: context.session.query_settings(),
            is_repeatable: true,
            reads_catalog: false,
            reads_files: false,
            has_varying_calls: false,
            columns: HashSet::new(),
            open_views: Vec::new(),
            relations: 0,
            spellings: HashMap::new(),
            origins: ColumnOrigins::default(),
        })
    }

    /// Plans a query that writes nothing, at the versions that `tidegate.readConsistency` chooses.
    pub(crate) async fn for_reading(
        context: &'a Context,
        query: &Fragment,
    ) -> Result<(Self, LogicalPlan)> {
        let mut consistent = context.consistent_read().await?;
        let (mut planner, mut plan) = loop {
            let mut planner = Self::open(context).await?;
            planner.consistent = consistent;
            let plan = planner.query(query).await;
            consistent = planner.consistent.take();
            if let (Err(error), Some(read)) = (&plan, &mut consistent)
                && Box::pin(read.retry(error)).await
            {
                continue;
            }
            break (planner, plan?);
        };

        // After a wait, the first reader has checkpoints that are older than the versions.
        if consistent.is_some() && planner.pinned.len() > 1 {
            planner.reader = context.engine.host.reader().await?;
        }
        if Box::pin(planner.align_mirrors(ReadPurpose::Query)).await? {
            let replanned = planner.query(query).await;
            plan = replanned.map_err(|error| match planner.earlier_cause.take() {
                Some(cause) => cause.with_source(error),
                None => error,
            })?;
        }

        if let Some(read) = consistent {
            for warning in Box::pin(read.into_warnings(&planner.reader)).await? {
                context.warnings.add_once(warning);
            }
        }
        Ok((planner, plan))
    }

    pub(crate) fn query<'b>(
        &'b mut self,
        query: &'b Fragment,
    ) -> BoxFuture<'b, Result<LogicalPlan>> {
        Box::pin(async move {
            self.streams.note(query);
            let (bound, variables) = self.bind(query)?;
            self.is_repeatable &= !self.reads_variable(query)?;
            let mut tree = ast::Expr::Subquery(bound.query()?);
            let plan = self.prepare(&mut tree).await?.subquery(tree)?;
            self.check_variables(query, &variables, &|_| false)?;
            self.note_functions(&plan)?;
            ordering::check(&plan)?;
            Ok(plan)
        })
    }

    pub(crate) async fn expression(
        &mut self,
        expression: &Fragment,
        schema: &DFSchema,
    ) -> Result<Expr> {
        let (bound, variables) = self.bind(expression)?;
        let planned = self.parsed_expression(bound.expression()?, schema).await?;
        let is_column = |name: &str| schema.has_column_with_unqualified_name(name);
        self.check_variables(expression, &variables, &is_column)?;
        Ok(planned)
    }

    fn reads_variable(&self, query: &Fragment) -> Result<bool> {
        let variables = &self.context.session.variables;
        if variables.is_empty() {
            return Ok(false);
        }
        let values = variables
            .iter()
            .map(|(name, variable)| (name.clone(), variable.to_sql()));
        Ok(query.with_variables(&values.collect())?.0.to_sql() != query.to_sql())
    }

    /// The rows of a query that is nothing but `VALUES`.
    pub(crate) async fn values(&mut self, query: &Fragment) -> Result<Option<Vec<Vec<Expr>>>> {
        let query = self.bind(query)?.0.query()?;
        clauses::check_query(&query)?;
        let (ast::SetExpr::Values(values), None, None, None) = (
            *query.body,
            &query.with,
            &query.order_by,
            &query.limit_clause,
        ) else {
            return Ok(None);
        };
        let (mut rows, no_columns) = (Vec::new(), DFSchema::empty());
        for row in &values.rows {
            let mut cells = Vec::new();
            for cell in row.iter() {
                cells.push(self.parsed_expression(cell.clone(), &no_columns).await?);
            }
            rows.push(cells);
        }
        Ok(Some(rows))
    }

    fn parsed_expression<'b>(
        &'b mut self,
        mut tree: ast::Expr,
        schema: &'b DFSchema,
    ) -> BoxFuture<'b, Result<Expr>> {
        Box::pin(async move {
            let (planned, origins) = self.prepare(&mut tree).await?.expression(tree, schema)?;
            self.origins.extend(origins);
            Ok(planned)
        })
    }

    /// Rewrites a syntax tree for DataFusion and opens its relations.
    async fn prepare(&mut self, tree: &mut ast::Expr) -> Result<Catalog<'_>> {
        let found = Rewriter::collect(tree, self.context.parameters.len())?;
        let mut tables = HashMap::new();
        let mut scope = Scope(Vec::new());
        for relation in found.relations {
            let key = relation.key.clone();
            // Opening a relation notes its spellings, which must not be mistaken for those of another.
            let earlier = std::mem::take(&mut self.spellings);
            let table = self.relation(relation).await?;
            let mut columns = Spellings::new();
            for field in table.schema().fields() {
                columns.extend(
                    self.spellings
                        .get(field.name())
                        .map(|name| (field.name().clone(), name.clone())),
                );
            }
            self.spellings.extend(earlier);
            scope.0.push((key.clone(), columns));
            tables.insert(key, table);
        }
        found.size.check(&tables)?;
        self.spellings.extend(
            found
                .aliases
                .into_iter()
                .rev()
                .map(|alias| (alias.to_ascii_lowercase(), alias)),
        );
        let result = match &*tree {
            ast::Expr::Subquery(query) => scope.query(query),
            _ => Spellings::new(),
        };
        let catalog = Catalog::new(
            &self.state,
            tables,
            &self.context.parameters,
            self.settings.ansi(),
            self.origins.clone(),
        );
        let names = Rewriter::reshape(tree, &catalog, &self.spellings)?.into_iter();
        self.spellings
            .extend(names.map(|name| (name.to_ascii_lowercase(), name)));
        self.spellings.extend(result);
        Ok(catalog)
    }
}
