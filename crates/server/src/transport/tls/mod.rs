//! A node's certificates, for incoming and outgoing connections. New connections use the latest files.

mod certificate;
mod settings;

use std::sync::Arc;

use tidegate_change::{Clock, Result};
use tidegate_cluster::links::Certificate;
use tidegate_rpc::peers::Peers;
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub(super) use self::certificate::server_name;
use self::settings::{Settings, read};
use crate::config::Tls;
use crate::transport::{Tasks, Watched};

/// What a listener speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Http,
}

/// The TLS state of a node. The default is plain text.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeTls {
    settings: Option<Arc<Watched<Settings>>>,
    /// Holders of certificates from `tls.peer_ca`.
    pub(crate) peers: Peers,
    /// Holders of certificates from `tls.client_ca`.
    pub(crate) clients: Peers,
}

impl NodeTls {
    /// Loads the files, and spawns the task that reloads them.
    pub(crate) fn start(config: &Tls, clock: &Arc<dyn Clock>, tasks: &mut Tasks) -> Result<Self> {
        let (Some(certificate), Some(key)) = (config.certificate.clone(), config.key.clone())
        else {
            return Ok(Self::default());
        };
        let mut paths = vec![certificate.clone(), key.clone()];
        let (mut tls, mut authorities) = (Self::default(), Vec::new());
        for (setting, path, holders) in [
            ("tls.peer_ca", &config.peer_ca, &mut tls.peers),
            ("tls.client_ca", &config.client_ca, &mut tls.clients),
        ] {
            let Some(path) = path else { continue };
            *holders = Peers::signed_by(&read(path)?, Arc::clone(clock))
                .map_err(|e| e.context(setting))?;
            authorities.push((path.clone(), holders.clone()));
            paths.push(path.clone());
        }
        let config = config.clone();
        let settings = Watched::load("tls", paths, move || {
            let settings = Settings::load(&config, &certificate, &key)?;
            for (path, holders) in &authorities {
                holders.replace_authority(&read(path)?)?;
            }
            Ok(settings)
        })?;
        tasks.spawn(Arc::clone(&settings).watch());
        tls.settings = Some(settings);
        Ok(tls)
    }

    pub(crate) fn scheme(&self) -> &'static str {
        if self.settings.is_some() {
            "https"
        } else {
            "http"
        }
    }

    pub(crate) fn acceptor(&self, protocol: Protocol) -> Option<TlsAcceptor> {
        let settings = self.settings.as_ref()?.current();
        Some(TlsAcceptor::from(Arc::clone(match protocol {
            Protocol::Grpc => &settings.grpc,
            Protocol::Http => &settings.http,
        })))
    }

    pub(super) fn connector(&self) -> Option<TlsConnector> {
        let settings = self.settings.as_ref()?.current();
        Some(TlsConnector::from(Arc::clone(&settings.outgoing)))
    }

    /// Checks the current certificate against the node's advertised endpoint. Returns None without TLS.
    pub(crate) fn certificate(&self, endpoint: &str, now_ms: i64) -> Option<Certificate> {
        let settings = self.settings.as_ref()?.current();
        settings.certificate.status(endpoint, now_ms)
    }
}
