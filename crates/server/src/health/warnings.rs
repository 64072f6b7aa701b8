//! Derives the warnings about a cluster from its nodes' reports. A warning never affects readiness.

use std::collections::BTreeMap;

use tidegate_cluster::links::{Certificate, Link, Report, Timing};
use tidegate_cluster::metadata::replicated::GroupStatus;

use crate::config::Cluster;

const DAY_MS: i64 = 86_400_000;
/// Automatic renewals usually happen 30 days before the expiry, so one that is still missing now has failed.
const EXPIRY_WARNING_MS: i64 = 14 * DAY_MS;
/// Far more than NTP leaves, and more than the delay of a call can explain.
const SKEW_WARNING_MS: u64 = 5_000;
/// Every node fails to call a dead one, so a warning names only this many callers.
const NAMED_CALLERS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WarningKind {
    BrokenLink,
    SlowLink,
    StoreUnreachable,
    ClockSkew,
    CertificateInvalid,
    CertificateExpiring,
    SharedEndpoint,
}

impl WarningKind {
    pub(crate) fn code(self) -> &'static str {
        match self {
            Self::BrokenLink => "BROKEN_LINK",
            Self::SlowLink => "SLOW_LINK",
            Self::StoreUnreachable => "STORE_UNREACHABLE",
            Self::ClockSkew => "CLOCK_SKEW",
            Self::CertificateInvalid => "CERTIFICATE_INVALID",
            Self::CertificateExpiring => "CERTIFICATE_EXPIRING",
            Self::SharedEndpoint => "SHARED_ENDPOINT",
        }
    }
}

/// A fault of the node at `endpoint`.
#[derive(Clone, Debug)]
pub(crate) struct ClusterWarning {
    pub(crate) kind: WarningKind,
    pub(crate) endpoint: String,
    pub(crate) message: String,
    pub(crate) hint: String,
}

impl ClusterWarning {
    fn new(kind: WarningKind, endpoint: &str, message: String, hint: &str) -> Self {
        Self {
            kind,
            endpoint: endpoint.to_owned(),
            message,
            hint: hint.to_owned(),
        }
    }
}

/// Returns all warnings. A worker has no `group`.
pub(super) fn cluster_warnings(
    reports: &[Report],
    group: Option<&GroupStatus>,
    settings: &Cluster,
    now_ms: i64,
) -> Vec<ClusterWarning> {
    let mut warnings = broken_links(reports);
    for report in reports {
        if let Some(certificate) = &report.certificate {
            warnings.extend(certificate_warning(&report.endpoint, certificate, now_ms));
        }
        warnings.extend(unreachable_store(report));
        warnings.extend(clock_skew(report));
        warnings.extend(group.and_then(|group| slow_link(report, group, settings)));
    }
    for endpoint in group.map(GroupStatus::shared_endpoints).unwrap_or_default() {
        let message = format!("several metadata nodes have the endpoint {endpoint}");
        let hint = "if this lasts, run `tidegate cluster remove ID` for the one that is gone";
        warnings.push(ClusterWarning::new(
            WarningKind::SharedEndpoint,
            &endpoint,
            message,
            hint,
        ));
    }
    warnings
}

pub(super) fn certificate_warning(
    endpoint: &str,
    certificate: &Certificate,
    now_ms: i64,
) -> Option<ClusterWarning> {
    let left_ms = certificate.expires_ms.saturating_sub(now_ms);
    let lifetime_ms = certificate
        .expires_ms
        .saturating_sub(certificate.valid_from_ms);
    let (kind, state) = match (&certificate.problem, left_ms) {
        (Some(problem), _) => (WarningKind::CertificateInvalid, problem.clone()),
        (None, ..0) => (WarningKind::CertificateInvalid, "has expired".to_owned()),
        // A short-lived certificate is usually renewed when a third of its lifetime is left.
        (None, _) if left_ms > lifetime_ms / 4 => return None,
        (None, 0..DAY_MS) => (
            WarningKind::CertificateExpiring,
            "expires within a day".to_owned(),
        ),
        (None, DAY_MS..EXPIRY_WARNING_MS) => (
            WarningKind::CertificateExpiring,
            format!("expires within {} days", left_ms / DAY_MS + 1),
        ),
        (None, _) => return None,
    };
    let message = format!("the certificate of {endpoint} {state}");
    let hint = "replace tls.certificate; the node reloads it without a restart";
    Some(ClusterWarning::new(kind, endpoint, message, hint))
}

/// Returns one warning for each node that others cannot call, with the first caller's error.
fn broken_links(reports: &[Report]) -> Vec<ClusterWarning> {
    let mut targets = BTreeMap::<&str, (Vec<&str>, &str)>::new();
    for report in reports {
        for link in &report.links {
            if let Some(error) = link.probe.failure() {
                let (callers, _) = targets
                    .entry(&link.endpoint)
                    .or_insert_with(|| (Vec::new(), error));
                callers.push(&report.endpoint);
            }
        }
    }
    let mut warnings = Vec::new();
    for (target, (mut callers, error)) in targets {
        let others = match callers.len().saturating_sub(NAMED_CALLERS_MAX) {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        callers.truncate(NAMED_CALLERS_MAX);
        let message = format!(
            "{}{others} cannot call {target}: {error}",
            callers.join(", ")
        );
        let hint = "check that the node is running, its DNS name and the firewall rules";
        warnings.push(ClusterWarning::new(
            WarningKind::BrokenLink,
            target,
            message,
            hint,
        ));
    }
    warnings
}

fn unreachable_store(report: &Report) -> Option<ClusterWarning> {
    report.store.failure()?;
    let message = format!("{} cannot reach the lake", report.endpoint);
    let hint = "the node's log has the cause";
    Some(ClusterWarning::new(
        WarningKind::StoreUnreachable,
        &report.endpoint,
        message,
        hint,
    ))
}

/// The measurements of a link, unless it has broken since.
pub(crate) fn current_timing(link: &Link) -> Option<Timing> {
    link.timing.filter(|_| link.probe.failure().is_none())
}

/// Compares a node's clock with the median of the clocks that it sees, so that one wrong clock causes one warning.
fn clock_skew(report: &Report) -> Option<ClusterWarning> {
    let others = report.links.iter().filter(|link| link.to != report.node);
    let mut skews: Vec<i64> = others
        .filter_map(current_timing)
        .map(|timing| timing.skew_ms)
        .chain([0])
        .collect();
    skews.sort_unstable();
    let median_ms = *skews.get(skews.len() / 2)?;
    if median_ms.unsigned_abs() < SKEW_WARNING_MS {
        return None;
    }
    let direction = if median_ms < 0 { "ahead of" } else { "behind" };
    let seconds = (median_ms.unsigned_abs() + 500) / 1_000;
    let message = format!(
        "the clock of {} is {seconds} s {direction} the other nodes",
        report.endpoint
    );
    let hint = "synchronize the clocks, because commit times and retention depend on them";
    Some(ClusterWarning::new(
        WarningKind::ClockSkew,
        &report.endpoint,
        message,
        hint,
    ))
}

/// Raft gives up on a heartbeat after one interval. This warns from two thirds of it, and suggests about two round trips.
fn slow_link(report: &Report, group: &GroupStatus, settings: &Cluster) -> Option<ClusterWarning> {
    group.member(report.node)?;
    let (round_trip, peer) = report
        .links
        .iter()
        .filter(|link| group.member(link.to).is_some())
        .filter_map(|link| Some((current_timing(link)?.round_trip, &link.endpoint)))
        .max()?;
    let round_trip_ms = u64::try_from(round_trip.as_millis()).ok()?;
    let current_ms = settings.heartbeat.ms();
    if 3 * round_trip_ms < 2 * current_ms {
        return None;
    }
    let heartbeat_ms = ((2 * round_trip_ms + 50) / 100 * 100).max(2 * current_ms);
    let election_ms = settings.election.ms().max(6 * heartbeat_ms);
    let timeout_seconds = settings
        .node_timeout
        .ms()
        .max(2 * election_ms)
        .div_ceil(1_000);
    let message = format!(
        "a round trip from {} to {peer} takes {round_trip_ms} ms, and heartbeats time out after {current_ms} ms",
        report.endpoint
    );
    let hint = format!(
        "unless a node is overloaded, give every node cluster.heartbeat: {heartbeat_ms}ms, cluster.election: {election_ms}ms and cluster.node_timeout: {timeout_seconds}s"
    );
    Some(ClusterWarning::new(
        WarningKind::SlowLink,
        &report.endpoint,
        message,
        &hint,
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidegate_cluster::links::Probe;
    use tidegate_cluster::metadata::NodeId;
    use tidegate_cluster::metadata::replicated::{MemberStatus, Peer};

    use super::*;
    use crate::config::Span;

    /// The warnings of three metadata nodes, of which `n1` has a clock that is ahead.
    fn warnings(round_trip_ms: u64, ahead_ms: i64, settings: &Cluster) -> Vec<ClusterWarning> {
        let clock = |node: u64| if node == 1 { ahead_ms } else { 0 };
        let link = |from: u64, to: u64| Link {
            to: NodeId(to),
            endpoint: format!("n{to}"),
            probe: Probe::default(),
            timing: Some(Timing {
                round_trip: Duration::from_millis(round_trip_ms),
                skew_ms: clock(to) - clock(from),
            }),
        };
        let reports = [1_u64, 2, 3].map(|node| Report {
            node: NodeId(node),
            endpoint: format!("n{node}"),
            is_worker: false,
            store: Probe::default(),
            links: (1..=3).map(|to| link(node, to)).collect(),
            certificate: None,
        });
        let members = reports.iter().map(|report| MemberStatus {
            node: report.node,
            peer: Peer::at(report.endpoint.clone()),
            is_voter: true,
            matched_index: None,
            silence: None,
        });
        let group = GroupStatus {
            cluster: None,
            node: NodeId(1),
            leader: None,
            term: 1,
            applied_index: 0,
            is_changing: false,
            members: members.collect(),
        };
        cluster_warnings(&reports, Some(&group), settings, 0)
    }

    #[test]
    fn only_the_node_with_the_wrong_clock_is_named() {
        assert!(warnings(40, 900, &Cluster::default()).is_empty());
        for (ahead_ms, text) in [(600_000, "n1 is 600 s ahead"), (-9_000, "n1 is 9 s behind")] {
            let found = warnings(1, ahead_ms, &Cluster::default());
            assert!(
                found.len() == 1 && found[0].message.contains(text),
                "{found:?}"
            );
        }
    }

    #[test]
    fn the_suggested_timers_end_the_warning_about_round_trips() {
        let found = warnings(205, 0, &Cluster::default());
        assert!(
            found[0]
                .hint
                .ends_with("400ms, cluster.election: 2400ms and cluster.node_timeout: 5s")
        );
        let suggested = Cluster {
            heartbeat: Span::from_ms(400),
            ..Cluster::default()
        };
        assert!(warnings(205, 0, &suggested).is_empty());
    }

    #[test]
    fn a_certificate_causes_a_warning_in_its_last_two_weeks() {
        let kind = |days: i64, lifetime_days: i64| {
            let certificate = Certificate {
                valid_from_ms: (days - lifetime_days) * DAY_MS,
                expires_ms: days * DAY_MS,
                problem: None,
            };
            certificate_warning("n1", &certificate, 0).map(|warning| warning.kind)
        };
        assert_eq!(kind(15, 365), None);
        assert_eq!(kind(3, 7), None);
        assert_eq!(kind(1, 7), Some(WarningKind::CertificateExpiring));
        assert_eq!(kind(13, 365), Some(WarningKind::CertificateExpiring));
        assert_eq!(kind(-1, 365), Some(WarningKind::CertificateInvalid));
    }
}
