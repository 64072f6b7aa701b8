//! Connections to other nodes. The lookup, the TCP connection and the TLS handshake each have their own timeout.
//!
//! tonic fixes a channel's certificate when it is created, so the handshake is done here.

use std::collections::BTreeMap;
use std::io;
use std::net::Shutdown;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use hyper_util::rt::TokioIo;
use tidegate_cluster::metadata::replicated::transport::grpc::Dialer;
use tidegate_engine::runtime::within;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Uri};

use super::resolver::{Lookup, Resolver, query_system};
use super::tls::{NodeTls, server_name};

/// A resolver repeats a lost query after five seconds. This allows for two repetitions.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for T {}

/// Opens a node's connections. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct PeerDialer {
    tls: NodeTls,
    resolver: Arc<Resolver>,
    /// The latest failure for each `host:port`, so that a lasting one is logged once.
    failures: Arc<Mutex<BTreeMap<String, io::ErrorKind>>>,
}

impl Dialer for PeerDialer {
    fn is_encrypted(&self) -> bool {
        self.tls.connector().is_some()
    }

    fn channel(&self, endpoint: Endpoint, timeout: Duration) -> Channel {
        let dialer = self.clone();
        endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
            dialer.clone().dial(uri, timeout).boxed()
        }))
    }
}

impl PeerDialer {
    pub(crate) fn new(tls: NodeTls) -> Self {
        Self {
            tls,
            resolver: Arc::default(),
            failures: Arc::default(),
        }
    }

    async fn dial(self, uri: Uri, timeout: Duration) -> io::Result<TokioIo<Box<dyn PeerStream>>> {
        let default_port = if self.is_encrypted() {
            HTTPS_PORT
        } else {
            HTTP_PORT
        };
        let port = uri.port_u16().unwrap_or(default_port);
        let peer = format!("{}:{port}", uri.host().unwrap_or_default());
        let stream = match self.connect(&peer, timeout).await {
            Ok(stream) => self.encrypt(&uri, stream).await,
            Err(error) => Err(error),
        };
        self.log_outcome(&peer, stream.as_ref().err());
        stream.map(TokioIo::new)
    }

    async fn connect(&self, peer: &str, timeout: Duration) -> io::Result<TcpStream> {
        let resolving = self
            .resolver
            .resolve(peer, query_system(peer.to_owned()).boxed());
        let resolution = within(LOOKUP_TIMEOUT, resolving)
            .await
            .ok_or_else(|| timed_out("the DNS lookup"))?;
        let addresses = resolution.answer.map_err(io::Error::other)?;
        let mut failure = io::Error::other("the name has no address");
        for address in addresses {
            match within(timeout, TcpStream::connect(address)).await {
                Some(Ok(stream)) => {
                    stream.set_nodelay(true)?;
                    return match resolution.pending {
                        Some(lookup) => close_if_moved(stream, lookup),
                        None => Ok(stream),
                    };
                }
                Some(Err(error)) => failure = error,
                None => failure = timed_out(&format!("connecting to {address}")),
            }
        }
        Err(failure)
    }

    async fn encrypt(&self, uri: &Uri, stream: TcpStream) -> io::Result<Box<dyn PeerStream>> {
        let Some(connector) = self.tls.connector() else {
            return Ok(Box::new(stream));
        };
        let name = server_name(uri).ok_or_else(|| io::Error::other("invalid host name"))?;
        let encrypted = within(HANDSHAKE_TIMEOUT, Box::pin(connector.connect(name, stream))).await;
        let encrypted = encrypted.ok_or_else(|| timed_out("the TLS handshake"))??;
        Ok(Box::new(encrypted))
    }

    fn log_outcome(&self, peer: &str, error: Option<&io::Error>) {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(error) = error else {
            failures.remove(peer);
            return;
        };
        if failures.insert(peer.to_owned(), error.kind()) == Some(error.kind()) {
            return;
        }
        // Every node refuses connections while it restarts.
        if error.kind() == io::ErrorKind::ConnectionRefused {
            tracing::info!(target: "tidegate::node", peer, %error, "failed to connect to a node");
        } else {
            tracing::warn!(peer, %error, "failed to connect to a node");
        }
    }
}

/// Closes the connection unless the lookup confirms its address. Another node may have that address by now, and with a
/// shared certificate the connection would stay open.
fn close_if_moved(stream: TcpStream, lookup: Lookup) -> io::Result<TcpStream> {
    let address = stream.peer_addr()?;
    let stream = stream.into_std()?;
    let socket = stream.try_clone()?;
    tokio::spawn(async move {
        let is_confirmed = lookup
            .await
            .is_ok_and(|addresses| addresses.contains(&address));
        if !is_confirmed && let Err(error) = socket.shutdown(Shutdown::Both) {
            tracing::debug!(%address, %error, "failed to close a connection to an outdated address");
        }
    });
    TcpStream::from_std(stream)
}

fn timed_out(step: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("{step} timed out"))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_connection_to_an_outdated_address_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let lookup: Lookup = futures::future::ready(Ok(Vec::new())).boxed().shared();
        let mut stream = close_if_moved(stream, lookup).unwrap();
        assert_eq!(stream.read(&mut [0; 1]).await.unwrap(), 0);
    }
}
