//! `tidegate demo --cluster`: a local cluster loses a worker during a backfill, under a stream of changes.

mod backfill;
mod nodes;
mod source;
mod stream;
mod verify;

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use tidegate_change::clock::SystemRandom;
use tidegate_change::{Code, Error, Result};
use tidegate_client::{BatchStream, Client, ClientOptions, SqlTicket};

use self::nodes::{Cluster, METADATA_NODES, WORKERS};
use self::source::Source;
use self::stream::{BATCH_CHANGES, Stream};
use super::Arguments;
use crate::commands::serve::stop_signal;
use crate::context::Context;
use crate::render;

const TABLE: &str = "orders";
const SPEC: &str = include_str!("orders.yaml");
const VIEW: &str = "revenue";
const VIEW_QUERY: &str =
    "SELECT store_id, count(*) AS orders, sum(cents) AS cents FROM orders GROUP BY store_id";
const LANDING: &str = "landing";
/// Batches of the stream before the backfill, and again after it.
const SURROUNDING_BATCHES: u32 = 2;
/// With `--serve`, the stream ends after about an hour, so that a forgotten demo does not fill the disk.
const SERVED_BATCHES: u32 = 6_000;
const START_ATTEMPTS_MAX: u32 = 3;
/// Longer than an election on a busy machine.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize)]
struct Summary {
    backfilled_rows: u32,
    streamed_changes: u64,
    killed_worker: String,
    verified_table_rows: usize,
    verified_view_rows: usize,
    lake: String,
}

pub(crate) async fn run(context: &Context, arguments: &Arguments) -> Result<()> {
    context.require_local("demo")?;
    if !arguments.http.ip().is_loopback() {
        let message = format!(
            "--http: expected a loopback address, found {}",
            arguments.http
        );
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let stopped = stop_signal()?;
    let is_verified = Cell::new(false);
    tokio::select! {
        result = Box::pin(tour(context, arguments, &is_verified)) => result,
        () = stopped => match is_verified.get() {
            true => Ok(()),
            false => Err(Error::new(Code::Cancelled, "the demo was interrupted")),
        },
    }
}

async fn tour(context: &Context, arguments: &Arguments, is_verified: &Cell<bool>) -> Result<()> {
    context.say(&format!(
        "1. Starting {METADATA_NODES} metadata nodes and {WORKERS} compute nodes."
    ));
    let mut source = Source::default();
    let export = source.add_old_rows(arguments.rows.into(), &SystemRandom);
    let (mut cluster, directory) = start(context, arguments.http, export.len()).await?;
    context.say(&format!("   Console: http://{}", cluster.console));
    context.say(&format!("   Data and logs: {}", directory.display()));
    if arguments.serve {
        super::live::show_console(cluster.console);
    }
    let client = Client::new(ClientOptions {
        retry_for: RETRY_TIMEOUT,
        ..ClientOptions::new(&cluster.endpoints)
    })?;

    context.say(&format!("2. Streaming batches of {BATCH_CHANGES} changes into table {TABLE}, which view {VIEW} follows."));
    client.create_table(SPEC).await?;
    let create_view = format!("CREATE MATERIALIZED VIEW {VIEW} TRIGGER ON UPDATE AS {VIEW_QUERY}");
    sql(&client, &create_view).await?;
    let mut stream = Stream {
        client: &client,
        source,
        file: directory.join("changes.csv"),
    };
    stream.run_while(|sent| sent < SURROUNDING_BATCHES).await?;

    context.say(&format!(
        "3. Backfilling {} older rows while the stream continues.",
        arguments.rows
    ));
    let landing = directory.join(LANDING);
    let backfill = Box::pin(backfill::run(
        context,
        &mut cluster,
        &mut stream,
        &landing,
        export,
        arguments.rows,
    ))
    .await?;
    stream.run_while(|sent| sent < SURROUNDING_BATCHES).await?;

    context.say("4. Comparing every row of the table and the view with the source.");
    sql(&client, &format!("REFRESH MATERIALIZED VIEW {VIEW}")).await?;
    let orders = stream.source.orders();
    let revenue = stream.source.revenue();
    let summary = Summary {
        backfilled_rows: backfill.rows,
        streamed_changes: stream.source.changes(),
        killed_worker: backfill.killed_worker,
        verified_table_rows: verify::table(&client, TABLE, "order_id, store_id, cents", &orders)
            .await?,
        verified_view_rows: verify::table(&client, VIEW, "store_id, orders, cents", &revenue)
            .await?,
        lake: directory.join("lake").display().to_string(),
    };
    context.say("   Both are equal to the source.\n");
    is_verified.set(true);
    render::object(context, &summary)?;

    if !arguments.serve {
        context.say("\nStopping the cluster. Add --serve to keep it and its console running.");
        return Ok(());
    }
    context.say(&format!(
        "\nThe stream continues; press Ctrl+C to stop. In another terminal, try:\n\
         \x20 export TIDEGATE_ENDPOINT={}\n\
         \x20 tidegate cluster status\n\
         \x20 tidegate sql \"SELECT * FROM {VIEW}\"",
        cluster.endpoints
    ));
    stream.run_while(|sent| sent < SERVED_BATCHES).await?;
    std::future::pending().await
}

/// Starts a cluster in a new directory. It retries if a node exits, because another process can take a free port first.
async fn start(
    context: &Context,
    console: SocketAddr,
    backfill_bytes: usize,
) -> Result<(Cluster, PathBuf)> {
    let mut attempt = 1;
    loop {
        tidegate_engine::data_directory::create(&context.local, context.lake.as_deref())?;
        let directory =
            new_directory(&context.local).map_err(|e| Error::io(context.local.display(), e))?;
        let landing = directory.join(LANDING);
        let mut cluster = Cluster::spawn(&directory, &landing, console, backfill_bytes)?;
        let ready = Box::pin(cluster.wait_until_ready()).await;
        match ready {
            Ok(()) => return Ok((cluster, directory)),
            Err(error) if error.code() == Code::Unavailable && attempt < START_ATTEMPTS_MAX => {
                drop(cluster);
                fs::remove_dir_all(&directory).map_err(|e| Error::io(directory.display(), e))?;
                attempt += 1;
            }
            Err(error) => {
                return Err(error.with_hint(format!("the logs are in {}", directory.display())));
            }
        }
    }
}

/// A Raft log records the ports of its cluster, so each run needs its own directory.
fn new_directory(parent: &Path) -> std::io::Result<PathBuf> {
    let directory = tempfile::Builder::new()
        .prefix("demo-cluster-")
        .tempdir_in(parent)?
        .keep();
    fs::create_dir(directory.join(LANDING))?;
    directory.canonicalize()
}

async fn sql(client: &Client, statement: &str) -> Result<BatchStream> {
    let ticket = SqlTicket {
        sql: statement.to_owned(),
        ..SqlTicket::default()
    };
    Ok(Box::pin(client.run_sql(&ticket)).await?.rows)
}

#[expect(clippy::disallowed_methods, reason = "the pace of the demo")]
async fn pause(duration: Duration) {
    tokio::time::sleep(duration).await;
}
