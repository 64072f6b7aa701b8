//! Decides whether a derived table keeps values, if the order may not change that table.

use tidegate_change::Result;
use tidegate_change::spec::{HideRequest, ResolvedSpec};
use tidegate_privacy::erasure::outcome::NotReached;
use tidegate_privacy::erasure::plan::CascadeStep;

use super::Cascade;

impl Cascade<'_, '_> {
    /// Returns why the step's table counts as not reached, unless it is known to be clean.
    pub(super) async fn check_untouched(
        &mut self,
        step: &CascadeStep,
    ) -> Result<Option<NotReached>> {
        let table = step.table.as_str();
        let work = self.eraser.latest(table).await?;
        if let Some(request) = self.hidden {
            return Ok(unhidden(self.root, request, table, &work.resolved));
        }
        let selection = self.request.values.select(&work, &step.carriers).await?;
        let reason = if self.matches(table, &work, &selection).await? {
            "it has the erased rows"
        } else if self.has_match && step.untraced_input.is_some() {
            "it has rows from the erased table, among which the erased ones cannot be recognized"
        } else if self.erasures_of_inputs(step, &work.snapshot).await?.1 {
            "its earlier versions have rows from the erased table"
        } else {
            return Ok(None);
        };
        Ok(Some(NotReached {
            table: step.table.clone(),
            reason: reason.to_owned(),
            command: self.repetition(),
        }))
    }
}

/// The lineage does not show which values were computed from a column, so a table is clean only if it hides the
/// same columns itself.
fn unhidden(
    root: &str,
    request: &HideRequest,
    table: &str,
    spec: &ResolvedSpec,
) -> Option<NotReached> {
    let hidden = spec.hidden();
    let mut names = request.columns.keys();
    let hides_all = spec.spec.hides_columns() && names.all(|name| hidden.get(name).is_some());
    (!hides_all).then(|| NotReached {
        table: table.to_owned(),
        reason: format!("it shares rows with {root}, and may store the hidden values"),
        command: format!("tidegate table hide {table} OPTIONS"),
    })
}
