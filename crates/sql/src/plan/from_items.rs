//! Finishes each relation in `FROM` after it has been planned.

use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::common::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::sql::sqlparser::ast::TableFactor;

use crate::corrections::correct_dependencies;
use crate::subqueries::{SharedCtes, with_outer_names};

/// It must be the first relation planner, because it passes each relation to the others.
#[derive(Debug, Default)]
pub(super) struct FromItems {
    shared: SharedCtes,
    /// Whether the next call is for the relation that this planner is passing to the others.
    is_delegating: AtomicBool,
}

impl RelationPlanner for FromItems {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if self.is_delegating.fetch_not(Ordering::Relaxed) {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        }

        if let Some(marked) = self.volatile_cte(&relation, context)?
            && let TableFactor::Table { alias, .. } = relation
        {
            self.is_delegating.store(false, Ordering::Relaxed);
            let planned = PlannedRelation::new(marked, alias);
            return Ok(RelationPlanning::Planned(Box::new(planned)));
        }

        let is_lateral = matches!(relation, TableFactor::Derived { lateral: true, .. });
        let plan = with_outer_names(context.plan(relation)?, is_lateral)?;
        // The dependencies of a relation decide implicit group keys and default window frames.
        let plan = correct_dependencies(plan)?.data;
        let planned = PlannedRelation::new(plan, None);
        Ok(RelationPlanning::Planned(Box::new(planned)))
    }
}

impl FromItems {
    fn volatile_cte(
        &self,
        relation: &TableFactor,
        context: &dyn RelationPlannerContext,
    ) -> Result<Option<LogicalPlan>> {
        let TableFactor::Table { name, .. } = relation else {
            return Ok(None);
        };
        match context.get_cte(&context.object_name_to_table_reference(name.clone())?) {
            Some(cte) => self.shared.mark(cte),
            None => Ok(None),
        }
    }
}
