//! Activates `SCHEDULE EVERY`, and rejects the refresh clauses that a node would not follow.
//!
//! A schedule is stored with a trigger of the same period, and so inherits the rule that an admin must have run the query.

use tidegate_change::{Result, TableSpec};
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::TRIGGER;
use tidegate_engine::views::SCHEDULE;

use crate::context::Context;
use crate::error::unsupported;
use crate::session::settings::SCHEDULES;
use crate::syntax::policy::{INACTIVE_CLAUSE, schedule_seconds};
use crate::syntax::statement::TableDefinition;

/// Turns the schedule of a materialized view into the properties that make it run.
pub(super) fn activate(
    context: &Context,
    definition: &mut TableDefinition,
    is_streaming: bool,
) -> Result<()> {
    if is_streaming {
        return check_unscheduled(context, definition);
    }
    let clause = definition.properties.get(INACTIVE_CLAUSE);
    let period = clause.and_then(|clause| schedule_seconds(clause));
    let Some(period) = period.filter(|_| follows_schedules(context)) else {
        let remedy = "use SCHEDULE EVERY n MINUTES, HOURS, DAYS or WEEKS, or TRIGGER ON UPDATE";
        return check_inactive_clause(context, definition, remedy);
    };

    let properties = &mut definition.properties;
    let declared = properties
        .get(TRIGGER)
        .and_then(|seconds| seconds.parse().ok());
    let interval = period.min(declared.unwrap_or(period));
    properties.remove(INACTIVE_CLAUSE);
    properties.insert(TRIGGER.to_owned(), interval.to_string());
    properties.insert(SCHEDULE.to_owned(), period.to_string());
    Ok(())
}

/// Checks the refresh clause of a streaming table that has no flow in the background.
pub(crate) fn check_unscheduled(context: &Context, definition: &TableDefinition) -> Result<()> {
    let remedy = "this table changes only when its statement runs, so remove the clause";
    check_inactive_clause(context, definition, remedy)
}

/// In embedded mode, the user's scheduler runs the script, so only a node is expected to follow the clause.
fn check_inactive_clause(
    context: &Context,
    definition: &TableDefinition,
    remedy: &str,
) -> Result<()> {
    let node = context.engine.host.node();
    let is_node = node.is_some_and(|node| !node.is_hosted());
    match definition.properties.get(INACTIVE_CLAUSE) {
        Some(clause) if is_node && follows_schedules(context) => {
            let hint = format!(
                "{remedy}; if your own scheduler runs the statement, SET {SCHEDULES} = false"
            );
            Err(unsupported(clause).with_hint(hint))
        }
        _ => Ok(()),
    }
}

/// An automatic refresh runs without a caller, like a flow, so roles do not limit what it reads.
pub(super) fn check_role(context: &Context, spec: &TableSpec) -> Result<()> {
    if !spec.properties.contains_key(TRIGGER) {
        return Ok(());
    }
    let allowed = context.caller.require_on(Permission::Admin, &spec.name);
    allowed.map_err(|error| {
        error
            .context("an automatic refresh needs the admin role")
            .with_hint("remove TRIGGER ON UPDATE and SCHEDULE, or let an admin declare the view")
    })
}

fn follows_schedules(context: &Context) -> bool {
    context.session.flag(SCHEDULES) != Some(false)
}
