//! A cluster driven through its interfaces: what a scheduler calls by gRPC, and what a client of Arrow Flight
//! puts and gets.
//!
//! Everything that embedded mode does has a call. Three things differ, and are done here otherwise:
//!
//! - A stream reader's view of the feed is a Flight ticket only; `ReadChanges` takes ranges. Both ways ask for
//!   it by Flight.
//! - `ReadChanges` must be told where to begin, and says so itself when it is not.
//! - A node takes its clock from its environment, so a test that sets the clock starts a node again, and its
//!   batches go to that node: who coordinates a batch says what time it is.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::TryStreamExt;
use serde_json::Value;
use tidegate_change::Snapshot;
use tidegate_change::json;
use tidegate_client::flight::{ChangesTicket, ReadTicket, RejectsTicket, StreamTicket, Ticket};
use tidegate_client::{Client, ClientOptions, SentFile, SentInput, SubmitOptions, v1};
use tidegate_rpc::status::error_of;
use tidegate_rpc::v1::table_service_client::TableServiceClient;
use tokio::runtime::{Builder, Runtime};
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use crate::harness::{Answer, EventFile, FeedRequest, Harness, Refusal};

/// The node whose clock tests set.
pub const CLOCKED: usize = 0;
/// How long calls are repeated while a node comes back.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long a batch may take.
const BATCH: Duration = Duration::from_secs(300);

/// How events go in and rows come out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// `SubmitBatch` with addresses of files; rows as JSON by `TableService`.
    Grpc,
    /// `DoPut` of files in pieces; rows by `DoGet`.
    Flight,
}

impl Transport {
    /// All of them.
    pub const ALL: [Self; 2] = [Self::Grpc, Self::Flight];
}

/// Gives the node [`CLOCKED`] this clock, where it has another.
pub type Restart<'a> = &'a (dyn Fn(Option<i64>) -> Result<()> + Sync);

/// Nodes that are called in turn: what one of them did is asked of the next.
pub struct Remote<'a> {
    transport: Transport,
    endpoints: Vec<String>,
    /// Where files are that the nodes open.
    directory: PathBuf,
    restart: Option<Restart<'a>>,
    clock: Mutex<Option<i64>>,
    /// Why the clock could not be set; told by the next call.
    failure: Mutex<Option<String>>,
    turn: AtomicUsize,
    created: Mutex<Vec<String>>,
    runtime: Runtime,
}

impl<'a> Remote<'a> {
    /// A user of nodes.
    ///
    /// # Errors
    /// When there is no thread, or no directory for its files.
    pub fn new(transport: Transport, endpoints: &[String], directory: &Path) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        Ok(Self {
            transport,
            endpoints: endpoints.to_vec(),
            directory: directory.to_owned(),
            restart: None,
            clock: Mutex::default(),
            failure: Mutex::default(),
            turn: AtomicUsize::new(0),
            created: Mutex::default(),
            runtime: Builder::new_current_thread().enable_all().build()?,
        })
    }

    /// The same, which may set a node's clock.
    #[must_use]
    pub fn with_clock(self, restart: Restart<'a>) -> Self {
        Self {
            restart: Some(restart),
            ..self
        }
    }

    /// Drops what was created, and its files.
    ///
    /// # Errors
    /// When a table cannot be dropped, or is there afterwards.
    pub fn drop_tables(&self) -> Result<()> {
        let tables = std::mem::take(&mut *lock(&self.created));
        for table in tables {
            let (first, second) = (self.client()?, self.client()?);
            self.runtime.block_on(first.drop_table(&table, false))?;
            let gone = self.runtime.block_on(second.describe_table(&table));
            let code = gone.err().map(|error| error.code().to_string());
            ensure!(
                code.as_deref() == Some("TABLE_NOT_FOUND"),
                "{table} was dropped, and another node says {code:?}"
            );
        }
        std::fs::remove_dir_all(&self.directory).context("files of a user")
    }

    /// The node whose turn it is.
    fn next(&self) -> Answer<&str> {
        if let Some(failure) = lock(&self.failure).take() {
            return Err(Refusal::outside(failure));
        }
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let endpoint = self.endpoints.get(turn % self.endpoints.len().max(1));
        let endpoint = endpoint.map(String::as_str);
        endpoint.ok_or_else(|| Refusal::outside("no node"))
    }

    fn client(&self) -> Answer<Client> {
        client_of(self.next()?)
    }

    /// The client that batches go to.
    fn batch_client(&self) -> Answer<Client> {
        let own = self.client()?;
        match (*lock(&self.clock), self.endpoints.get(CLOCKED)) {
            (Some(_), Some(endpoint)) => client_of(endpoint),
            _ => Ok(own),
        }
    }

    async fn tables(&self) -> Answer<TableServiceClient<Channel>> {
        let endpoint = Endpoint::from_shared(self.next()?.to_owned());
        let connecting = endpoint.map_err(Refusal::outside)?;
        let channel = connecting.connect().await.map_err(Refusal::outside)?;
        Ok(TableServiceClient::new(channel))
    }

    /// Rows of a Flight ticket.
    async fn get(&self, ticket: Ticket) -> Answer<Vec<Value>> {
        let mut rows = self.client()?.fetch_rows(&ticket).await?;
        let mut text = Vec::new();
        while let Some(batch) = rows.batches.try_next().await? {
            json::write_rows(&batch, &mut text)?;
        }
        let text = String::from_utf8(text).map_err(Refusal::outside)?;
        parsed(text.lines())
    }

    async fn submit(
        &self,
        table: &str,
        batch_id: &str,
        files: &[EventFile],
        snapshot: Option<Snapshot>,
    ) -> Answer<Value> {
        let client = match snapshot {
            Some(own) => self.batch_client()?.with_scoped_snapshot(
                tidegate_client::Snapshot {
                    version: own.version,
                    position: own.position,
                },
                own.scope,
            ),
            None => self.batch_client()?,
        };
        let options = SubmitOptions {
            batch_id: Some(batch_id.to_owned()),
            ..SubmitOptions::default()
        };
        let written = self.written(table, batch_id, files)?;
        let batch_id = match self.transport {
            Transport::Grpc => {
                let address = |(_, path): &(String, PathBuf)| format!("file://{}", path.display());
                let addresses: Vec<String> = written.iter().map(address).collect();
                let batch = client.submit(table, &addresses, &options).await?;
                batch.batch_id
            }
            Transport::Flight => {
                let files = written.into_iter().map(|(name, path)| SentFile {
                    name,
                    input: SentInput::Path(path),
                });
                client.send(table, files.collect(), &options).await?
            }
        };
        let result = client.wait_for_batch(table, &batch_id, Some(BATCH), |_| {});
        serde_json::to_value(result.await?).map_err(Refusal::outside)
    }

    /// Files of a batch; each batch has a folder, so that names may come again.
    fn written(
        &self,
        table: &str,
        batch_id: &str,
        files: &[EventFile],
    ) -> Answer<Vec<(String, PathBuf)>> {
        let folder = self.directory.join(table).join(batch_id);
        std::fs::create_dir_all(&folder).map_err(Refusal::outside)?;
        let mut written = Vec::new();
        for file in files {
            let path = folder.join(&file.name);
            std::fs::write(&path, &file.bytes).map_err(Refusal::outside)?;
            written.push((file.name.clone(), path));
        }
        Ok(written)
    }
}

impl std::fmt::Debug for Remote<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Remote")
            .field("transport", &self.transport)
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

fn lock<T>(shared: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn client_of(endpoint: &str) -> Answer<Client> {
    let options = ClientOptions {
        retry_for: PATIENCE,
        ..ClientOptions::new(endpoint)
    };
    Ok(Client::new(options)?)
}

fn parsed<'t>(lines: impl IntoIterator<Item = &'t str>) -> Answer<Vec<Value>> {
    let values = lines.into_iter().map(serde_json::from_str);
    values.collect::<Result<_, _>>().map_err(Refusal::outside)
}

/// All rows of a stream of JSON.
async fn gathered<T>(
    mut answers: Streaming<T>,
    rows_of: impl Fn(T) -> Vec<String>,
) -> Answer<Vec<Value>> {
    let mut rows = Vec::new();
    while let Some(answer) = answers.message().await.map_err(|e| error_of(&e))? {
        let lines = rows_of(answer);
        rows.extend(parsed(lines.iter().map(String::as_str))?);
    }
    Ok(rows)
}

impl Harness for Remote<'_> {
    fn create(&self, spec: &str) -> Answer<()> {
        let created = self.client()?;
        let (table, _) = self.runtime.block_on(created.create_table(spec))?;
        lock(&self.created).push(table);
        Ok(())
    }

    fn alter(&self, table: &str, spec: &str) -> Answer<()> {
        let client = self.client()?;
        let altered = self.runtime.block_on(client.alter_table(table, spec));
        Ok(altered.map(drop)?)
    }

    fn apply_as(
        &self,
        table: &str,
        batch_id: &str,
        files: &[EventFile],
        snapshot: Option<Snapshot>,
    ) -> Answer<Value> {
        self.runtime
            .block_on(self.submit(table, batch_id, files, snapshot))
    }

    fn read_where(
        &self,
        table: &str,
        version: Option<i64>,
        filter: Option<String>,
    ) -> Answer<Vec<Value>> {
        let table = table.to_owned();
        self.runtime.block_on(async {
            if self.transport == Transport::Flight {
                let ticket = ReadTicket {
                    table,
                    version,
                    filter,
                    ..ReadTicket::default()
                };
                return self.get(Ticket::Read(ticket)).await;
            }
            let request = v1::ReadTableRequest {
                table,
                at: version.map(v1::read_table_request::At::Version),
                r#where: filter.unwrap_or_default(),
                ..v1::ReadTableRequest::default()
            };
            let answers = self.tables().await?.read_table(request).await;
            let answers = answers.map_err(|e| error_of(&e))?.into_inner();
            gathered(answers, |answer| answer.rows).await
        })
    }

    fn changes(&self, table: &str, request: FeedRequest) -> Answer<Vec<Value>> {
        let table = table.to_owned();
        let (from, to, allow_out_of_range) = match request {
            FeedRequest::Stream { from, after } => {
                let ticket = StreamTicket {
                    table,
                    after,
                    from_version: from,
                    ..StreamTicket::default()
                };
                return self.runtime.block_on(self.get(Ticket::Stream(ticket)));
            }
            FeedRequest::Range {
                from,
                to,
                allow_out_of_range,
            } => (from, to, allow_out_of_range),
        };
        self.runtime.block_on(async {
            if self.transport == Transport::Flight {
                let ticket = ChangesTicket {
                    table,
                    from_version: from,
                    to_version: to,
                    allow_out_of_range,
                    ..ChangesTicket::default()
                };
                return self.get(Ticket::Changes(ticket)).await;
            }
            let request = v1::ReadChangesRequest {
                table,
                start: from.map(v1::read_changes_request::Start::FromVersion),
                end: to.map(v1::read_changes_request::End::ToVersion),
                allow_out_of_range,
            };
            let answers = self.tables().await?.read_changes(request).await;
            let answers = answers.map_err(|e| error_of(&e))?.into_inner();
            gathered(answers, |answer| answer.changes).await
        })
    }

    fn rejects(&self, table: &str) -> Answer<Vec<Value>> {
        let table = table.to_owned();
        self.runtime.block_on(async {
            if self.transport == Transport::Flight {
                let ticket = RejectsTicket { table, limit: None };
                return self.get(Ticket::Rejects(ticket)).await;
            }
            let request = v1::ReadRejectsRequest { table };
            let answers = self.tables().await?.read_rejects(request).await;
            let answers = answers.map_err(|e| error_of(&e))?.into_inner();
            gathered(answers, |answer| answer.rejects).await
        })
    }

    fn set_clock(&self, seconds: Option<i64>) {
        let set = match self.restart {
            Some(restart) => restart(seconds),
            None if seconds.is_none() => return,
            None => Err(anyhow::anyhow!("nobody may set the clock of this cluster")),
        };
        match set {
            Ok(()) => *lock(&self.clock) = seconds,
            Err(error) => *lock(&self.failure) = Some(format!("{error:#}")),
        }
    }
}
