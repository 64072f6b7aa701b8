//! The audit log: one JSON line for each change and each denial. It never holds rows or credentials.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{Clock, Error, Result};

/// Text that a client controls is truncated to this length.
const TEXT_BYTES_MAX: usize = 512;

/// Where audit records go: a file, or else the process log.
#[derive(Debug)]
pub(super) struct AuditLog {
    path: Option<PathBuf>,
    clock: Arc<dyn Clock>,
}

impl AuditLog {
    pub(super) fn open(path: Option<PathBuf>, clock: Arc<dyn Clock>) -> Result<Self> {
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
                object,
                event,
                detail,
                ..
            } = *record;
            let address = address.map(tracing::field::display);
            tracing::info!(target: "tidegate::audit", request, principal, address, operation, object, detail, "{event}");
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
    object: &'a str,
    event: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'a str>,
}

/// The audit records of one request.
#[derive(Debug)]
pub(super) struct Trail {
    pub(super) log: Arc<AuditLog>,
    pub(super) request: String,
    pub(super) principal: String,
    pub(super) address: Option<SocketAddr>,
    pub(super) operation: String,
    /// Objects that the request was allowed to change, until its end is recorded.
    pub(super) changing: Mutex<Vec<String>>,
}

impl Trail {
    /// Written before the change, so that a crash cannot hide it. The change must not run if this fails.
    pub(super) fn allowed(&self, object: &str) -> Result<()> {
        let mut changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        if !changing.iter().any(|known| known == object) {
            self.record("allowed", object, None)?;
            changing.push(object.to_owned());
        }
        Ok(())
    }

    pub(super) fn denied(&self, object: &str, reason: &Error) {
        self.report("denied", object, &reason.to_string());
    }

    pub(super) fn finished(&self, status: &str) {
        let mut changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        for object in changing.drain(..) {
            self.report("finished", &object, status);
        }
    }

    fn report(&self, event: &str, object: &str, detail: &str) {
        if let Err(error) = self.record(event, object, Some(detail)) {
            tracing::error!(%error, principal = self.principal, event, "failed to write an audit record");
        }
    }

    fn record(&self, event: &str, object: &str, detail: Option<&str>) -> Result<()> {
        let mut time = Vec::new();
        write_timestamp(
            self.log.clock.now_ms().saturating_mul(1_000),
            true,
            &mut time,
        );
        self.log.write(&Record {
            time: &String::from_utf8_lossy(&time),
            request: &self.request,
            principal: &self.principal,
            address: self.address,
            operation: truncated(&self.operation),
            object: truncated(object),
            event,
            detail: detail.map(truncated),
        })
    }
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
