//! Derives a pipeline's alerts from its status, and decides which of them a webhook has yet to receive.
//!
//! The message of an error may quote a row, so an alert has only names, codes and counts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_change::StopRemedy;
use tidegate_change::WarningCode;
use tidegate_change::view::{ViewState, ViewStatus};
use tidegate_rpc::v1;
use tidegate_stream::spec::NotifySpec;

/// In the order of a message's lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    PipelineFailed,
    WalRetained,
    Lag,
    TableFailed,
    TableDiffers,
    VerificationFailed,
    ViewNotCreated,
    ViewFailed,
    ViewLag,
}

impl Kind {
    pub(super) fn is_of_view(self) -> bool {
        matches!(self, Self::ViewFailed | Self::ViewLag)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Alert {
    pub(super) kind: Kind,
    pub(super) table: Option<String>,
    /// The error code. An open alert is sent again if it changes.
    pub(super) code: Option<String>,
    pub(super) summary: String,
}

type Alerts = BTreeMap<(Kind, Option<String>), Alert>;

impl Alert {
    pub(super) fn new(kind: Kind, table: Option<&str>, summary: String) -> Self {
        Self {
            kind,
            table: table.map(str::to_owned),
            code: None,
            summary,
        }
    }

    pub(super) fn failure(table: Option<&str>, code: &str) -> Self {
        let kind = if table.is_some() {
            Kind::TableFailed
        } else {
            Kind::PipelineFailed
        };
        Self {
            code: Some(code.to_owned()),
            ..Self::new(kind, table, format!("failed with {code}"))
        }
    }

    /// Adds the command that continues a stopped table. A hint may quote a row, so only the remedy is used.
    fn with_command(mut self, remedy: Option<StopRemedy>) -> Self {
        let step = match &remedy {
            Some(
                StopRemedy::Recopy { .. } | StopRemedy::Seek { .. } | StopRemedy::NewEpoch { .. },
            ) => "run",
            Some(StopRemedy::Acknowledge { .. }) => "fix the cause, or accept it with",
            Some(StopRemedy::Retry { .. } | StopRemedy::RunSql { .. }) | None => return self,
        };
        let command = remedy.map(|remedy| remedy.command()).unwrap_or_default();
        self.summary = format!(
            "{}, and stays stopped until you {step} `{command}`",
            self.summary
        );
        self
    }

    fn view_not_created() -> Self {
        let summary = "a view of the pipeline file cannot be created or redefined";
        Self::new(Kind::ViewNotCreated, None, summary.to_owned())
    }

    /// A failing view lags too, but the failure is the cause.
    fn of_view(view: ViewStatus, max_lag: Duration) -> Option<Self> {
        let code = view.code.as_deref().unwrap_or_default();
        let (kind, summary) = match view.state {
            ViewState::Failed => (Kind::ViewFailed, format!("failed with {code}")),
            ViewState::Blocked => (
                Kind::ViewFailed,
                format!("is blocked by a view that failed with {code}"),
            ),
            state if view.overdue_seconds > max_lag.as_secs_f64() => {
                let limit = humantime::format_duration(max_lag);
                (
                    Kind::ViewLag,
                    format!(
                        "is {state}, and {:.0}s overdue; the limit is {limit}",
                        view.overdue_seconds
                    ),
                )
            }
            _ => return None,
        };
        Some(Self {
            code: view.code,
            ..Self::new(kind, Some(&view.name), summary)
        })
    }

    /// `tables` are those that the pipeline still writes.
    fn resolution(&self, tables: &BTreeSet<String>) -> Self {
        let has_left = self
            .table
            .as_ref()
            .is_some_and(|table| !tables.contains(table));
        let summary = match self.kind {
            _ if has_left => "is no longer updated by the pipeline",
            Kind::PipelineFailed | Kind::TableFailed | Kind::ViewFailed => "recovered",
            Kind::ViewNotCreated => "all views of the pipeline file were created",
            Kind::WalRetained => "the retained WAL is within its limit again",
            Kind::Lag | Kind::ViewLag => "the lag is within its limit again",
            Kind::TableDiffers => "equals its source again",
            Kind::VerificationFailed => "its verification no longer fails",
        };
        Self {
            summary: summary.to_owned(),
            ..self.clone()
        }
    }
}

fn by_subject(alerts: impl IntoIterator<Item = Alert>) -> Alerts {
    alerts
        .into_iter()
        .map(|alert| ((alert.kind, alert.table.clone()), alert))
        .collect()
}

fn has_left(table: &v1::PipelineTable) -> bool {
    table.error.is_none() && matches!(table.state.as_deref(), Some("excluded" | "retired"))
}

/// While a mirror fails, its tables are `failed`, and only the lack of a position shows a copy.
fn is_copying(table: &v1::PipelineTable) -> bool {
    match table.state.as_deref() {
        Some("copying") => true,
        Some("failed") => table.error.is_none() && table.source_position.is_none(),
        _ => false,
    }
}

/// The highest known lag, in seconds, and its table.
fn highest_lag(status: &v1::Pipeline) -> Option<(f64, &String)> {
    let following = status.tables.iter().filter(|table| !is_copying(table));
    let lags = following.filter_map(|table| Some((table.lag_seconds?, &table.table)));
    lags.max_by(|left, right| left.0.total_cmp(&right.0))
}

/// Whether a status has the evidence to resolve an alert. An unknown value, or an attempt in progress, is none.
///
/// `table` is the alert's table, unless the pipeline no longer writes it.
fn can_resolve(kind: Kind, status: &v1::Pipeline, table: Option<&v1::PipelineTable>) -> bool {
    let is_running = matches!(status.state.as_str(), "running" | "degraded");
    let verification = table.and_then(|table| table.verification.as_ref());
    let result = verification.map(|latest| latest.status.as_str());
    match (kind, table) {
        (Kind::PipelineFailed, _) => is_running,
        (Kind::WalRetained, _) => {
            status.retained_log_bytes.is_some() || (is_running && !status.retains_log)
        }
        (Kind::Lag, _) => status.error.is_none() && highest_lag(status).is_some(),
        (Kind::ViewNotCreated | Kind::ViewFailed | Kind::ViewLag, _) => false,
        (_, None) => true,
        (Kind::TableFailed, Some(table)) => {
            !matches!(table.state.as_deref(), Some("copying" | "failed"))
        }
        (Kind::TableDiffers, _) => result == Some("equal"),
        (Kind::VerificationFailed, _) => matches!(result, Some("equal" | "different")),
    }
}

fn of_status(status: &v1::Pipeline, spec: &NotifySpec) -> Vec<Alert> {
    let mut alerts = Vec::from_iter(
        status
            .error
            .iter()
            .map(|error| Alert::failure(None, &error.code)),
    );
    if let Some(bytes) = status
        .retained_log_bytes
        .filter(|bytes| *bytes > spec.max_retained_wal.0)
    {
        let summary = format!(
            "the database retains {} MiB of WAL; the limit is {}",
            bytes.div_ceil(1 << 20),
            spec.max_retained_wal
        );
        alerts.push(Alert::new(Kind::WalRetained, None, summary));
    }
    let paced_seconds = status.paced_interval_seconds.unwrap_or(0.0).ceil();
    let max_lag = spec.max_lag + Duration::from_secs(paced_seconds as u64);
    if let Some((seconds, table)) =
        highest_lag(status).filter(|(seconds, _)| *seconds > max_lag.as_secs_f64())
    {
        let limit = humantime::format_duration(max_lag);
        let summary = format!("the highest lag is {seconds:.0}s, in {table}; the limit is {limit}");
        alerts.push(Alert::new(Kind::Lag, None, summary));
    }
    for table in status.tables.iter().filter(|table| !has_left(table)) {
        let name = Some(table.table.as_str());
        alerts.extend(table.error.iter().map(|error| {
            let remedy = error.remedy.as_deref().and_then(StopRemedy::from_json);
            Alert::failure(name, &error.code).with_command(remedy)
        }));
        match &table.verification {
            Some(latest) if latest.status == "different" => {
                let summary = format!(
                    "differs from its source in {} of its rows",
                    latest.differences_count
                );
                alerts.push(Alert::new(Kind::TableDiffers, name, summary));
            }
            Some(latest) if latest.status == "failed" => {
                alerts.push(Alert::new(
                    Kind::VerificationFailed,
                    name,
                    "could not be verified".to_owned(),
                ));
            }
            _ => {}
        }
    }
    alerts.extend(views_of(status).filter_map(|view| Alert::of_view(view, max_lag)));
    if status
        .warnings
        .iter()
        .any(|warning| warning.code == WarningCode::ViewFailed.as_str())
    {
        alerts.push(Alert::view_not_created());
    }
    alerts
}

fn views_of(status: &v1::Pipeline) -> impl Iterator<Item = ViewStatus> {
    status.views.iter().cloned().map(Into::into)
}

/// The content of one message. An alert that began and ended since the last message is in both lists.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) raised: Vec<Alert>,
    pub(super) resolved: Vec<Alert>,
}

/// It holds at most one alert of each kind for each table, however long the webhook is down.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    /// The alerts that the receiver considers open.
    delivered: Alerts,
    /// The alerts that were open when the run began, which another node may have delivered.
    inherited: Alerts,
    /// The alerts that were open at any time since the last message.
    observed: Alerts,
    open: Alerts,
    /// The tables that the pipeline writes, and the views over them.
    tables: BTreeSet<String>,
}

impl Tracker {
    pub(super) fn new(delivered: Vec<Alert>, status: &v1::Pipeline, spec: &NotifySpec) -> Self {
        let mut delivered = by_subject(delivered);
        let inherited = by_subject(of_status(status, spec));
        // A fenced run cannot save that its last message arrived. Repeating the open alerts ends the warning.
        let code = WarningCode::NotifyFailed.as_str();
        if status.warnings.iter().any(|warning| warning.code == code) {
            delivered.retain(|subject, _| !inherited.contains_key(subject));
        }
        Self {
            open: inherited
                .clone()
                .into_iter()
                .chain(delivered.clone())
                .collect(),
            tables: BTreeSet::new(),
            delivered,
            inherited,
            observed: Alerts::new(),
        }
    }

    /// Replaces the open alerts by those of a status.
    pub(super) fn observe(&mut self, status: &v1::Pipeline, spec: &NotifySpec) {
        let written = status.tables.iter().filter(|table| !has_left(table));
        let written = BTreeMap::from_iter(written.map(|table| (&table.table, table)));
        self.tables = written.keys().copied().cloned().collect();
        let views = BTreeMap::from_iter(views_of(status).map(|view| (view.name.clone(), view)));
        self.tables.extend(views.keys().cloned());
        self.open.retain(|(kind, name), _| {
            if kind.is_of_view() {
                let view = name.as_ref().and_then(|name| views.get(name));
                return view.map_or(status.has_unread_views, |view| {
                    !view.is_known() || view.state.is_failing()
                });
            }
            let table = name.as_ref().and_then(|name| written.get(name).copied());
            !can_resolve(*kind, status, table)
        });
        self.open.extend(by_subject(of_status(status, spec)));
    }

    /// Notes whether the run has failed to create the views of its file. The saved status can lag behind that.
    pub(super) fn observe_declarations(&mut self, has_failed: bool) {
        self.open.remove(&(Kind::ViewNotCreated, None));
        self.open
            .extend(by_subject(has_failed.then(Alert::view_not_created)));
    }

    /// Adds alerts that the status may not show, and keeps all open ones for the next message.
    pub(super) fn raise(&mut self, others: Vec<Alert>) {
        self.open.extend(by_subject(others));
        for (subject, alert) in &self.open {
            // The first summary of a difference comes from its event, and has the most detail.
            if self
                .observed
                .get(subject)
                .is_none_or(|known| known.code != alert.code)
            {
                self.observed.insert(subject.clone(), alert.clone());
            }
        }
    }

    /// What the receiver does not know yet.
    pub(super) fn changes(&self) -> Option<Changes> {
        let raised = self.observed.iter().filter(|(subject, alert)| {
            self.delivered
                .get(subject)
                .is_none_or(|known| known.code != alert.code)
        });
        let known: BTreeMap<_, _> = self
            .inherited
            .iter()
            .chain(&self.delivered)
            .chain(&self.observed)
            .collect();
        let resolved = known
            .into_iter()
            .filter(|(subject, _)| !self.open.contains_key(subject));
        let changes = Changes {
            raised: raised.map(|(_, alert)| alert.clone()).collect(),
            resolved: resolved
                .map(|(_, alert)| alert.resolution(&self.tables))
                .collect(),
        };
        (changes != Changes::default()).then_some(changes)
    }

    /// Notes that the changes were delivered. Returns the alerts that remain open.
    pub(super) fn confirm(&mut self) -> Vec<&Alert> {
        self.delivered.clone_from(&self.open);
        self.inherited.clear();
        self.observed.clear();
        self.delivered.values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(tracker: &mut Tracker, table: v1::PipelineTable) -> [Vec<Kind>; 2] {
        let spec = serde_json::from_str(r#"{"url": "env:HOOK", "max_lag": "1m"}"#).unwrap();
        let status = v1::Pipeline {
            state: "running".to_owned(),
            tables: vec![table],
            ..v1::Pipeline::default()
        };
        tracker.observe(&status, &spec);
        tracker.raise(Vec::new());
        let changes = tracker.changes().unwrap_or_default();
        [changes.raised, changes.resolved]
            .map(|alerts| alerts.iter().map(|alert| alert.kind).collect())
    }

    fn with_lag(lag_seconds: Option<f64>) -> v1::PipelineTable {
        v1::PipelineTable {
            lag_seconds,
            ..v1::PipelineTable::default()
        }
    }

    #[test]
    fn an_alert_is_sent_once_and_an_unknown_lag_does_not_resolve_it() {
        let mut tracker = Tracker::default();
        assert_eq!(
            observe(&mut tracker, with_lag(Some(61.0))),
            [vec![Kind::Lag], vec![]]
        );
        tracker.confirm();
        assert_eq!(
            observe(&mut tracker, with_lag(Some(99.0))),
            [vec![], vec![]]
        );
        assert_eq!(observe(&mut tracker, with_lag(None)), [vec![], vec![]]);
        assert_eq!(
            observe(&mut tracker, with_lag(Some(0.0))),
            [vec![], vec![Kind::Lag]]
        );
    }

    #[test]
    fn only_a_measured_state_resolves_the_alerts_of_a_view() {
        let spec = serde_json::from_str(r#"{"url": "env:HOOK", "max_lag": "1m"}"#).unwrap();
        let mut tracker = Tracker::default();
        let both = vec![Kind::ViewFailed, Kind::ViewLag];
        for (state, overdue_seconds, open) in [
            (Some("behind"), 59.0, vec![]),
            (Some("waiting"), 61.0, vec![Kind::ViewLag]),
            (Some("blocked"), 70.0, both.clone()),
            (Some("unknown"), 0.0, both.clone()),
            (None, 0.0, both),
            (Some("current"), 0.0, vec![]),
        ] {
            let view = state.map(|state| v1::ViewStatus {
                state: state.to_owned(),
                lag_seconds: Some(overdue_seconds),
                overdue_seconds,
                ..v1::ViewStatus::default()
            });
            let status = v1::Pipeline {
                has_unread_views: view.is_none(),
                views: Vec::from_iter(view),
                ..v1::Pipeline::default()
            };
            tracker.observe(&status, &spec);
            assert_eq!(
                Vec::from_iter(tracker.open.keys().map(|(kind, _)| *kind)),
                open,
                "{state:?}"
            );
        }
    }

    #[test]
    fn a_paced_interval_is_added_to_the_lag_limit() {
        let spec = serde_json::from_str(r#"{"url": "env:HOOK", "max_lag": "1m"}"#).unwrap();
        for (lag, expected) in [(359.0, 0), (361.0, 1)] {
            let status = v1::Pipeline {
                paced_interval_seconds: Some(300.0),
                tables: vec![with_lag(Some(lag))],
                ..v1::Pipeline::default()
            };
            assert_eq!(of_status(&status, &spec).len(), expected);
        }
    }

    #[test]
    fn only_evidence_resolves_an_alert() {
        let status = |state: &str, table_state: &str| v1::Pipeline {
            state: state.to_owned(),
            retains_log: true,
            tables: vec![v1::PipelineTable {
                state: Some(table_state.to_owned()),
                ..with_lag(Some(0.0))
            }],
            ..v1::Pipeline::default()
        };
        for (kind, status, expected) in [
            (Kind::PipelineFailed, status("starting", "following"), false),
            (Kind::PipelineFailed, status("paused", "following"), false),
            (Kind::PipelineFailed, status("degraded", "failed"), true),
            (Kind::WalRetained, status("failed", "failed"), false),
            (Kind::Lag, status("running", "copying"), false),
            (Kind::TableFailed, status("running", "copying"), false),
            (Kind::TableFailed, status("running", "following"), true),
            (
                Kind::VerificationFailed,
                status("running", "following"),
                false,
            ),
        ] {
            let found = can_resolve(kind, &status, status.tables.first());
            assert_eq!(found, expected, "{kind:?} {status:?}");
        }
    }

    #[test]
    fn an_alert_has_the_command_of_its_remedy_but_never_a_script() {
        let summary = |remedy| {
            Alert::failure(Some("t"), "CODE")
                .with_command(remedy)
                .summary
        };
        let recopy = StopRemedy::Recopy {
            pipeline: "p".to_owned(),
            table: Some("t".to_owned()),
            source: None,
        };
        assert_eq!(
            summary(Some(recopy)),
            "failed with CODE, and stays stopped until you run `tidegate pipeline recopy p --table t`"
        );
        let sql = "secret".to_owned();
        assert_eq!(
            summary(Some(StopRemedy::RunSql { sql })),
            "failed with CODE"
        );
    }

    #[test]
    fn a_failure_that_ends_before_its_delivery_is_still_reported() {
        let mut tracker = Tracker::default();
        observe(
            &mut tracker,
            v1::PipelineTable {
                error: Some(v1::BatchError::default()),
                ..with_lag(None)
            },
        );
        assert_eq!(
            observe(&mut tracker, with_lag(None)),
            [vec![Kind::TableFailed], vec![Kind::TableFailed]]
        );
    }
}
