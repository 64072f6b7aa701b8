//! The client: its connection, and calls that are made again.

use std::sync::Arc;
use std::time::Duration;

use tidegate_change::Result;
use tidegate_rpc::status::error_id_of;
use tonic::{Request, Status};

use crate::connection::Connection;
use crate::handshake::handshake_error;
use crate::options::ClientOptions;
use crate::pause::pause;
use crate::repeat::{Next, Repeat, Tries, error_at, is_better_elsewhere};
use crate::token::{Authorization, Channel, Token};

/// Bytes of an answer that is taken: a wide row is one message.
pub(crate) const ANSWER_BYTES_MAX: usize = 256 << 20;

/// A client of a cluster. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) options: Arc<ClientOptions>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) snapshot: Option<tidegate_change::Snapshot>,
    token: Option<Token>,
}

impl Client {
    /// A client that connects when it is first used. It sends the token of [`Token::from_environment`], if any.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an endpoint that is none, or for files that cannot be used.
    pub fn new(options: ClientOptions) -> Result<Self> {
        Ok(Self {
            connection: Arc::new(Connection::new(&options)?),
            options: Arc::new(options),
            snapshot: None,
            token: Token::from_environment(),
        })
    }

    /// Sends this token instead of the environment's.
    #[must_use]
    pub fn with_token(mut self, token: Token) -> Self {
        self.token = Some(token);
        self
    }

    /// The node that is talked to.
    #[must_use]
    pub fn address(&self) -> String {
        self.connection.address()
    }

    /// Makes a call until it is answered, refused, or patience is over.
    pub(crate) async fn call<T, F>(&self, repeat: Repeat, call: impl Fn(Channel) -> F) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, Status>>,
    {
        let mut tries = Tries::new(repeat, self.options.retry_for, self.options.random.as_ref());
        let mut first_ns = None;
        loop {
            let address = self.address();
            let begun_ns = self.options.clock.monotonic_ns();
            let retry_ms = first_ns.map(|first| (begun_ns - first) / 1_000_000);
            first_ns = first_ns.or(Some(begun_ns));
            let channel = Channel::new(
                self.connection.channel(),
                Authorization::of(self.token.as_ref(), retry_ms)?,
            );
            let status = match call(channel.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(status) => status,
            };
            // Retrying a failed handshake helps only if there is another node to try.
            if let Some(error) = handshake_error(&address, &status)
                && self.options.addresses().len() == 1
            {
                return Err(error);
            }
            let took_ns = self.options.clock.monotonic_ns() - begun_ns;
            let next = tries.next(&status, Duration::from_nanos(took_ns));
            if !matches!(next, Next::Redirect(_)) && is_better_elsewhere(&status) {
                self.connection.leave(&self.options, &address)?;
            }
            match next {
                Next::Redirect(leader) => self.connection.redirect(&self.options, &leader)?,
                Next::Again(duration) => pause(duration).await,
                Next::GiveUp => {
                    let error = error_at(&address, &status);
                    return Err(match error_id_of(&status) {
                        Some(id) => self.whole_error(channel, id, error).await,
                        None => error,
                    });
                }
            }
        }
    }

    /// A request with the deadline of one call.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(deadline) = self.options.deadline {
            request.set_timeout(deadline);
        }
        request
    }

    /// The error of a stream that broke.
    pub(crate) fn broken(&self, status: &Status) -> tidegate_change::Error {
        error_at(&self.address(), status)
    }
}
