//! Connections to other nodes. tonic fixes a channel's certificate when it is created, so the handshake is done here.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tidegate_cluster::metadata::replicated::transport::grpc::TlsDialer;
use tidegate_engine::runtime::within;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::transport::{Channel, Endpoint, Uri};

use super::settings::Settings;
use crate::transport::Watched;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HTTPS_PORT: u16 = 443;

#[derive(Debug)]
pub(super) struct Dialer(pub(super) Arc<Watched<Settings>>);

impl TlsDialer for Dialer {
    fn channel(&self, endpoint: Endpoint) -> Channel {
        let settings = Arc::clone(&self.0);
        let timeout = endpoint.get_connect_timeout().unwrap_or(HANDSHAKE_TIMEOUT);
        let connector = tower::service_fn(move |uri| connect(settings.current(), uri, timeout));
        endpoint
            .connect_timeout(timeout + HANDSHAKE_TIMEOUT)
            .connect_with_connector_lazy(connector)
    }
}

async fn connect(
    settings: Arc<Settings>,
    uri: Uri,
    timeout: Duration,
) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let connecting = TcpStream::connect((host, uri.port_u16().unwrap_or(HTTPS_PORT)));
    let stream = within(timeout, connecting)
        .await
        .ok_or(io::ErrorKind::TimedOut)??;
    stream.set_nodelay(true)?;
    let connector = TlsConnector::from(Arc::clone(&settings.outgoing));
    connector.connect(name, stream).await.map(TokioIo::new)
}
