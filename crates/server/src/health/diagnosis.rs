//! Keeps a node's view of certificates, links and clocks current, for `cluster status`, the metrics and the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{Clock, Result};
use tidegate_cluster::links::{Certificate, Link, LinkRecord};
use tidegate_cluster::metadata::replicated::Member;
use tidegate_engine::runtime::pause;

use super::Health;
use super::warnings::{ClusterWarning, WarningKind, certificate_warning, cluster_warnings};
use crate::config::Config;
use crate::transport::tls::NodeTls;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// A measurement can hover at its threshold, so a warning is logged again only after it was absent for this long.
const RELOG_AFTER: Duration = Duration::from_secs(600);

/// The faults that leave a node ready, and the measurements behind them.
#[derive(Debug, Default)]
pub(crate) struct Diagnosis {
    pub(crate) certificate: Option<Certificate>,
    /// The links from this node to others.
    pub(crate) links: Vec<Link>,
    /// A metadata node has the warnings about all nodes.
    pub(crate) warnings: Vec<ClusterWarning>,
}

/// The sources of a node's diagnosis.
pub(crate) struct DiagnosisSources {
    pub(crate) config: Arc<Config>,
    pub(crate) endpoint: String,
    pub(crate) tls: NodeTls,
    pub(crate) clock: Arc<dyn Clock>,
    /// None on a standalone node.
    pub(crate) record: Option<Arc<LinkRecord>>,
    /// None on a worker.
    pub(crate) member: Option<Arc<Member>>,
}

impl DiagnosisSources {
    /// Refreshes the diagnosis and logs each new warning, until the task is aborted.
    pub(crate) async fn watch(self, health: Arc<Health>) -> Result<()> {
        let mut logged = BTreeMap::<(WarningKind, String), Duration>::new();
        loop {
            let diagnosis = self.diagnose();
            logged.retain(|_, absent_for| {
                *absent_for += REFRESH_INTERVAL;
                *absent_for < RELOG_AFTER
            });
            for warning in &diagnosis.warnings {
                let key = (warning.kind, warning.endpoint.clone());
                // The node whose call fails logs these, with the cause.
                let is_failed_call = matches!(
                    warning.kind,
                    WarningKind::BrokenLink | WarningKind::StoreUnreachable
                );
                if !is_failed_call && logged.insert(key, Duration::ZERO).is_none() {
                    tracing::warn!(code = warning.kind.code(), hint = %warning.hint, "{}", warning.message);
                }
            }
            health.diagnosis.send_replace(Arc::new(diagnosis));
            pause(REFRESH_INTERVAL).await;
        }
    }

    fn diagnose(&self) -> Diagnosis {
        let now_ms = self.clock.now_ms();
        let certificate = self.tls.certificate(&self.endpoint, now_ms);
        let Some(record) = &self.record else {
            // Clients may know a standalone node by any name, so only the expiry matters.
            let certificate = certificate.map(|checked| Certificate {
                problem: None,
                ..checked
            });
            let warning = certificate
                .as_ref()
                .and_then(|checked| certificate_warning(&self.endpoint, checked, now_ms));
            return Diagnosis {
                certificate,
                links: Vec::new(),
                warnings: warning.into_iter().collect(),
            };
        };
        record.set_certificate(certificate.clone());
        let reports = record.reports();
        let group = self.member.as_ref().map(|member| member.status());
        let warnings = cluster_warnings(&reports, group.as_ref(), &self.config.cluster, now_ms);
        // This node's report comes first.
        let local = reports.into_iter().next();
        Diagnosis {
            certificate,
            links: local.map(|report| report.links).unwrap_or_default(),
            warnings,
        }
    }
}
