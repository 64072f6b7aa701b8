//! Readiness, which `/readyz`, gRPC health, `cluster status` and the metrics all report, and the warnings that do not affect it.

mod diagnosis;
pub(crate) mod probes;
mod warnings;

use std::sync::Arc;

use tokio::sync::{Mutex, watch};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

pub(crate) use self::diagnosis::{Diagnosis, DiagnosisSources};
pub(crate) use self::warnings::current_timing;

/// The conditions under which a node can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Readiness {
    pub(crate) has_joined: bool,
    pub(crate) has_quorum: bool,
    pub(crate) reaches_lake: bool,
    pub(crate) is_stopping: bool,
}

impl Readiness {
    /// Why the node is not ready. These texts are served without authentication.
    pub(crate) fn problems(self) -> Vec<&'static str> {
        let problems = [
            (!self.has_joined, "the node has not joined its cluster"),
            (!self.has_quorum, "no quorum"),
            (!self.reaches_lake, "the lake is unreachable"),
            (self.is_stopping, "the node is shutting down"),
        ];
        problems
            .into_iter()
            .filter_map(|(applies, text)| applies.then_some(text))
            .collect()
    }

    pub(crate) fn is_ready(self) -> bool {
        self.problems().is_empty()
    }
}

/// The current readiness of a node.
#[derive(Debug)]
pub(crate) struct Health {
    readiness: Mutex<Readiness>,
    diagnosis: watch::Sender<Arc<Diagnosis>>,
    services: Vec<String>,
    pub(crate) reporter: HealthReporter,
}

impl Health {
    /// Reports on the node as a whole and on each of the named services.
    pub(crate) async fn new(readiness: Readiness, mut services: Vec<String>) -> Arc<Self> {
        services.push(String::new());
        let health = Self {
            readiness: Mutex::new(readiness),
            diagnosis: watch::Sender::default(),
            services,
            reporter: HealthReporter::new(),
        };
        health.publish(readiness).await;
        Arc::new(health)
    }

    pub(crate) async fn readiness(&self) -> Readiness {
        *self.readiness.lock().await
    }

    pub(crate) fn diagnosis(&self) -> Arc<Diagnosis> {
        Arc::clone(&self.diagnosis.borrow())
    }

    pub(crate) async fn update(&self, change: impl FnOnce(&mut Readiness)) {
        let mut readiness = self.readiness.lock().await;
        let was_ready = readiness.is_ready();
        change(&mut readiness);
        if readiness.is_ready() == was_ready {
            return;
        }
        self.publish(*readiness).await;
        if !was_ready {
            tracing::info!(target: "tidegate::node", "the node is ready");
        } else if !readiness.is_stopping {
            tracing::warn!(target: "tidegate::node", problems = ?readiness.problems(), "the node is not ready");
        }
    }

    async fn publish(&self, readiness: Readiness) {
        let status = match readiness.is_ready() {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        };
        for service in &self.services {
            self.reporter.set_service_status(service, status).await;
        }
    }
}
