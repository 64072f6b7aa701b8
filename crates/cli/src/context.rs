//! Where a command runs and how it talks.

use std::io::{BufWriter, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use tidegate_change::clock::{FixedClock, SystemClock, SystemRandom};
use tidegate_change::{Clock, Code, Error, Result};
use tidegate_client::{Client, ClientOptions, TlsOptions, Token};
use tidegate_query::output::{Output, OutputFormat};
use tidegate_server::config::Bytes;
use tidegate_server::memory::MemorySettings;
use tidegate_server::{Config, LocalSocket, OpenOptions, Reader, RemoteStores, TableEngine};

use crate::arguments::GlobalOptions;
use crate::backend::{Backend, Local, Remote};
use crate::edition;
use crate::terminal::Escaping;

/// Environment variable that fixes the clock, unix seconds.
pub(crate) const CLOCK_VARIABLE: &str = "TIDEGATE_CLOCK";

/// The options in effect.
#[derive(Debug)]
pub(crate) struct Context {
    /// The cluster that commands talk to, where one is named.
    client: Option<Client>,
    /// The connection to a command that serves the local directory, once one was found.
    holder: OnceLock<(Client, LocalSocket)>,
    /// Directory of the local lake.
    pub(crate) local: PathBuf,
    /// Whether the directory was named by the user.
    pub(crate) local_is_named: bool,
    /// Address of the lake, where one is named.
    pub(crate) lake: Option<String>,
    /// The configuration file.
    pub(crate) config: Option<PathBuf>,
    stores: RemoteStores,
    /// Output format.
    pub(crate) format: OutputFormat,
    /// Whether to print nothing but data and errors.
    pub(crate) quiet: bool,
    /// Whether to wait for the directory.
    pub(crate) wait_lock: bool,
    /// The memory settings that were given.
    pub(crate) memory: MemorySettings,
    /// Time.
    pub(crate) clock: Arc<dyn Clock>,
}

impl Context {
    pub(crate) fn new(options: &GlobalOptions) -> Result<Self> {
        // Without a file, the variables of a node do not redirect other commands.
        let is_shared = |name: &str| {
            name.starts_with("TIDEGATE_STORES_") || name.starts_with("TIDEGATE_CATALOGS_")
        };
        let applies = |name: &str| options.config.is_some() || is_shared(name);
        let config = Config::read(options.config.as_deref(), |name| {
            std::env::var(name).ok().filter(|_| applies(name))
        })?;
        let bytes = |flag: Option<Bytes>, setting| flag.or(setting).map(|bytes| bytes.0);
        let memory = MemorySettings {
            limit: bytes(options.memory_limit, config.memory_limit),
            batch: bytes(options.memory, config.memory),
            caches: bytes(options.cache_memory, config.cache_memory),
            ..MemorySettings::default()
        };
        memory.validate()?;
        Ok(Self {
            config: options.config.clone(),
            stores: RemoteStores::new(config.stores).with_catalogs(config.catalogs),
            client: client(options)?,
            holder: OnceLock::new(),
            local: options.local.clone().unwrap_or(config.data),
            local_is_named: options.local.is_some(),
            lake: options
                .lake
                .clone()
                .filter(|lake| !lake.is_empty())
                .or(config.lake),
            format: output_format(options)?,
            quiet: options.quiet,
            wait_lock: options.wait_lock,
            memory,
            clock: clock(std::env::var(CLOCK_VARIABLE).ok().as_deref())?,
        })
    }

    /// The cluster if an endpoint is set, otherwise the local directory.
    pub(crate) fn backend(&self) -> Box<dyn Backend + '_> {
        self.backend_of(self.cluster())
    }

    /// The same for a command that writes, which must go through the process that holds the directory.
    pub(crate) fn writing_backend(&self) -> Result<Box<dyn Backend + '_>> {
        Ok(self.backend_of(self.node()?))
    }

    fn backend_of<'a>(&'a self, client: Option<&'a Client>) -> Box<dyn Backend + 'a> {
        match client {
            Some(client) => Box::new(Remote {
                context: self,
                client,
            }),
            None => Box::new(Local { context: self }),
        }
    }

    /// The cluster that commands talk to; None where they work on the local directory.
    pub(crate) fn cluster(&self) -> Option<&Client> {
        self.client.as_ref()
    }

    /// The cluster, or else the long-running command that serves the local directory now.
    pub(crate) fn node(&self) -> Result<Option<&Client>> {
        let socket = match &self.client {
            Some(client) => return Ok(Some(client)),
            None if self.wait_lock => LocalSocket::wait(&self.local),
            None => LocalSocket::find(&self.local),
        };
        let Some(socket) = socket else {
            return Ok(None);
        };
        if self.lake.is_some() {
            // Rejects a lake that the directory cannot have.
            self.reader()?;
        }
        let client = Client::new(ClientOptions::new(&socket.endpoint()))?;
        Ok(Some(&self.holder.get_or_init(|| (client, socket)).0))
    }

    /// Like [`Self::node`], for work that outlasts the command.
    pub(crate) fn require_node(&self, what: &str) -> Result<&Client> {
        self.node()?.map_or_else(|| self.require_cluster(what), Ok)
    }

    /// The cluster, for commands that need one.
    pub(crate) fn require_cluster(&self, what: &str) -> Result<&Client> {
        self.client.as_ref().ok_or_else(|| {
            let message = format!("{what}: requires a cluster");
            Error::new(Code::InvalidArgument, message)
                .with_hint("specify a node with --endpoint http://HOST:PORT or TIDEGATE_ENDPOINT")
        })
    }

    /// Refuses a cluster, for commands that work on the local directory.
    pub(crate) fn require_local(&self, what: &str) -> Result<()> {
        match self.client {
            Some(_) => {
                let message = format!("{what}: requires a local data directory");
                Err(Error::new(Code::InvalidArgument, message)
                    .with_hint("omit --endpoint and unset TIDEGATE_ENDPOINT"))
            }
            None => Ok(()),
        }
    }

    /// Opens the directory for reading; no lock is taken.
    pub(crate) fn reader(&self) -> Result<Reader> {
        let options = self.open_options();
        let reader = Reader::open_in(&self.local, self.lake.as_deref(), &options.stores)?;
        Ok(reader.with_memory(options.memory().queries.into()))
    }

    /// Opens the directory for writing and takes its lock.
    pub(crate) async fn writer(&self) -> Result<TableEngine> {
        let opened = TableEngine::open(&self.local, self.open_options()).await;
        let tables = opened.map_err(|error| {
            if error.code() != Code::DirectoryHeld || LocalSocket::find(&self.local).is_none() {
                return error;
            }
            error.with_hint("stop the running mirror or pipeline, or add a pipeline to it with `tidegate pipeline create`")
        })?;
        Box::pin(edition::check_writable(&tables)).await?;
        Ok(tables)
    }

    /// How a directory is opened for writing.
    pub(crate) fn open_options(&self) -> OpenOptions {
        let default = OpenOptions::default().with_memory(self.memory.plan());
        edition::with_hooks(OpenOptions {
            clock: Arc::clone(&self.clock),
            random: Arc::new(SystemRandom),
            wait_lock: self.wait_lock,
            lake: self.lake.clone(),
            stores: self.stores.clone(),
            ..default
        })
    }

    /// Where data goes.
    pub(crate) fn output(&self) -> Output {
        let stdout = BufWriter::with_capacity(64 << 10, std::io::stdout());
        // Files and pipes get the control characters of every machine-readable format.
        if self.format == OutputFormat::Table || std::io::stdout().is_terminal() {
            return Box::new(Escaping(stdout));
        }
        Box::new(stdout)
    }

    /// Reports the cells of a CSV output that differ from their values.
    pub(crate) fn report_escaped(&self, count: u64) {
        if count > 0 {
            let cells = if count == 1 { "cell" } else { "cells" };
            self.say(&format!(
                "note: escaped {count} {cells} that a spreadsheet would run as a formula; pass --raw-csv for the exact values"
));
        }
    }

    /// Tells the user something that is no data.
    pub(crate) fn say(&self, text: &str) {
        if !self.quiet {
            // Talk that nobody can hear is no reason to fail.
            let _ = writeln!(Escaping(std::io::stderr().lock()), "{text}");
        }
    }

    /// Whether nothing is told but data and failures.
    pub(crate) fn is_quiet(&self) -> bool {
        self.quiet
    }

    /// Whether progress is shown.
    pub(crate) fn shows_progress(&self) -> bool {
        !self.quiet && std::io::stderr().is_terminal()
    }
}

/// What relative paths are resolved against.
pub(crate) fn working_directory() -> Result<PathBuf> {
    std::env::current_dir().map_err(|e| Error::io("the working directory", e))
}

fn output_format(options: &GlobalOptions) -> Result<OutputFormat> {
    match options.output.into() {
        OutputFormat::Csv if options.raw_csv => Ok(OutputFormat::Csv),
        OutputFormat::Csv => Ok(OutputFormat::SpreadsheetCsv),
        _ if options.raw_csv => Err(Error::new(
            Code::InvalidArgument,
            "--raw-csv requires --output csv",
        )),
        format => Ok(format),
    }
}

fn client(options: &GlobalOptions) -> Result<Option<Client>> {
    let Some(endpoint) = options.endpoint.as_deref().filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let token = options.token_file.clone().map(Token::File);
    let options = ClientOptions {
        tls: TlsOptions {
            authority: options.ca_cert.clone(),
            certificate: options.client_certificate.clone(),
            key: options.client_key.clone(),
        },
        ..ClientOptions::new(endpoint)
    };
    let client = Client::new(options)?;
    Ok(Some(match token {
        Some(token) => client.with_token(token),
        None => client,
    }))
}

fn clock(fixed: Option<&str>) -> Result<Arc<dyn Clock>> {
    let Some(text) = fixed.filter(|text| !text.is_empty()) else {
        return Ok(Arc::new(SystemClock));
    };
    let now_ms = text
        .trim()
        .parse::<i64>()
        .ok()
        .and_then(|seconds| seconds.checked_mul(1000));
    match now_ms {
        Some(now_ms) => Ok(Arc::new(FixedClock { now_ms })),
        None => {
            let message = format!("{CLOCK_VARIABLE}: expected Unix seconds, found {text:?}");
            Err(Error::new(Code::InvalidArgument, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_stands_where_the_environment_says() {
        assert_eq!(
            clock(Some("1777629600")).unwrap().now_ms(),
            1_777_629_600_000
        );
        assert_eq!(
            clock(Some("soon")).unwrap_err().code(),
            Code::InvalidArgument
        );
        assert!(clock(None).unwrap().now_ms() > 1_777_629_600_000 - 400_000_000_000);
    }
}
