//! The audit log: one JSON line for each change and each denial. It never holds rows or credentials.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{Clock, Error, Result};

/// Text that a client controls is truncated to this length.
const TEXT_BYTES_MAX: usize = 512;

/// Where audit records go: a file, or else the process log.
#[derive(Debug)]
pub struct AuditLog {
    path: Option<PathBuf>,
    clock: Arc<dyn Clock>,
}

impl AuditLog {
    /// Opens the file, or else uses the process log.
    ///
    /// # Errors
    /// `IO` if the file cannot be written.
    pub fn open(path: Option<PathBuf>, clock: Arc<dyn Clock>) -> Result<Self> {
        let log = Self { path, clock };
        log.append(b"").map_err(unwritable)?;
        Ok(log)
    }

    /// Opens the file for each record, so that rotating it needs no signal.
    fn append(&self, line: &[u8]) -> io::Result<()> {
        let Some(path) = &self.path else {
            return Ok(());
        };
        OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(path)?
            .write_all(line)
    }

    fn write(&self, record: &Record<'_>) -> Result<()> {
        if self.path.is_none() {
            let Record {
                request,
                principal,
                address,
                operation,
                statement,
                object,
                event,
                detail,
                ..
            } = *record;
            let address = address.map(tracing::field::display);
            tracing::info!(target: "tidegate::audit", request, principal, address, operation, statement, object, detail, "{event}");
            return Ok(());
        }
        let mut line = serde_json::to_vec(record).map_err(|e| unwritable(e.into()))?;
        line.push(b'\n');
        self.append(&line).map_err(unwritable)
    }
}

fn unwritable(error: io::Error) -> Error {
    Error::io("auth.audit_log", error)
}

#[derive(Serialize)]
struct Record<'a> {
    time: &'a str,
    request: &'a str,
    principal: &'a str,
    address: Option<SocketAddr>,
    operation: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    statement: Option<&'a str>,
    object: &'a str,
    event: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'a str>,
}

/// What all audit records of one request share.
#[derive(Debug)]
pub struct AuditedRequest {
    pub log: Arc<AuditLog>,
    pub id: String,
    pub principal: String,
    pub address: Option<SocketAddr>,
    pub operation: String,
}

/// The audit records of one request, or of one of its SQL statements.
#[derive(Debug)]
pub struct Trail {
    pub(super) request: Arc<AuditedRequest>,
    statement: Option<&'static str>,
    /// Objects that it was allowed to change, until its end is recorded.
    changing: Mutex<Vec<String>>,
    is_detached: AtomicBool,
}

impl Trail {
    pub fn new(request: Arc<AuditedRequest>, statement: Option<&'static str>) -> Self {
        Self {
            request,
            statement,
            changing: Mutex::default(),
            is_detached: AtomicBool::new(false),
        }
    }

    pub(super) fn for_statement(&self, kind: &'static str) -> Self {
        Self::new(Arc::clone(&self.request), Some(kind))
    }

    /// Moves the unfinished changes to a new trail, which the end of the call does not finish.
    pub(crate) fn detach(&self) -> Self {
        self.is_detached.store(true, Ordering::Relaxed);
        let detached = Self::new(Arc::clone(&self.request), self.statement);
        detached.changing().append(&mut self.changing());
        detached
    }

    pub(super) fn is_detached(&self) -> bool {
        self.is_detached.load(Ordering::Relaxed)
    }

    /// Written before the change, so that a crash cannot hide it. The change must not run if this fails.
    pub(super) fn allowed(&self, object: &str) -> Result<()> {
        let mut changing = self.changing();
        if !changing.iter().any(|known| known == object) {
            self.record("allowed", object, None)?;
            changing.push(object.to_owned());
        }
        Ok(())
    }

    pub(super) fn denied(&self, object: &str, reason: &Error) {
        self.report("denied", object, &reason.to_string());
    }

    pub(crate) fn finished(&self, status: tonic::Code) {
        for object in self.changing().drain(..) {
            self.report("finished", &object, &format!("{status:?}"));
        }
    }

    fn changing(&self) -> MutexGuard<'_, Vec<String>> {
        self.changing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn report(&self, event: &str, object: &str, detail: &str) {
        if let Err(error) = self.record(event, object, Some(detail)) {
            tracing::error!(%error, principal = self.request.principal, event, "failed to write an audit record");
        }
    }

    fn record(&self, event: &str, object: &str, detail: Option<&str>) -> Result<()> {
        let (request, mut time) = (&*self.request, Vec::new());
        write_timestamp(
            request.log.clock.now_ms().saturating_mul(1_000),
            true,
            &mut time,
        );
        request.log.write(&Record {
            time: &String::from_utf8_lossy(&time),
            request: &request.id,
            principal: &request.principal,
            address: request.address,
            operation: truncated(&request.operation),
            statement: self.statement,
            object: truncated(object),
            event,
            detail: detail.map(truncated),
        })
    }
}

impl Drop for Trail {
    /// Work that was abandoned may or may not have made its change.
    fn drop(&mut self) {
        self.finished(tonic::Code::Unknown);
    }
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
