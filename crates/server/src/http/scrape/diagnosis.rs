//! The metrics of certificates, links and clocks.

use super::Scrape;
use crate::health::{Diagnosis, current_timing};

impl Scrape {
    pub(super) fn diagnosis(&mut self, diagnosis: &Diagnosis) {
        if let Some(certificate) = &diagnosis.certificate {
            let seconds = certificate.expires_ms as f64 / 1_000.0;
            self.single(
                "certificate_expiry_timestamp_seconds",
                "When the node's certificate expires",
                seconds,
            );
        }
        for link in &diagnosis.links {
            let labels = &[("peer", link.endpoint.as_str())];
            self.gauge(
                "link_up",
                "Whether this node can call the peer",
                labels,
                link.probe.failure().is_none(),
            );
            if let Some(timing) = current_timing(link) {
                let help = "Fastest of the recent calls to the peer";
                self.gauge(
                    "link_round_trip_seconds",
                    help,
                    labels,
                    timing.round_trip.as_secs_f64(),
                );
                let help = "How far the peer's clock is ahead of this node's";
                self.gauge(
                    "clock_skew_seconds",
                    help,
                    labels,
                    timing.skew_ms as f64 / 1_000.0,
                );
            }
        }
        for warning in &diagnosis.warnings {
            let labels = &[
                ("code", warning.kind.code()),
                ("address", warning.endpoint.as_str()),
            ];
            self.gauge(
                "cluster_warning",
                "1 for each current warning about a node",
                labels,
                1,
            );
        }
    }
}
