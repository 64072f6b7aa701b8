//! The admission steps that gRPC and HTTP share: authenticate, open the audit trail, and count the call.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::request::Parts;
use tidegate_change::{Code, Error, Random, Result};
use tidegate_engine::OpenOptions;
use tidegate_engine::access::{AuditLog, AuditedRequest, Caller, Permission, Principal, Trail};
use tidegate_rpc::peers::{Origin, Peers};

use super::authenticator::{ANONYMOUS, Authenticator, NODE};
use super::quota::{Quotas, Slot};
use crate::config::{Bytes, Config};
use crate::transport::Tasks;
use crate::transport::tls::NodeTls;

/// Decides which requests reach a node's handlers.
#[derive(Debug)]
pub(crate) struct Gate {
    authenticator: Authenticator,
    peers: Peers,
    pub(super) audit: Arc<AuditLog>,
    quotas: Quotas,
    random: Arc<dyn Random>,
    pub(super) message_bytes: Bytes,
}

impl Gate {
    /// Loads the credentials, and spawns the tasks that reload them.
    pub(crate) fn start(
        config: &Config,
        options: &OpenOptions,
        tls: &NodeTls,
        tasks: &mut Tasks,
    ) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            authenticator: Authenticator::start(config, tls.clone(), &options.clock, tasks)?,
            peers: tls.peers.clone(),
            audit: Arc::new(AuditLog::open(
                config.auth.audit_log.clone(),
                Arc::clone(&options.clock),
            )?),
            quotas: Quotas::new(&config.limits),
            random: Arc::clone(&options.random),
            message_bytes: config.limits.message_bytes,
        }))
    }

    /// Identifies the caller, and attaches it to the request for the handler.
    pub(crate) async fn authenticate(&self, request: &mut Parts) -> Result<Caller> {
        let principal = self.authenticator.authenticate(request).await;
        let caller = self.caller(
            principal.map_err(|error| self.deny_unknown(request, error))?,
            request,
        );
        request.extensions.insert(caller.clone());
        Ok(caller)
    }

    pub(super) fn require_peer(&self, request: &Parts) -> Result<()> {
        let extensions = &request.extensions;
        if self.peers.has_certified(extensions) {
            return Ok(());
        }
        self.peers
            .require(extensions)
            .and_then(|()| self.authenticator.check_user(extensions))
            .map_err(|error| self.deny_unknown(request, error))
    }

    /// Decides a request that has no rule.
    pub(crate) fn deny_by_default(&self, caller: &Caller) -> Result<()> {
        if !self.authenticator.is_enabled() && caller.allows(Permission::Admin) {
            return Ok(());
        }
        Err(caller.deny(
            "",
            Error::new(
                Code::PermissionDenied,
                "no access rule allows this operation",
            ),
        ))
    }

    /// Counts a call against its client's limit. Nodes are not limited, nor is anyone without authentication.
    pub(crate) fn begin_call(&self, caller: &Caller, request: &Parts) -> Result<Option<Slot>> {
        if !self.authenticator.is_enabled() || caller.name() == NODE {
            return Ok(None);
        }
        let slot = match address_of(request) {
            Some(address) if caller.name() == ANONYMOUS => {
                self.quotas.begin_call(&address.ip().to_string())
            }
            _ => self.quotas.begin_call(caller.name()),
        };
        slot.map(Some).map_err(|error| caller.deny("", error))
    }

    fn deny_unknown(&self, request: &Parts, error: Error) -> Error {
        let unknown = Principal {
            name: ANONYMOUS.to_owned(),
            roles: Vec::new(),
        };
        self.caller(unknown, request).deny("", error)
    }

    fn caller(&self, principal: Principal, request: &Parts) -> Caller {
        let audited = AuditedRequest {
            log: Arc::clone(&self.audit),
            id: format!("{:016x}", self.random.next_u64()),
            principal: principal.name.clone(),
            address: address_of(request),
            operation: request.uri.path().to_owned(),
        };
        Caller::new(principal, Trail::new(Arc::new(audited), None))
    }
}

fn address_of(request: &Parts) -> Option<SocketAddr> {
    request
        .extensions
        .get::<Origin>()
        .map(|origin| origin.address)
}
