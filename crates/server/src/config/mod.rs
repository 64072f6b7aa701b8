//! The configuration of a node: plain data, from a file, then the environment, then flags.
//!
//! Every value has a default that serves one machine; [`Config::validate`] checks what values say together.

mod auth;
mod cluster;
mod load;

use std::net::SocketAddr;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::memory::{CONCURRENT_BATCHES_DEFAULT, MemorySettings, ProcessKind};
use tidegate_engine::stores::Address;

pub(crate) use auth::{AccessMode, provider_url};
pub use auth::{Auth, Http, Oidc, RoleBinding};
pub use cluster::Cluster;
pub use load::{Overrides, VARIABLE_PREFIX};
pub use tidegate_engine::config::{
    Azure, Bytes, CatalogServer, Catalogs, Gcs, ObjectCache, S3, SecretPlace, Sources, Span, Stores,
};

/// Longest drain; a supervisor that stops a node waits no longer than ten seconds.
const DRAIN_MS_MAX: u64 = 9_000;

/// The configuration of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Address for gRPC and Flight. A non-loopback address needs TLS and `auth`, or `insecure_dev`.
    pub listen: SocketAddr,
    /// URL at which other nodes and redirected clients reach this node. Derived from `listen` by default.
    pub advertise: Option<String>,
    /// This node's Raft log, uploads and spill files. The flag is `--local`.
    pub data: PathBuf,
    /// Root of the tables: a directory or object store URL. Required in a cluster. Defaults to `lake` in `data`.
    pub lake: Option<String>,
    /// `meta` and `coordinator` for a metadata node, `coordinator` and `worker` for a compute node, only `worker`, or all three.
    pub roles: Vec<NodeRole>,
    /// Allow a non-loopback listener without TLS. Without `auth`, every client is then an admin.
    pub insecure_dev: bool,
    /// Time for running batches and jobs to finish at shutdown; at most `9s`.
    pub drain: Span,
    /// Memory of the whole node, at least `512MiB`. It caps the other memory settings. Defaults to 80% of the
    /// container's or machine's memory.
    pub memory_limit: Option<Bytes>,
    /// Memory per batch. Larger batches spill to disk. Without `memory_limit`, it also bounds all pipelines together.
    /// Defaults to a quarter of RAM, up to `1GiB`.
    pub memory: Option<Bytes>,
    /// Total budget of the metadata and index caches. Defaults to half of `memory`.
    pub cache_memory: Option<Bytes>,
    /// Limits on requests and on concurrent work.
    pub limits: Limits,
    /// Detection of dead connections.
    pub keep_alive: KeepAlive,
    /// Locations from which clients may ask the node to read files.
    pub sources: Sources,
    /// Locations to which export jobs may write.
    pub exports: Sources,
    /// Setting a certificate and its key enables TLS.
    pub tls: Tls,
    /// Setting a tokens file, an issuer, certificates or anonymous roles turns authentication on. In a cluster, that
    /// requires TLS. Without it, the node admits only its own user and root.
    pub auth: Auth,
    /// The HTTP listener.
    pub http: Http,
    /// The cluster that the node belongs to.
    pub cluster: Cluster,
    /// Access to cloud stores. Unset values come from the provider's standard environment variables. Write a secret
    /// as `env:NAME` or `file:PATH`; a literal value is rejected.
    pub stores: Stores,
    /// The servers that hold the catalog entries of tables. Secrets are `env:NAME` or `file:PATH`, and are read for
    /// each use.
    pub catalogs: Catalogs,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 7420)),
            advertise: None,
            data: "./tidegate-data".into(),
            lake: None,
            roles: NodeRole::ALL.to_vec(),
            insecure_dev: false,
            drain: Span::from_ms(8_000),
            memory_limit: None,
            memory: None,
            cache_memory: None,
            limits: Limits::default(),
            keep_alive: KeepAlive::default(),
            sources: Sources::default(),
            exports: Sources::default(),
            tls: Tls::default(),
            auth: Auth::default(),
            http: Http::default(),
            cluster: Cluster::default(),
            stores: Stores::default(),
            catalogs: Catalogs::default(),
        }
    }
}

/// What a node does.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum NodeRole {
    /// It votes on the metadata log.
    Meta,
    /// It runs SQL and pipelines, and drives batches.
    Coordinator,
    /// It executes parts of batches.
    Worker,
}

impl NodeRole {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Meta, Self::Coordinator, Self::Worker];
}

/// Bounds of what clients may send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// One gRPC message, decompressed.
    pub message_bytes: Bytes,
    /// One Flight message, decompressed.
    pub flight_message_bytes: Bytes,
    /// Headers of one call.
    pub header_bytes: Bytes,
    /// Concurrent calls per connection.
    pub streams: u32,
    /// Open connections; further ones wait.
    pub connections: usize,
    /// Size of one upload. On a single node, an upload must also fit in `limits.spool_bytes`. A cluster buffers one
    /// part of a staged upload, 1/10,000 of this.
    pub put_bytes: Bytes,
    /// Concurrent uploads; further ones wait.
    pub puts: usize,
    /// Concurrent uploads per client, with authentication on.
    pub puts_per_client: usize,
    /// Concurrent calls per client, with authentication on.
    pub calls_per_client: usize,
    /// Longest pause in an upload.
    pub put_idle_timeout: Span,
    /// Disk space for all uploads. A cluster stages the rest in the lake.
    pub spool_bytes: Bytes,
    /// Files in one upload.
    pub put_files: usize,
    /// Columns in one upload, including nested ones.
    pub columns: usize,
    /// Batches running concurrently, including those of pipelines and SQL.
    pub batches: usize,
    /// Batches waiting; further uploads and submissions are rejected.
    pub batches_queued: usize,
    /// Memory shared by all SQL statements, and the same again for pipeline transforms. Defaults to their parts of the memory limit.
    pub query_memory: Option<Bytes>,
    /// Deadline for SQL.
    pub query_timeout: Span,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            message_bytes: Bytes(4 << 20),
            flight_message_bytes: Bytes(16 << 20),
            header_bytes: Bytes(16 << 10),
            streams: 256,
            connections: 1024,
            put_bytes: Bytes(256 << 30),
            puts: 8,
            puts_per_client: 4,
            calls_per_client: 128,
            put_idle_timeout: Span::from_ms(120_000),
            spool_bytes: Bytes(512 << 30),
            put_files: 100_000,
            columns: 10_000,
            batches: CONCURRENT_BATCHES_DEFAULT,
            batches_queued: 1024,
            query_memory: None,
            query_timeout: Span::from_ms(600_000),
        }
    }
}

/// How dead connections are found: a ping after a silence, and a wait for its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct KeepAlive {
    /// Idle time before a connection is pinged.
    pub interval: Span,
    /// Timeout for the ping, and for the first bytes of a new connection.
    pub timeout: Span,
}

impl Default for KeepAlive {
    fn default() -> Self {
        Self {
            interval: Span::from_ms(10_000),
            timeout: Span::from_ms(20_000),
        }
    }
}

/// Encryption; off where no certificate is given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// The node's certificate chain (PEM).
    pub certificate: Option<PathBuf>,
    /// The node's private key (PEM).
    pub key: Option<PathBuf>,
    /// CA of client certificates, different from the peer CA. It requires `auth`. Without it, clients need no certificate.
    pub client_ca: Option<PathBuf>,
    /// CA of the node certificates. Required in a cluster with TLS.
    pub peer_ca: Option<PathBuf>,
    /// With a client CA, also accept clients without a certificate.
    pub client_certificate_optional: bool,
}

impl Tls {
    pub(crate) fn requires_client_certificate(&self) -> bool {
        self.client_ca.is_some() && !self.client_certificate_optional
    }
}

impl Config {
    /// Checks what the values say together.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` or `UNSUPPORTED`, with the name of the value.
    pub fn validate(&self) -> Result<()> {
        self.check_roles()?;
        self.check_exposure()?;
        self.check_cluster()?;
        self.check_auth()?;
        self.memory_settings().validate()?;
        let limits = &self.limits;
        let positive = [
            ("limits.message_bytes", limits.message_bytes.0),
            ("limits.flight_message_bytes", limits.flight_message_bytes.0),
            ("limits.header_bytes", limits.header_bytes.0),
            ("limits.streams", u64::from(limits.streams)),
            ("limits.connections", limits.connections as u64),
            ("limits.put_bytes", limits.put_bytes.0),
            ("limits.puts", limits.puts as u64),
            ("limits.puts_per_client", limits.puts_per_client as u64),
            ("limits.calls_per_client", limits.calls_per_client as u64),
            ("limits.put_idle_timeout", limits.put_idle_timeout.ms()),
            ("limits.put_files", limits.put_files as u64),
            ("limits.columns", limits.columns as u64),
            ("limits.batches", limits.batches as u64),
            (
                "limits.query_memory",
                limits.query_memory.map_or(1, |bytes| bytes.0),
            ),
            ("limits.query_timeout", limits.query_timeout.ms()),
            ("keep_alive.interval", self.keep_alive.interval.ms()),
            ("keep_alive.timeout", self.keep_alive.timeout.ms()),
        ];
        if let Some((name, _)) = positive.iter().find(|(_, value)| *value == 0) {
            return Err(invalid(name, "must be greater than zero"));
        }
        if u32::try_from(limits.header_bytes.0).is_err() {
            return Err(invalid("limits.header_bytes", "must be below 4GiB"));
        }
        if limits.put_bytes.0 > limits.spool_bytes.0 && !self.is_clustered() {
            return Err(invalid(
                "limits.put_bytes",
                "must not exceed limits.spool_bytes",
            ));
        }
        if self.drain.ms() > DRAIN_MS_MAX {
            return Err(invalid("drain", "must be at most 9s"));
        }
        // Any other text is a directory.
        if let Some(lake) = self.lake.as_ref().filter(|lake| lake.contains("://")) {
            Address::parse(lake).map_err(|e| e.context("lake"))?;
        }
        for prefix in &self.sources.prefixes {
            Address::parse(prefix).map_err(|e| e.context("sources.prefixes"))?;
        }
        for prefix in &self.exports.prefixes {
            Address::parse(prefix).map_err(|e| e.context("exports.prefixes"))?;
        }
        match &self.advertise {
            Some(text) if !text.starts_with("http://") && !text.starts_with("https://") => {
                Err(invalid(
                    "advertise",
                    "expected http://host:port or https://host:port",
                ))
            }
            _ => Ok(()),
        }
    }

    /// The settings that decide the node's memory budgets.
    #[must_use]
    pub fn memory_settings(&self) -> MemorySettings {
        let works = self.is_clustered() && self.has_role(NodeRole::Worker);
        MemorySettings {
            kind: match (self.has_role(NodeRole::Meta), works) {
                (false, _) if self.is_compute() => ProcessKind::Compute,
                (false, _) => ProcessKind::Worker,
                (true, false) => ProcessKind::Coordinator,
                (true, true) => ProcessKind::CoordinatorAndWorker,
            },
            limit: self.memory_limit.map(|bytes| bytes.0),
            batch: self.memory.map(|bytes| bytes.0),
            caches: self.cache_memory.map(|bytes| bytes.0),
            queries: self.limits.query_memory.map(|bytes| bytes.0),
            concurrent_batches: Some(self.limits.batches),
        }
    }

    /// Whether connections are encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.tls.certificate.is_some()
    }

    fn check_exposure(&self) -> Result<()> {
        let tls = &self.tls;
        if tls.certificate.is_some() != tls.key.is_some() {
            return Err(invalid("tls", "certificate and key must be set together"));
        }
        if tls.client_ca.is_some() && tls.certificate.is_none() {
            return Err(invalid(
                "tls.client_ca",
                "requires tls.certificate and tls.key",
            ));
        }
        if tls.peer_ca.is_some() && tls.certificate.is_none() {
            return Err(invalid(
                "tls.peer_ca",
                "requires tls.certificate and tls.key",
            ));
        }
        if tls.peer_ca.is_some() && tls.peer_ca == tls.client_ca {
            let why = "must differ from tls.client_ca, or every client would be trusted as a node";
            return Err(invalid("tls.peer_ca", why));
        }
        if let Some((name, address)) = self.exposed_listeners().next()
            && !self.is_encrypted()
            && !self.insecure_dev
        {
            let message =
                format!("{name} {address}: a non-loopback listener requires TLS encryption");
            return Err(Error::new(Code::InvalidArgument, message).with_hint(
                "set tls.certificate and tls.key, or use --insecure-dev on a trusted network",
            ));
        }
        Ok(())
    }
}

fn invalid(name: &str, why: &str) -> Error {
    Error::new(Code::InvalidArgument, format!("{name}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(change: impl FnOnce(&mut Config)) -> Result<()> {
        let mut config = Config::default();
        change(&mut config);
        config.validate()
    }

    #[test]
    fn the_default_is_valid_and_stays_on_this_machine() {
        config(|_| {}).unwrap();
        assert!(Config::default().listen.ip().is_loopback());
    }

    #[test]
    fn nobody_else_is_let_in_without_encryption_unless_it_is_asked_for() {
        let open = "0.0.0.0:7420".parse().unwrap();
        let error = config(|config| config.listen = open).unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument);
        config(|config| {
            config.listen = open;
            config.insecure_dev = true;
        })
        .unwrap();
        config(|config| {
            config.listen = open;
            config.tls.certificate = Some("a".into());
            config.tls.key = Some("b".into());
            config.auth.tokens_file = Some("c".into());
        })
        .unwrap();
    }

    #[test]
    fn values_that_contradict_each_other_are_refused() {
        let refused: [fn(&mut Config); 10] = [
            |config| config.memory_limit = Some(Bytes(64 << 20)),
            |config| config.tls.certificate = Some("a".into()),
            |config| config.tls.client_ca = Some("a".into()),
            |config| config.tls.peer_ca = Some("a".into()),
            |config| {
                config.tls.certificate = Some("a".into());
                config.tls.key = Some("b".into());
                config.tls.client_ca = Some("c".into());
                config.tls.peer_ca = Some("c".into());
            },
            |config| config.limits.put_bytes = Bytes(u64::MAX),
            |config| config.limits.streams = 0,
            |config| config.drain = Span::from_ms(10_000),
            |config| config.advertise = Some("host:7420".into()),
            |config| config.roles.clear(),
        ];
        for change in refused {
            assert_eq!(config(change).unwrap_err().code(), Code::InvalidArgument);
        }
    }
}
