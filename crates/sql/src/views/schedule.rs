//! Activates `SCHEDULE EVERY`. Earlier releases only stored the clause, so it needs a setting.
//!
//! A schedule is stored with a trigger of the same period, and so inherits the rule that an admin must have run the query.

use tidegate_change::Result;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::TRIGGER;
use tidegate_engine::views::SCHEDULE;

use crate::context::Context;
use crate::syntax::policy::{INACTIVE_CLAUSE, schedule_seconds};
use crate::syntax::statement::TableDefinition;

const SETTING: &str = "tidegate.schedules";

/// Returns a warning if the definition has a schedule that stays inactive.
pub(super) fn activate(
    context: &Context,
    definition: &mut TableDefinition,
    is_streaming: bool,
) -> Result<Option<String>> {
    let properties = &mut definition.properties;
    let clause = properties.get(INACTIVE_CLAUSE).filter(|_| !is_streaming);
    let Some(period) = clause.and_then(|clause| schedule_seconds(clause)) else {
        return Ok(None);
    };
    if context.session.flag(SETTING) != Some(true) || !context.caller.allows(Permission::Admin) {
        return Ok(Some(format!(
            "warning: SCHEDULE EVERY has no effect, and any earlier schedule of the view stops, unless an admin declares the view after SET {SETTING} = true"
        )));
    }
    let declared = properties
        .get(TRIGGER)
        .and_then(|seconds| seconds.parse().ok());
    let interval = period.min(declared.unwrap_or(period));
    properties.remove(INACTIVE_CLAUSE);
    properties.insert(TRIGGER.to_owned(), interval.to_string());
    properties.insert(SCHEDULE.to_owned(), period.to_string());
    Ok(None)
}
