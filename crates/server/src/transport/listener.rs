//! Accepts a bounded number of connections, and performs their TLS handshakes.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use tidegate_change::{Error, Result};
use tidegate_engine::runtime::within;
use tidegate_rpc::peers::Origin;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tokio_rustls::TlsAcceptor;
use tonic::transport::server::Connected;

use crate::config::{AccessMode, Config};
use crate::transport::socket_owner::owner_of;
use crate::transport::tls::{NodeTls, Protocol};

/// Backoff after a failed accept, for example when the process is out of file descriptors.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);
/// How long a client gets to read the alert of a failed handshake.
const LINGER: Duration = Duration::from_secs(1);
/// Connections that the kernel queues until they are accepted.
const BACKLOG: u32 = 1_024;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionLimits {
    /// Connections that are open at one time.
    pub(crate) open_max: usize,
    /// Timeout for the handshake and the first bytes. Keep-alive pings begin only after them.
    pub(crate) silence: Duration,
    /// Timeout between later reads, for protocols without pings.
    pub(crate) idle: Option<Duration>,
    /// Whether the user of each client is looked up.
    pub(crate) finds_user: bool,
}

impl ConnectionLimits {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            open_max: config.limits.connections,
            silence: config.keep_alive.timeout.duration(),
            idle: None,
            finds_user: config.access_mode() == AccessMode::OwnUser,
        }
    }
}

/// A bound port, which refuses connections until it listens.
#[derive(Debug)]
pub(crate) struct Port {
    setting: &'static str,
    socket: TcpSocket,
    /// The actual address, if the configured one has port 0.
    pub(crate) address: SocketAddr,
}

impl Port {
    pub(crate) fn bind(setting: &'static str, address: SocketAddr) -> Result<Self> {
        let bind = || -> io::Result<Self> {
            let socket = match address {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            Ok(Self {
                setting,
                address: socket.local_addr()?,
                socket,
            })
        };
        bind().map_err(|e| bind_error(setting, address, e))
    }

    pub(crate) fn listen(self) -> Result<TcpListener> {
        let listener = self.socket.listen(BACKLOG);
        listener.map_err(|e| bind_error(self.setting, self.address, e))
    }
}

fn bind_error(setting: &str, address: SocketAddr, error: io::Error) -> Error {
    let code = Error::io(setting, error.kind().into()).code();
    Error::new(code, format!("{setting} {address}: failed to bind")).with_source(error)
}

/// The connections of a listener. While too many are open no other is accepted.
pub(crate) fn connections(
    listener: TcpListener,
    limits: ConnectionLimits,
    tls: NodeTls,
    protocol: Protocol,
) -> BoxStream<'static, Connection> {
    let permits = Arc::new(Semaphore::new(limits.open_max));
    let accepted =
        futures::stream::unfold((listener, permits), move |(listener, permits)| async move {
            let connection = accept(&listener, &permits, limits).await?;
            Some((connection, (listener, permits)))
        });
    accepted
        .map(move |connection| {
            within(
                limits.silence,
                handshake(connection, tls.acceptor(protocol)),
            )
        })
        .buffer_unordered(limits.open_max)
        .filter_map(|connection| std::future::ready(connection.flatten()))
        .boxed()
}

async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
    limits: ConnectionLimits,
) -> Option<Connection> {
    let permit = Arc::clone(permits).acquire_owned().await.ok()?;
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                // A connection that is closed already says so when it is read.
                let _ = stream.set_nodelay(true);
                let user = match stream.local_addr() {
                    Ok(own) if limits.finds_user => owner_of(address, own).await,
                    _ => None,
                };
                return Some(Connection {
                    stream: Box::new(stream),
                    origin: Origin {
                        address,
                        user,
                        certificates: Arc::default(),
                    },
                    silence: Some(Box::pin(pause(limits.silence))),
                    idle: limits.idle,
                    _permit: permit,
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                pause(PAUSE).await;
            }
        }
    }
}

async fn handshake(
    mut connection: Connection,
    acceptor: Option<TlsAcceptor>,
) -> Option<Connection> {
    let Some(acceptor) = acceptor else {
        return Some(connection);
    };
    match Box::pin(acceptor.accept(connection.stream).into_fallible()).await {
        Ok(stream) => {
            connection.origin.certificates = stream
                .get_ref()
                .1
                .peer_certificates()
                .unwrap_or_default()
                .into();
            connection.stream = Box::new(stream);
            Some(connection)
        }
        Err((error, mut stream)) => {
            // Other kinds are plain disconnects, as from a load balancer's TCP check.
            if error.kind() == io::ErrorKind::InvalidData {
                tracing::warn!(address = %connection.origin.address, %error, "TLS handshake failed");
            }
            // Closing with unread data resets the connection, and the client would never see the reason.
            let drain = async {
                tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
                stream.shutdown().await
            };
            within(LINGER, drain).await;
            None
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "backoff and client timeouts; no decision about data depends on them"
)]
pub(crate) fn pause(duration: Duration) -> Sleep {
    tokio::time::sleep(duration)
}

trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// One connection, which is counted while it is open.
pub(crate) struct Connection {
    stream: Box<dyn Transport>,
    pub(crate) origin: Origin,
    /// Ends the connection if the client sends nothing.
    silence: Option<Pin<Box<Sleep>>>,
    idle: Option<Duration>,
    _permit: OwnedSemaphorePermit,
}

impl Connected for Connection {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        self.origin.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() {
            self.silence = self.idle.map(|idle| Box::pin(pause(idle)));
            return read;
        }
        match &mut self.silence {
            Some(silence) => silence
                .as_mut()
                .poll(context)
                .map(|()| Err(io::ErrorKind::TimedOut.into())),
            None => Poll::Pending,
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
