//! Addresses, sockets and timeouts.

pub(crate) mod address;
mod defaults;
pub(crate) mod input;
mod known_hosts;
mod paced;
pub(crate) mod socket;
pub(crate) mod tls;
mod tunnel;
mod url;

use std::time::Duration;

use tidegate_change::{Code, Error, Result};
use tokio::io::{AsyncRead, AsyncWrite};

use self::address::Address;
use crate::Dialect;

/// The limit on silence for a connection whose statements never take long. Others rely on TCP keepalives.
pub const PROMPT_SILENCE_MAX: Duration = Duration::from_secs(60);

/// A TCP, TLS or Unix socket.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Socket for T {}

impl Dialect {
    /// The error for data that violates the protocol.
    #[must_use]
    pub fn malformed(self, what: &str) -> Error {
        Error::new(
            Code::InvalidRecord,
            format!("{self} sent an invalid {what}"),
        )
    }

    /// The error for a failed socket.
    pub fn broken(self, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
        let message = format!("the connection to {self} failed");
        Error::new(Code::Unavailable, message).with_source(error)
    }

    /// Limits the wait for the server.
    ///
    /// # Errors
    /// `TIMED_OUT`, or the error of the work.
    #[expect(clippy::disallowed_methods, reason = "network timeouts use real time")]
    pub async fn within<T>(
        self,
        limit: Duration,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::time::timeout(limit, work).await.map_err(|_| {
            let message = format!("{self} did not respond within {} s", limit.as_secs());
            Error::new(Code::TimedOut, message)
        })?
    }
}

impl Address {
    /// Adds the database and a remedy to the error of a failed login.
    #[must_use]
    pub fn login_failure(&self, error: Error) -> Error {
        let remedy = match error.code() {
            Code::PermissionDenied => {
                Some("correct the user or password in the URL, or let the database admit them")
            }
            Code::NotFound => Some("correct the database's name in the URL"),
            Code::Unavailable | Code::TimedOut => {
                Some("check that the database is running, and that this machine can reach it")
            }
            _ => None,
        };
        let error = error.context(format!("database {self}"));
        match remedy.filter(|_| error.hint().is_none()) {
            Some(remedy) => {
                error.with_hint(format!("{remedy}; a running mirror retries by itself"))
            }
            None => error,
        }
    }
}

/// Waits between two polls of a server.
#[expect(clippy::disallowed_methods, reason = "polling a server uses real time")]
pub async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}
