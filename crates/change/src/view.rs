//! Decides the state and the lag of a materialized view. Every command, metric, alert and page shows this result.
//!
//! A view is judged against the tables that it reads. How far those are behind their source is their pipeline's lag.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

crate::codes::documented_codes! {
    /// The states of a view, worst first.
    #[derive(Serialize)]
    #[serde(rename_all = "lowercase")]
    ViewState:

    /// Its automatic refresh failed, and none has succeeded since.
    Failed = "failed";
    /// It depends on a failed view.
    Blocked = "blocked";
    /// An input cannot be read.
    Unknown = "unknown";
    /// It depends on itself, or on a mirrored table that is not ready or receives no changes.
    Waiting = "waiting";
    /// It lacks changes until someone refreshes it, or a view that it depends on.
    Stale = "stale";
    /// It lacks changes that its next automatic refresh will read.
    Behind = "behind";
    /// It has all changes of its direct and indirect inputs.
    Current = "current";
}

impl ViewState {
    /// Whether the view stays outdated until an error is corrected.
    #[must_use]
    pub fn is_failing(self) -> bool {
        matches!(self, Self::Failed | Self::Blocked)
    }
}

/// What keeps automatic refreshes from updating a view. Unlike a warning, it cannot be acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Obstacles {
    /// The latest error.
    pub failure: Option<Obstacle>,
    /// The version of the last refresh before that error. Any later refresh ends the failure.
    pub failed_after: Option<u64>,
    /// Why an input cannot be followed.
    pub wait: Option<Obstacle>,
}

/// One cause. It quotes no row, and names only direct inputs, because a view's reader may lack access to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Obstacle {
    pub reason: String,
    /// The code of an error.
    pub code: Option<String>,
    pub hint: Option<String>,
    pub since_ms: i64,
}

/// What a view's own table says about it.
#[derive(Clone, Debug, Default)]
pub struct ViewFacts {
    /// The least time between automatic refreshes; none if only statements refresh it.
    pub interval: Option<Duration>,
    /// When its schedule refreshes it even if no input changes.
    pub due_ms: Option<i64>,
    pub obstacles: Obstacles,
    /// Whether an earlier release computed it with another plan, which may have had a fault.
    pub has_outdated_plan: bool,
    /// How long its last refresh took, if that was recorded.
    pub refresh_ms: Option<u64>,
    pub was_recomputed: bool,
}

/// How much of an input a view has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Complete,
    /// The commit time of the first change that it lacks.
    UnreadSince(i64),
    /// The table was dropped, and may have been created again.
    Dropped,
    Unreadable,
}

/// A direct input of a view.
#[derive(Clone, Debug)]
pub struct InputFacts {
    pub name: String,
    pub progress: Progress,
    /// Its own status, if it is derived from other tables.
    pub status: Option<ViewStatus>,
}

/// How current a view is.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ViewStatus {
    pub name: String,
    pub state: ViewState,
    /// The age of the oldest unread change or obstacle, in it or in a view that it depends on; none if that is unknown.
    pub lag_seconds: Option<f64>,
    /// The part of the lag that neither an interval nor a view without a trigger explains.
    pub overdue_seconds: f64,
    /// The lag that its interval and those of its inputs allow; none if only statements refresh it.
    pub interval_seconds: Option<f64>,
    /// Why it is not current.
    pub reason: Option<String>,
    /// The error code of the failed refresh.
    pub code: Option<String>,
    pub hint: Option<String>,
    /// How long its last refresh took.
    pub refresh_seconds: Option<f64>,
    /// The method of that refresh: `incremental` or `recomputed`.
    pub refresh_method: Option<String>,
}

impl ViewStatus {
    /// Derives the status of a view from those of its inputs.
    #[must_use]
    pub fn decide(name: &str, view: &ViewFacts, inputs: &[InputFacts], now_ms: i64) -> Self {
        let age = |since_ms: i64| now_ms.saturating_sub(since_ms).max(0) as f64 / 1e3;
        let intervals = inputs
            .iter()
            .filter_map(|input| input.status.as_ref()?.interval_seconds);
        let allowed =
            view.interval.unwrap_or_default().as_secs_f64() + intervals.fold(0.0, f64::max);
        let outdated = view
            .interval
            .map_or(ViewState::Stale, |_| ViewState::Behind);
        let method = if view.was_recomputed {
            "recomputed"
        } else {
            "incremental"
        };
        let mut status = Self {
            refresh_seconds: view.refresh_ms.map(|ms| ms as f64 / 1e3),
            refresh_method: view.refresh_ms.map(|_| method.to_owned()),
            name: name.to_owned(),
            state: ViewState::Current,
            lag_seconds: None,
            overdue_seconds: 0.0,
            interval_seconds: None,
            reason: None,
            code: None,
            hint: None,
        };
        let Obstacles { failure, wait, .. } = &view.obstacles;
        for (state, obstacle) in [(ViewState::Failed, failure), (ViewState::Waiting, wait)] {
            if let Some(obstacle) = obstacle {
                status.worsen(state, obstacle.reason.clone());
                status.add_lag(age(obstacle.since_ms), allowed);
            }
        }
        if let Some(due_ms) = view.due_ms.filter(|due_ms| *due_ms <= now_ms) {
            status.worsen(outdated, "its scheduled refresh is due".to_owned());
            status.add_lag(age(due_ms), 0.0);
        }
        if view.has_outdated_plan {
            let reason = "an earlier release computed it with a plan that may have had a fault";
            status.worsen(outdated, reason.to_owned());
        }
        for input in inputs {
            let reason = |text: &str| format!("its input {} {text}", input.name);
            match input.progress {
                Progress::Complete => {}
                Progress::UnreadSince(since_ms) => {
                    status.worsen(outdated, reason("has changed"));
                    status.add_lag(age(since_ms), allowed);
                }
                Progress::Dropped => status.worsen(outdated, reason("was dropped")),
                Progress::Unreadable => status.worsen(ViewState::Unknown, reason("cannot be read")),
            }
            let Some(upstream) = input
                .status
                .as_ref()
                .filter(|upstream| upstream.state != ViewState::Current)
            else {
                continue;
            };
            match upstream.state {
                ViewState::Failed => status.worsen(ViewState::Blocked, reason("has failed")),
                state => status.worsen(state.min(outdated), reason(&format!("is {state}"))),
            }
            status.code = status.code.take().or_else(|| upstream.code.clone());
            if let Some(lag) = upstream.lag_seconds {
                status.add_lag(lag, lag - upstream.overdue_seconds);
            }
        }
        if let Some(failure) = failure {
            status.code.clone_from(&failure.code);
            status.hint.clone_from(&failure.hint);
        }
        if status.state == ViewState::Current {
            status.lag_seconds = Some(0.0);
        }
        match view.interval {
            Some(_) => status.interval_seconds = Some(allowed),
            None => status.overdue_seconds = 0.0,
        }
        status
    }

    /// Whether the state and the lag were measured, so that they can show the end of a problem.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.state != ViewState::Unknown && self.lag_seconds.is_some()
    }

    fn worsen(&mut self, state: ViewState, reason: String) {
        if state < self.state {
            self.state = state;
            self.reason = Some(reason);
        }
    }

    fn add_lag(&mut self, seconds: f64, expected: f64) {
        self.lag_seconds = Some(seconds.max(self.lag_seconds.unwrap_or_default()));
        self.overdue_seconds = self.overdue_seconds.max(seconds - expected);
    }
}

impl fmt::Display for ViewStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "view {}: {}", self.name, self.state)?;
        match &self.reason {
            Some(reason) => write!(f, ": {reason}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 100_000;

    fn every(seconds: u64) -> ViewFacts {
        ViewFacts {
            interval: Some(Duration::from_secs(seconds)),
            ..ViewFacts::default()
        }
    }

    fn decide(view: &ViewFacts, progress: Progress, status: Option<ViewStatus>) -> ViewStatus {
        let input = InputFacts {
            name: "input".to_owned(),
            progress,
            status,
        };
        ViewStatus::decide("view", view, &[input], NOW_MS)
    }

    fn outline(status: &ViewStatus) -> (&'static str, Option<f64>, f64) {
        (
            status.state.as_str(),
            status.lag_seconds,
            status.overdue_seconds,
        )
    }

    #[test]
    fn a_reader_inherits_the_state_and_the_lag_of_its_input() {
        let unread = Progress::UnreadSince(10_000);
        let scheduled = |due_ms| ViewFacts {
            due_ms: Some(due_ms),
            ..every(60)
        };
        for (view, progress, expected) in [
            (every(0), Progress::Complete, ("current", Some(0.0), 0.0)),
            (every(60), unread, ("behind", Some(90.0), 30.0)),
            (ViewFacts::default(), unread, ("stale", Some(90.0), 0.0)),
            (
                ViewFacts::default(),
                Progress::Dropped,
                ("stale", None, 0.0),
            ),
            (every(0), Progress::Unreadable, ("unknown", None, 0.0)),
            (
                scheduled(60_000),
                Progress::Complete,
                ("behind", Some(40.0), 40.0),
            ),
            (
                scheduled(120_000),
                Progress::Complete,
                ("current", Some(0.0), 0.0),
            ),
        ] {
            let silver = decide(&view, progress, None);
            assert_eq!(outline(&silver), expected);
            assert_eq!(
                outline(&decide(&every(0), Progress::Complete, Some(silver))),
                expected
            );
        }
    }

    #[test]
    fn a_failure_blocks_all_readers_without_revealing_its_message() {
        let mut view = every(0);
        view.obstacles.failure = Some(Obstacle {
            reason: "secret".to_owned(),
            code: Some("INVALID_SQL".to_owned()),
            hint: Some("secret".to_owned()),
            since_ms: 80_000,
        });
        let mut status = decide(&view, Progress::Unreadable, None);
        assert_eq!(outline(&status), ("failed", Some(20.0), 20.0));
        for _ in 0..2 {
            status = decide(&every(0), Progress::Complete, Some(status));
            assert_eq!(outline(&status), ("blocked", Some(20.0), 20.0));
            assert_eq!(status.code.as_deref(), Some("INVALID_SQL"));
            assert!(!format!("{status:?}").contains("secret"));
        }
    }
}
