//! Decides what is wrong with a table or a pipeline. Every console page shows the result.

use std::collections::BTreeMap;

use serde::Serialize;
use tidegate_change::stop::{StopRecord, StopRemedy, TableStop};
use tidegate_change::view::{ViewState, ViewStatus};
use tidegate_change::{Error, LastingWarning};

use crate::extension::{PipelineTableView, PipelineView};

/// A table is lagging if its oldest uncommitted input is older than this.
const LAGGING_SECONDS: f64 = 60.0;
const HIDDEN_CAUSE: &str = "The pipeline is failing. Seeing the cause requires the role monitor.";

/// The state of a table, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Condition {
    Quarantined,
    Unreadable,
    Failing,
    Blocked,
    Different,
    Stopped,
    Paused,
    Starting,
    Waiting,
    /// The cause of a stop has been accepted, and the table waits for its batch.
    Accepted,
    Lagging,
    Warned,
    Unknown,
    Dropping,
    Stale,
    Retired,
    Excluded,
    Active,
}

/// One reason why a table or a pipeline needs attention.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Problem {
    pub(super) state: Condition,
    pub(super) pipeline: Option<String>,
    pub(super) message: String,
    pub(super) hint: Option<String>,
    pub(super) since_ms: Option<i64>,
    /// The code by which a warning is acknowledged.
    pub(super) code: Option<String>,
    /// The step that the hint names.
    pub(super) remedy: Option<StopRemedy>,
}

impl Problem {
    pub(super) fn new(state: Condition, message: impl Into<String>) -> Self {
        Self {
            state,
            pipeline: None,
            message: message.into(),
            hint: None,
            since_ms: None,
            code: None,
            remedy: None,
        }
    }

    pub(super) fn of_error(state: Condition, error: &Error) -> Self {
        Self {
            hint: error.hint().map(str::to_owned),
            remedy: error.remedy().cloned(),
            ..Self::new(state, format!("error[{}]: {error}", error.code()))
        }
    }

    pub(super) fn of_stop(stop: TableStop) -> Self {
        let state = if stop.is_accepted() {
            Condition::Accepted
        } else {
            Condition::Failing
        };
        let problem = Self::new(state, stop.to_string());
        Self {
            hint: Some(stop.hint).filter(|hint| !hint.is_empty()),
            remedy: stop.remedy,
            ..problem
        }
    }

    pub(super) fn of_warning(lasting: &LastingWarning) -> Self {
        Self {
            since_ms: Some(lasting.first_seen_ms),
            code: Some(lasting.warning.code.clone()),
            ..Self::new(Condition::Warned, lasting.warning.to_string())
        }
    }

    fn within(self, pipeline: &PipelineView) -> Self {
        Self {
            pipeline: Some(pipeline.name.clone()),
            ..self
        }
    }
}

pub(super) fn worst(problems: &[Problem]) -> Condition {
    let states = problems.iter().map(|problem| problem.state);
    states.min().unwrap_or(Condition::Active)
}

/// The targets of mirrors. One is retired or excluded only if none of its sources is mirrored.
pub(super) fn mirrored_conditions(pipelines: &[PipelineView]) -> BTreeMap<String, Condition> {
    let mut conditions = BTreeMap::new();
    for source in pipelines.iter().flat_map(|view| &view.source_tables) {
        let condition = match source.state.as_str() {
            "retired" => Condition::Retired,
            "excluded" => Condition::Excluded,
            _ => Condition::Active,
        };
        let known = conditions.entry(source.table.clone()).or_insert(condition);
        *known = condition.max(*known);
    }
    conditions
}

/// The problem of a view. One that only lacks a manual refresh, or is within its interval, has none.
pub(super) fn of_view(view: &ViewStatus) -> Option<Problem> {
    let state = match view.state {
        ViewState::Failed => Condition::Failing,
        ViewState::Blocked => Condition::Blocked,
        ViewState::Unknown => Condition::Unknown,
        ViewState::Waiting => Condition::Waiting,
        _ if view.overdue_seconds > LAGGING_SECONDS => Condition::Lagging,
        _ => return None,
    };
    let reason = view.reason.as_deref().unwrap_or_default();
    Some(Problem {
        hint: view.hint.clone(),
        ..Problem::new(state, format!("The view is not current: {reason}"))
    })
}

/// The problems of a pipeline as a whole.
pub(super) fn of_pipeline(pipeline: &PipelineView) -> Vec<Problem> {
    let warnings = pipeline.warnings.iter().map(Problem::of_warning);
    let problems = stops(pipeline, true).into_iter().chain(warnings);
    problems.map(|problem| problem.within(pipeline)).collect()
}

/// The problems that a table has because of one pipeline. The pipeline's own error can name other tables and its
/// source, so it is shown only to a caller who `can_monitor`.
pub(super) fn of_target(
    pipeline: &PipelineView,
    table: &PipelineTableView,
    record: &StopRecord,
    can_monitor: bool,
) -> Vec<Problem> {
    let mut problems = stops(pipeline, can_monitor);
    problems.extend(table.stop.clone().map(|stop| Problem {
        since_ms: table.error_since_ms,
        ..Problem::of_stop(record.reviewed(stop))
    }));
    if let Some(count) = table.differences.filter(|count| *count > 0) {
        let message =
            format!("Keys that differed from the database in the latest comparison: {count}.");
        problems.push(Problem {
            hint: Some(format!(
                "copy the table again, or run `tidegate pipeline verify {} --repair`",
                pipeline.name
            )),
            since_ms: table.verified_ms,
            ..Problem::new(Condition::Different, message)
        });
    }
    let lag_max = LAGGING_SECONDS + pipeline.paced_interval_seconds.unwrap_or(0.0);
    // A stopped table lags too, but the stop is the cause.
    if problems.is_empty() && table.lag_seconds.is_some_and(|lag| lag > lag_max) {
        let message = "The oldest uncommitted input is more than a minute old.";
        let hint = "if the lag keeps growing, see which batch phase is slow, and whether batches wait for memory";
        problems.push(Problem {
            hint: Some(hint.to_owned()),
            ..Problem::new(Condition::Lagging, message)
        });
    }
    let problems = problems.into_iter();
    problems.map(|problem| problem.within(pipeline)).collect()
}

/// What stops all tables of a pipeline.
fn stops(pipeline: &PipelineView, can_monitor: bool) -> Vec<Problem> {
    let error = pipeline.error.as_deref().map(|error| Problem {
        hint: pipeline.hint.clone().filter(|_| can_monitor),
        remedy: pipeline.remedy.clone().filter(|_| can_monitor),
        since_ms: pipeline.error_since_ms,
        ..Problem::new(
            Condition::Failing,
            if can_monitor { error } else { HIDDEN_CAUSE },
        )
    });
    let idle = match pipeline.state.as_str() {
        "paused" => {
            let message = match pipeline.paused_by.as_ref().filter(|_| can_monitor) {
                Some(by) => format!("The pipeline was paused by {by}."),
                None => "The pipeline is paused.".to_owned(),
            };
            Some(Problem {
                since_ms: pipeline.paused_ms,
                ..Problem::new(Condition::Paused, message)
            })
        }
        "stopped" => Some(Problem {
            hint: Some("to run it here, repeat its `tidegate mirror` command with --endpoint, or use `tidegate pipeline create`".to_owned()),
            ..Problem::new(Condition::Stopped, "No node runs this mirror, so its tables change only when a command runs it.")
        }),
        "starting" => Some(Problem::new(
            Condition::Starting,
            "The pipeline has no owner, or has not finished its first trigger.",
        )),
        _ => None,
    };
    error.into_iter().chain(idle).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pipeline(state: &str, error: Option<&str>) -> PipelineView {
        PipelineView {
            name: "shop".to_owned(),
            state: state.to_owned(),
            error: error.map(str::to_owned),
            hint: error.map(str::to_owned),
            ..PipelineView::default()
        }
    }

    #[test]
    fn a_table_takes_the_worst_state_that_applies_to_it() {
        for (state, own_error, table_error, lag, expected) in [
            ("running", None, None, Some(5.0), Condition::Active),
            ("running", None, None, None, Condition::Active),
            ("running", None, None, Some(61.0), Condition::Lagging),
            ("degraded", None, None, Some(0.0), Condition::Active),
            (
                "degraded",
                None,
                Some("bad"),
                Some(61.0),
                Condition::Failing,
            ),
            ("failed", Some("down"), None, None, Condition::Failing),
            ("paused", None, None, Some(0.0), Condition::Paused),
            ("paused", None, Some("bad"), None, Condition::Failing),
            ("stopped", None, None, None, Condition::Stopped),
            ("starting", None, None, None, Condition::Starting),
        ] {
            let table = PipelineTableView {
                stop: table_error.map(|text| TableStop::of(&Error::internal(text))),
                lag_seconds: lag,
                ..PipelineTableView::default()
            };
            let problems = of_target(
                &pipeline(state, own_error),
                &table,
                &StopRecord::default(),
                true,
            );
            assert_eq!(worst(&problems), expected, "{state} {table:?}");
        }
    }

    #[test]
    fn a_paced_interval_is_not_reported_as_lag() {
        let paced = PipelineView {
            paced_interval_seconds: Some(300.0),
            ..pipeline("running", None)
        };
        for (lag, expected) in [(359.0, Condition::Active), (361.0, Condition::Lagging)] {
            let table = PipelineTableView {
                lag_seconds: Some(lag),
                ..PipelineTableView::default()
            };
            assert_eq!(
                worst(&of_target(&paced, &table, &StopRecord::default(), true)),
                expected
            );
        }
    }

    #[test]
    fn a_pipelines_own_error_is_shown_only_to_monitors() {
        let (failed, table) = (
            pipeline("failed", Some("hr.salaries")),
            PipelineTableView::default(),
        );
        let shown = |can_monitor| {
            format!(
                "{:?}",
                of_target(&failed, &table, &StopRecord::default(), can_monitor)
            )
        };
        assert!(shown(true).contains("hr.salaries"));
        assert!(shown(false).contains("Failing") && !shown(false).contains("hr.salaries"));
    }
}
