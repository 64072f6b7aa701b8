//! A node inside a long-running command, for the other commands of the same user.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::StreamExt;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::TableEngine;
use tidegate_engine::access::Role;

use super::lifecycle::{Node, NodeEnd};
use super::socket::PrivateDirectory;
use super::startup::Startup;
use crate::access::{Gate, TokenFile};
use crate::config::{Config, Sources, Span};
use crate::extension::{Extensions, NodeHandle};
use crate::serving::Serving;
use crate::transport::Tasks;
use crate::transport::tls::NodeTls;

/// Commands have no timeouts in embedded mode.
const TIMEOUT_MS: u64 = 7 * 86_400_000;

/// The services of a node on the socket of an open data directory.
#[derive(Debug)]
pub struct HostedNode {
    // ORDER: dropped before the node, which holds the lock, so that it cannot delete a successor's socket.
    private: PrivateDirectory,
    node: Node,
}

/// How a [`HostedNode`] is reached.
pub struct HostedAccess {
    /// The console's URL, which contains an admin token.
    pub console: Option<String>,
    /// Why there is no socket. Some file systems cannot have one.
    pub socket_error: Option<io::Error>,
}

impl std::fmt::Debug for HostedAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostedAccess").finish_non_exhaustive()
    }
}

impl HostedNode {
    /// Starts the services, and the console if `http` is given.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` unless `http` is a loopback address, `IO`, or the error of `install`.
    pub async fn start(
        embedded: Arc<TableEngine>,
        http: Option<SocketAddr>,
        install: impl FnOnce(&NodeHandle, &mut Extensions) -> Result<()>,
    ) -> Result<(Self, HostedAccess)> {
        if let Some(address) = http.filter(|address| !address.ip().is_loopback()) {
            let message = format!("--http: expected a loopback address, found {address}");
            return Err(Error::new(Code::InvalidArgument, message)
                .with_hint("use 127.0.0.1, or run `tidegate serve` with TLS"));
        }
        let private = PrivateDirectory::create(embedded.directory())?;
        let mut config = Config {
            data: embedded.directory().to_owned(),
            sources: Sources::anywhere(),
            exports: Sources::anywhere(),
            ..Config::default()
        };
        config.limits.put_idle_timeout = Span::from_ms(TIMEOUT_MS);
        config.limits.query_timeout = Span::from_ms(TIMEOUT_MS);
        config.http.listen = http;
        // Every user of the machine can reach a loopback port, and this node reads any file that its user can.
        config.auth.tokens_file = http.map(|_| private.path.join("tokens.json"));
        let create =
            |file: &mut TokenFile| file.create("console".to_owned(), vec![Role::Admin], None);
        let tokens = config.auth.tokens_file.as_deref();
        let token = tokens
            .map(|path| TokenFile::update(path, create))
            .transpose()?;

        let (mut tasks, tls) = (Tasks::default(), NodeTls::default());
        let gate = Gate::start(&config, &embedded.options, &tls, &mut tasks)?;
        let startup =
            Startup::new(config, embedded.options.clone(), private.endpoint(), &tls).await?;
        let serving = Serving::open(&startup, Some(Arc::clone(&embedded))).await?;
        let parts = startup.coordinator(serving, install, &mut tasks)?;
        let (incoming, socket_error) = match private.listen() {
            Ok(incoming) => (incoming, None),
            Err(error) => (futures::stream::pending().boxed(), Some(error)),
        };
        let node = Node::launch(startup, parts, gate, &tls, tasks, incoming)?;
        let console = node
            .http_url()
            .zip(token)
            .map(|(url, token)| format!("{url}/#token={token}"));
        Ok((
            Self { private, node },
            HostedAccess {
                console,
                socket_error,
            },
        ))
    }

    /// Waits until the node cannot continue.
    pub async fn failed(&mut self) -> Error {
        match self.node.failed().await {
            NodeEnd::Failed(error) | NodeEnd::Refused(error) => error,
        }
    }

    /// Removes the socket, and drains the running work.
    ///
    /// # Errors
    /// As [`Node::stop`].
    pub async fn stop(self) -> Result<()> {
        drop(self.private);
        self.node.stop().await
    }
}
