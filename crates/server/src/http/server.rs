//! Serves the routes, with the protections that every response needs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::serve::{IncomingStream, Listener};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::config::is_loopback_host;
use tidegate_engine::runtime::within;
use tidegate_rpc::peers::Origin;
use tokio::sync::oneshot;

use super::{Failure, Site, routes};
use crate::access::Gate;
use crate::config::Config;
use crate::http::guard::guard_http;
use crate::transport::Tasks;
use crate::transport::listener::{Connection, ConnectionLimits, Port, connections};
use crate::transport::tls::{NodeTls, Protocol};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// Listens on `http.listen`, if it is set, and returns the URL.
pub(crate) fn start(
    config: &Config,
    site: Site,
    gate: Arc<Gate>,
    tls: &NodeTls,
    tasks: &mut Tasks,
) -> Result<Option<String>> {
    let Some(listen) = config.http.listen else {
        return Ok(None);
    };
    let port = Port::bind("http.listen", listen)?;
    let address = port.address;
    let listener = port.listen()?;
    let limits = ConnectionLimits {
        idle: Some(IDLE_TIMEOUT),
        ..ConnectionLimits::of(config)
    };
    let incoming = Incoming {
        connections: connections(listener, limits, tls.clone(), Protocol::Http),
        address,
    };
    let admits_anonymous = !config.auth.is_enabled() || !config.auth.anonymous_roles.is_empty();
    let is_local_only = address.ip().is_loopback() && admits_anonymous && !config.is_encrypted();
    let service = routes()
        .into_iter()
        .fold(Router::new(), |router, (path, handler)| {
            router.route(path, handler)
        })
        .layer(from_fn_with_state(gate, guard_http))
        .layer(from_fn_with_state(is_local_only, protect))
        .with_state(Arc::new(site))
        .into_make_service_with_connect_info::<Client>();
    tasks.spawn(async move {
        // Aborting this task drops the sender, which closes the open connections too.
        let (_running, aborted) = oneshot::channel::<()>();
        let served = axum::serve(incoming, service)
            .with_graceful_shutdown(aborted.map(drop))
            .await;
        served.map_err(|e| Error::io("http.listen", e))
    });
    Ok(Some(format!("{}://{address}", tls.scheme())))
}

async fn protect(
    State(is_local_only): State<bool>,
    ConnectInfo(Client(origin)): ConnectInfo<Client>,
    mut request: Request,
    next: Next,
) -> Result<Response, Failure> {
    // Otherwise a web page could reach a loopback listener by pointing its own domain at it (DNS rebinding).
    let host = request
        .headers()
        .get(HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok());
    if is_local_only && !host.is_some_and(|host| is_loopback_host(host.host())) {
        let message =
            "without authentication, the Host header must be localhost or a loopback address";
        return Err(Error::new(Code::InvalidArgument, message).into());
    }
    request.extensions_mut().insert(origin);
    let response = within(REQUEST_TIMEOUT, next.run(request)).await;
    let timed_out = || {
        Error::new(
            Code::TimedOut,
            format!("the request timed out after {REQUEST_TIMEOUT:?}"),
        )
    };
    Ok((HEADERS, response.ok_or_else(timed_out)?).into_response())
}

struct Incoming {
    connections: BoxStream<'static, Connection>,
    address: SocketAddr,
}

impl Listener for Incoming {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let Some(connection) = self.connections.next().await else {
            return std::future::pending().await;
        };
        let address = connection.origin.address;
        (connection, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

#[derive(Clone)]
struct Client(Origin);

impl Connected<IncomingStream<'_, Incoming>> for Client {
    fn connect_info(stream: IncomingStream<'_, Incoming>) -> Self {
        Self(stream.io().origin.clone())
    }
}
