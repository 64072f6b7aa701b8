//! The relations, functions and types that DataFusion's SQL planner sees.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::catalog::TableProvider;
use datafusion::common::{
    DFSchema, DFSchemaRef, Result as PlanResult, ScalarValue, TableReference, plan_datafusion_err,
};
use datafusion::config::ConfigOptions;
use datafusion::datasource::provider_as_source;
use datafusion::execution::SessionState;
use datafusion::logical_expr::planner::{
    ContextProvider, ExprPlanner, RelationPlanner, TypePlanner,
};
use datafusion::logical_expr::{
    AggregateUDF, Expr, HigherOrderUDF, LogicalPlan, ScalarUDF, TableSource, WindowUDF,
};
use datafusion::sql::planner::{NullOrdering, ParserOptions, PlannerContext, SqlToRel};
use datafusion::sql::sqlparser::ast;
use tidegate_change::{Error, Result};
use tidegate_expression::spark::syntax::lower;
use tidegate_expression::spark::{AnsiMode, ColumnOrigins, Resolver, carrier, function_names};

use super::comparisons::{NumericText, RowOrder, Trace};
use super::from_items::FromItems;
use super::operators::SparkOperators;
use crate::error::from_datafusion;
use crate::execution::aside;
use crate::functions::Function;
use crate::functions::{INCREASING_ID, increasing_id};
use crate::syntax::ddl::BY_NAME;
use crate::syntax::types::arrow_type;

#[derive(Clone)]
pub(super) struct Catalog<'a> {
    state: &'a SessionState,
    tables: HashMap<String, Arc<dyn TableProvider>>,
    parameters: &'a [ScalarValue],
    planners: Vec<Arc<dyn ExprPlanner>>,
    operators: [Arc<dyn RelationPlanner>; 2],
    ansi: AnsiMode,
    origins: ColumnOrigins,
}

impl<'a> Catalog<'a> {
    pub(super) fn new(
        state: &'a SessionState,
        tables: HashMap<String, Arc<dyn TableProvider>>,
        parameters: &'a [ScalarValue],
        ansi: AnsiMode,
        origins: ColumnOrigins,
    ) -> Self {
        let mut planners = state.expr_planners().to_vec();
        planners.insert(0, Arc::new(Resolver(ansi, origins.clone())));
        Self {
            state,
            tables,
            parameters,
            planners,
            operators: [
                Arc::new(FromItems::default()),
                Arc::new(SparkOperators(Resolver(ansi, origins.clone()))),
            ],
            ansi,
            origins,
        }
    }

    /// The same catalog, in which more columns have a known origin.
    fn with_origins(&self, mut origins: ColumnOrigins) -> Self {
        origins.extend(self.origins.clone());
        let tables = self.tables.clone();
        Self::new(self.state, tables, self.parameters, self.ansi, origins)
    }

    fn planner(&self) -> SqlToRel<'_, Self> {
        let options = ParserOptions::new()
            .with_parse_float_as_decimal(true)
            .with_map_string_types_to_utf8view(false)
            .with_collect_spans(true)
            .with_default_null_ordering(NullOrdering::NullsMin);
        SqlToRel::new_with_options(self, options)
    }

    pub(super) fn subquery(&self, tree: ast::Expr) -> Result<LogicalPlan> {
        self.correlated_subquery(tree, &[])
    }

    /// Plans a query that may use the columns of these rows, of which the last is the nearest.
    pub(super) fn correlated_subquery(
        &self,
        mut tree: ast::Expr,
        outer: &[DFSchemaRef],
    ) -> Result<LogicalPlan> {
        let mut context = PlannerContext::new();
        for rows in outer {
            context.append_outer_query_schema(Arc::clone(rows));
        }
        lower(&mut tree)?;
        let ast::Expr::Subquery(query) = tree else {
            return Err(Error::internal("expected a query"));
        };
        let statement = ast::Statement::Query(query);
        let plan_in = |catalog: &Self| {
            let planned = aside(|| {
                catalog
                    .planner()
                    .sql_statement_to_plan_with_context(statement.clone(), &mut context.clone())
            });
            planned.map_err(from_datafusion)
        };
        let (mut catalog, mut plan) = (self.clone(), plan_in(self)?);
        let mut trace = Trace::of(&plan, RowOrder::Ignored)?;

        // The first plan shows which columns are exact, and the second which of them a cast has declared.
        for _ in 0..2 {
            let next = self.with_origins(trace.origins.clone());
            if !trace.origins.has_exact() || next.origins == catalog.origins {
                break;
            }
            (plan, catalog) = (plan_in(&next)?, next);
            trace = Trace::of(&plan, RowOrder::Ignored)?;
        }

        let Some(numbers) = NumericText::of(trace, self.ansi) else {
            return Ok(plan);
        };
        catalog.planners.insert(0, Arc::new(numbers));
        // `HAVING coalesce(n, 0) > 1` cannot read `n` if the query groups by that call. The first plan then warns.
        Ok(plan_in(&catalog).unwrap_or(plan))
    }

    /// Plans an expression. Also returns the origins of the columns in its subqueries.
    pub(super) fn expression(
        &self,
        mut tree: ast::Expr,
        schema: &DFSchema,
    ) -> Result<(Expr, ColumnOrigins)> {
        lower(&mut tree)?;
        let plan_in = |catalog: &Self| {
            let planner = catalog.planner();
            let planned = planner.sql_to_expr(tree.clone(), schema, &mut PlannerContext::new());
            planned.map_err(from_datafusion)
        };
        let planned = plan_in(self)?;
        let origins = Trace::of_value(&planned)?.origins;
        if !origins.has_exact() {
            return Ok((planned, origins));
        }
        Ok((plan_in(&self.with_origins(origins.clone()))?, origins))
    }
}

impl ContextProvider for Catalog<'_> {
    fn get_table_source(&self, name: TableReference) -> PlanResult<Arc<dyn TableSource>> {
        let table = self.tables.get(&name.to_string()).cloned();
        table
            .map(provider_as_source)
            .ok_or_else(|| plan_datafusion_err!("table {name} does not exist"))
    }

    fn get_expr_planners(&self) -> &[Arc<dyn ExprPlanner>] {
        &self.planners
    }

    fn get_relation_planners(&self) -> &[Arc<dyn RelationPlanner>] {
        &self.operators
    }

    fn get_type_planner(&self) -> Option<Arc<dyn TypePlanner>> {
        Some(Arc::new(TableTypes))
    }

    fn get_function_meta(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        let parameter =
            || Function::parameter(name, self.parameters).map(|function| Arc::new(function.udf()));
        carrier(name)
            .or_else(parameter)
            .or_else(|| (name == BY_NAME).then(|| Arc::new(Function::ByName.udf())))
            .or_else(|| (name == INCREASING_ID).then(increasing_id))
            .or_else(|| self.state.scalar_functions().get(name).cloned())
    }

    fn get_higher_order_meta(&self, name: &str) -> Option<Arc<HigherOrderUDF>> {
        self.state
            .higher_order_functions()
            .get(name)
            .cloned()
            .or_else(|| tidegate_expression::spark::higher_order(name))
    }

    fn get_aggregate_meta(&self, name: &str) -> Option<Arc<AggregateUDF>> {
        self.state.aggregate_functions().get(name).cloned()
    }

    fn get_window_meta(&self, name: &str) -> Option<Arc<WindowUDF>> {
        self.state.window_functions().get(name).cloned()
    }

    fn get_variable_type(&self, _: &[String]) -> Option<DataType> {
        None
    }

    fn options(&self) -> &ConfigOptions {
        self.state.config_options()
    }

    fn udf_names(&self) -> Vec<String> {
        let own = function_names().map(str::to_owned);
        self.state
            .scalar_functions()
            .keys()
            .cloned()
            .chain(own)
            .collect()
    }

    fn higher_order_function_names(&self) -> Vec<String> {
        self.state
            .higher_order_functions()
            .keys()
            .cloned()
            .collect()
    }

    fn udaf_names(&self) -> Vec<String> {
        self.state.aggregate_functions().keys().cloned().collect()
    }

    fn udwf_names(&self) -> Vec<String> {
        self.state.window_functions().keys().cloned().collect()
    }
}

/// Typed literals such as `TIMESTAMP '...'` have the types of table columns.
#[derive(Debug)]
struct TableTypes;

impl TypePlanner for TableTypes {
    fn plan_type_field(&self, sql: &ast::DataType) -> PlanResult<Option<FieldRef>> {
        Ok(arrow_type(sql)
            .ok()
            .map(|data_type| Arc::new(Field::new("", data_type, true))))
    }
}
