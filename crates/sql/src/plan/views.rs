//! Temporary and permanent views in a query, and what a materialized view depends on.

use std::borrow::Cow;
use std::collections::BTreeMap;

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::actions::SPEC_DOMAIN;

use super::Planner;
use super::comparisons::RowOrder;
use super::streams::StreamSource;
use crate::catalog::StoredView;
use crate::error::{from_datafusion, invalid};
use crate::session::View;
use crate::syntax::Fragment;

/// Views that may be nested in each other.
const VIEW_DEPTH_MAX: usize = 32;

impl Planner<'_> {
    pub(crate) async fn view(&mut self, name: &str, view: &View) -> Result<LogicalPlan> {
        if matches!(self.views, Cow::Borrowed(_)) {
            self.used_views.insert(name.to_owned(), view.clone());
        }
        let plan = self.defined(name, view, &Fragment::of(&view.sql)?).await;
        plan.map_err(|error| error.context(format!("view {name}")))
    }

    /// The permanent view that this table stores.
    pub(super) async fn stored_view(&mut self, name: &str, table: &str) -> Result<LogicalPlan> {
        let resolved: Option<ResolvedSpec> =
            self.latest(table).await?.snapshot.domain(SPEC_DOMAIN)?;
        let stored = resolved
            .map(|own| StoredView::of(&own.spec))
            .transpose()?
            .flatten();
        let stored =
            stored.ok_or_else(|| Error::corrupt(format!("table {table} defines no view")))?;
        let outer = std::mem::replace(&mut self.views, Cow::Owned(stored.uses));
        let plan = self.view(name, &stored.view).await;
        self.views = outer;
        plan
    }

    async fn defined(&mut self, name: &str, view: &View, query: &Fragment) -> Result<LogicalPlan> {
        let key = name.to_ascii_lowercase();
        if self.open_views.contains(&key) || self.open_views.len() >= VIEW_DEPTH_MAX {
            return Err(invalid("it is recursive or nested too deeply"));
        }
        self.open_views.push(key);
        let outer = std::mem::replace(&mut self.namespace, view.namespace.clone());
        let outer_settings = std::mem::replace(&mut self.settings, view.settings);
        let plan = self.query(query).await;
        self.namespace = outer;
        self.open_views.pop();
        let plan = match plan {
            Ok(plan) if !view.expectations.is_empty() => {
                Box::pin(self.tested(name, plan, &view.expectations)).await
            }
            untested => untested,
        };
        self.settings = outer_settings;
        plan
    }

    /// Reports the errors of a view when it is defined. One that streams files is checked by its flow, which
    /// knows their columns.
    pub(crate) async fn check_view(
        &mut self,
        name: &str,
        view: &View,
        query: &Fragment,
    ) -> Result<()> {
        match self.defined(name, view, query).await {
            Err(error)
                if error.code() != Code::PermissionDenied
                    && matches!(self.streams.source, Some(StreamSource::Files(_))) =>
            {
                Ok(())
            }
            planned => self.warn_of_comparisons(&planned?, RowOrder::Used),
        }
    }

    /// Plans a query for its columns alone, so it can contain streams.
    pub(crate) async fn describe(&mut self, query: &Fragment) -> Result<LogicalPlan> {
        self.streams.target_properties = Some(BTreeMap::new());
        self.query(query).await
    }

    /// Notes functions such as `current_date()` and `rand()`.
    pub(super) fn note_functions(&mut self, plan: &LogicalPlan) -> Result<()> {
        let varies = |own: &Expr| {
            Ok(
                matches!(own, Expr::ScalarFunction(call) if call.func.signature().volatility != Volatility::Immutable),
            )
        };
        let mut note = |expression: &Expr| {
            self.has_varying_calls |= expression.exists(varies)?;
            Ok(TreeNodeRecursion::Continue)
        };
        let visited = plan.apply_with_subqueries(|node| node.apply_expressions(&mut note));
        visited.map(drop).map_err(from_datafusion)
    }
}
