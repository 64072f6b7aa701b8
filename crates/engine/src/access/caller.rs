//! The identity behind a request.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_rpc::status::status_of;
use tonic::Extensions;

use super::audit::{AuditLog, AuditedRequest, Trail};
use super::role::{Permission, Role};
use crate::lineage::{STATE_PREFIX, VIEW_PREFIX};

/// The principal of the user who runs the process.
pub const LOCAL: &str = "local";

/// An authenticated client and its roles.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Principal {
    /// Prefixed with the method, as in `token:airflow`, so that names from different sources never collide.
    pub name: String,
    pub roles: Vec<Role>,
}

impl Principal {
    pub fn admin(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            roles: vec![Role::Admin],
        }
    }
}

/// The client that made one request.
#[derive(Clone, Debug)]
pub struct Caller {
    principal: Arc<Principal>,
    trail: Option<Arc<Trail>>,
}

/// A caller as one node describes it to another, which then acts with its roles, and audits under the same request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DelegatedCaller {
    principal: Principal,
    request: String,
    address: Option<SocketAddr>,
    operation: String,
}

impl DelegatedCaller {
    /// The caller on the node that received this description in a call of a peer.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the call was not admitted as that of a peer.
    pub fn admit(self, extensions: &Extensions) -> Result<Caller> {
        let denied = || Error::new(Code::PermissionDenied, "the caller is not a node");
        let request = AuditedRequest {
            log: Arc::clone(extensions.get::<Arc<AuditLog>>().ok_or_else(denied)?),
            id: self.request,
            principal: self.principal.name.clone(),
            address: self.address,
            operation: self.operation,
        };
        let trail = Trail::new(Arc::new(request), None);
        Ok(Caller::new(self.principal, trail))
    }
}

impl Caller {
    pub fn new(principal: Principal, trail: Trail) -> Self {
        Self {
            principal: Arc::new(principal),
            trail: Some(Arc::new(trail)),
        }
    }

    /// The process itself, as in embedded mode and background tasks: allowed everything, and not audited.
    #[must_use]
    pub fn unrestricted() -> Self {
        Self {
            principal: Arc::new(Principal::admin(LOCAL)),
            trail: None,
        }
    }

    /// The caller of a request.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the request did not pass through authentication.
    pub fn of(extensions: &Extensions) -> Result<Self> {
        let caller = extensions.get::<Self>().cloned();
        caller.ok_or_else(|| Error::new(Code::PermissionDenied, "the request is not authenticated"))
    }

    /// Describes the caller to another node.
    #[must_use]
    pub fn delegate(&self) -> DelegatedCaller {
        let request = self.trail.as_deref().map(|trail| &trail.request);
        DelegatedCaller {
            principal: Principal::clone(&self.principal),
            request: request
                .map(|request| request.id.clone())
                .unwrap_or_default(),
            address: request.and_then(|request| request.address),
            operation: request
                .map(|request| request.operation.clone())
                .unwrap_or_default(),
        }
    }

    /// The same client without an audit trail, for a trial whose checks are repeated.
    #[must_use]
    pub fn unaudited(&self) -> Self {
        Self {
            principal: Arc::clone(&self.principal),
            trail: None,
        }
    }

    /// The name that the audit log shows.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.principal.name
    }

    /// The name in a receipt. Only the local user may give their own.
    pub fn signature(&self, given: &str) -> String {
        match self.name() {
            LOCAL if !given.is_empty() => given.to_owned(),
            name => name.to_owned(),
        }
    }

    /// Whether the caller has a permission. Records nothing: use it to filter listings.
    #[must_use]
    pub fn allows(&self, permission: Permission<'_>) -> bool {
        // A pattern can match the name of a state table without matching its view or the view's inputs.
        let is_private = permission
            .table()
            .is_some_and(|table| table.starts_with(STATE_PREFIX));
        let permission = match permission {
            _ if is_private => Permission::Admin,
            // Roles name a logical view as SQL does.
            Permission::Inspect(table) => {
                Permission::Inspect(table.strip_prefix(VIEW_PREFIX).unwrap_or(table))
            }
            other => other,
        };
        self.principal
            .roles
            .iter()
            .any(|role| role.grants(permission))
    }

    /// Checks a permission, and records changes and denials in the audit log.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, or an I/O error if a change cannot be recorded.
    pub fn require(&self, permission: Permission<'_>) -> Result<()> {
        self.require_on(permission, permission.table().unwrap_or_default())
    }

    /// Like [`Self::require`], and names the object for the audit log when the permission does not.
    ///
    /// # Errors
    /// As [`Self::require`].
    pub fn require_on(&self, permission: Permission<'_>, object: &str) -> Result<()> {
        if !self.allows(permission) {
            let reason = format!(
                "{} does not have the role {}",
                self.name(),
                permission.least_role()
            );
            return Err(self.deny(object, Error::new(Code::PermissionDenied, reason)));
        }
        match &self.trail {
            Some(trail) if permission.is_audited() => trail.allowed(object),
            _ => Ok(()),
        }
    }

    /// The same client, running one SQL statement. Its audit records name the statement's kind, such as
    /// `DROP TABLE`, and end with [`Self::conclude`] instead of with the call.
    #[must_use]
    pub fn for_statement(&self, kind: &'static str) -> Self {
        self.with_trail(|trail| trail.for_statement(kind))
    }

    /// Records the result of the changes that were allowed so far: their error, or none if they succeeded.
    pub fn conclude(&self, error: Option<&Error>) {
        self.finish(error.map_or(tonic::Code::Ok, |error| status_of(error).code()));
    }

    /// Hands the changes that were allowed so far to the returned caller. The client may hang up from here on.
    pub fn detach(&self) -> Self {
        self.with_trail(Trail::detach)
    }

    pub fn is_detached(&self) -> bool {
        self.trail.as_deref().is_some_and(Trail::is_detached)
    }

    /// Records a denial and returns its error.
    pub fn deny(&self, object: &str, error: Error) -> Error {
        if let Some(trail) = &self.trail {
            trail.denied(object, &error);
        }
        error
    }

    /// Records the status with which the request ended, if it was allowed to change anything.
    pub fn finish(&self, status: tonic::Code) {
        if let Some(trail) = &self.trail {
            trail.finished(status);
        }
    }

    fn with_trail(&self, derive: impl FnOnce(&Trail) -> Trail) -> Self {
        Self {
            principal: Arc::clone(&self.principal),
            trail: self.trail.as_deref().map(derive).map(Arc::new),
        }
    }
}
