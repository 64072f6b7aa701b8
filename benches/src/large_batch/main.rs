//! `large-batch`: one batch of many events through a running cluster, with the memory of every process.
//!
//! Makes files of change events of an orders table, submits all of them as one batch that the nodes open
//! themselves, and reads the table back: it must hold the newest event of every key, value by value. Fails when a
//! process ever had more memory than allowed. `benches/run large` starts a cluster for it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use futures::TryStreamExt;
use serde_json::{Value, json};
use tidegate_benches::load::{self, Contents, Distribution, Form, KeyKind, Load, Tally};
use tidegate_benches::processes::{Processes, Usage};
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_client::flight::{ReadTicket, Ticket};
use tidegate_client::{Client, ClientOptions, SubmitOptions};

/// Name of the table.
const TABLE: &str = "orders";

/// One large batch through a running cluster.
#[derive(Debug, Parser)]
struct Arguments {
    /// How nodes are reached, `http://host:port,…`.
    #[arg(long)]
    endpoint: String,
    /// Ids of the cluster's processes.
    #[arg(long = "pid", required = true)]
    pids: Vec<u32>,
    /// Directory of the events, below a directory of the nodes' sources.
    #[arg(long)]
    work: PathBuf,
    /// Events of the batch.
    #[arg(long, default_value_t = 20_000_000)]
    events: u64,
    /// Events of a file.
    #[arg(long, default_value_t = 1_000_000)]
    file_events: u64,
    /// Keys that most events are about.
    #[arg(long, default_value_t = 20_000_000)]
    keys: u64,
    /// Form of the files.
    #[arg(long, value_enum, default_value = "debezium")]
    format: Form,
    /// Key buckets; by default what the cluster chooses.
    #[arg(long)]
    buckets: Option<u32>,
    /// MiB of memory that no process may exceed.
    #[arg(long, default_value_t = 1024.0)]
    peak_max_mib: f64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arc::new(Arguments::parse());
    let bytes = make(&arguments)?;
    println!("events: {} in {:.2} GB", arguments.events, giga(bytes));
    let client = Client::new(ClientOptions::new(&arguments.endpoint))?;
    client.create_table(&spec(&arguments)).await?;
    let before = Processes::read(&arguments.pids)?;
    let started_ns = SystemClock.monotonic_ns();
    // It takes a thread of this process while the batch runs.
    let own = Arc::clone(&arguments);
    let expected = tokio::task::spawn_blocking(move || expect(&own));
    let result = submit(&client, &arguments).await?;
    let took = since(started_ns);
    let used = Processes::read(&arguments.pids)?.since(&before)?;
    let cpu_seconds: f64 = used.iter().map(|usage| usage.cpu_seconds).sum();
    println!(
        "batch: {:.1} s, {cpu_seconds:.1} s of CPU; {result}",
        took.as_secs_f64()
    );
    print_usage(&used);
    let started_ns = SystemClock.monotonic_ns();
    let found = read(&client).await?;
    println!(
        "read: {} rows in {:.1} s",
        found.rows_count,
        since(started_ns).as_secs_f64()
    );
    let after = Processes::read(&arguments.pids)?.since(&before)?;
    print_usage(&after);
    let expected = expected.await.context("the tally panicked")??;
    ensure!(
        found == expected,
        "the table holds {} rows with digest {:x} instead of {} with {:x}",
        found.rows_count,
        found.digest,
        expected.rows_count,
        expected.digest
    );
    println!("the table holds what the events leave");
    check_peaks(&after, arguments.peak_max_mib)
}

/// Makes the files that are not there yet; bytes of all of them.
fn make(arguments: &Arguments) -> Result<u64> {
    let folder = events_of(&arguments.work);
    std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
    let mut bytes = 0;
    for load in loads(arguments) {
        let number = load.batch;
        let path = match arguments.format {
            Form::Parquet => folder.join(format!("part-{number:05}.parquet")),
            Form::Debezium => folder.join(format!("part-{number:05}.jsonl")),
        };
        if !path.try_exists()? {
            let (unfinished, changes) = (path.with_extension("unfinished"), load::changes(&load)?);
            load::write(&unfinished, arguments.format, &changes)?;
            std::fs::rename(&unfinished, &path)?;
        }
        bytes += std::fs::metadata(&path)?.len();
    }
    Ok(bytes)
}

/// What the table must hold after the events of all files.
fn expect(arguments: &Arguments) -> Result<Contents> {
    let mut tally = Tally::new()?;
    for load in loads(arguments) {
        tally.take(&load::changes(&load)?)?;
    }
    tally.contents()
}

/// The files.
fn loads(arguments: &Arguments) -> Vec<Load> {
    let (mut loads, mut left) = (Vec::new(), arguments.events);
    while left > 0 {
        let events = left.min(arguments.file_events.max(1));
        left -= events;
        loads.push(Load {
            rows: arguments.keys,
            events,
            batch: loads.len() as u64 + 1,
            distribution: Distribution::Uniform,
            keys: KeyKind::Int,
        });
    }
    loads
}

fn events_of(work: &Path) -> PathBuf {
    work.join("events")
}

/// The table's spec.
fn spec(arguments: &Arguments) -> String {
    let is_debezium = arguments.format == Form::Debezium;
    let column = |(name, kind): (&str, &str)| {
        let mut column = json!({"name": name, "type": kind});
        if let Some(members) = column.as_object_mut()
            && is_debezium
            && kind == "timestamp"
        {
            members.insert("encoding".into(), "epoch_us".into());
        }
        column
    };
    let columns = KeyKind::Int.columns().iter().chain(&load::PAYLOAD_COLUMNS);
    let mut schema: Vec<Value> = columns.copied().map(column).collect();
    let mut spec = json!({
        "name": TABLE,
        "keys": ["order_id"],
    });
    if let Some(spec) = spec.as_object_mut() {
        if is_debezium {
            // The sequence follows from the position in the source's log.
            spec.insert("source".into(), json!({"format": "debezium"}));
        } else {
            schema.extend([column(("_seq", "long")), column(("op", "string"))]);
            spec.insert("sequence_by".into(), "_seq".into());
            spec.insert("except_column_list".into(), json!(["op"]));
            spec.insert("apply_as_deletes".into(), "op = 'D'".into());
        }
        spec.insert("schema".into(), schema.into());
        if let Some(buckets) = arguments.buckets {
            spec.insert("buckets".into(), buckets.into());
        }
    }
    spec.to_string()
}

/// Submits the files as one batch and waits for it.
async fn submit(client: &Client, arguments: &Arguments) -> Result<Value> {
    let folder = events_of(&std::fs::canonicalize(&arguments.work)?);
    let options = SubmitOptions {
        batch_id: Some("large".to_owned()),
        ..SubmitOptions::default()
    };
    let address = format!("file://{}/", folder.display());
    let batch = client.submit(TABLE, &[address], &options).await?;
    let mut phase = String::new();
    let told = |progress: &tidegate_client::v1::BatchProgress| {
        if progress.phase != phase {
            phase.clone_from(&progress.phase);
            println!("phase: {phase}");
        }
    };
    let waited = client.wait_for_batch(TABLE, &batch.batch_id, None, told);
    let result = serde_json::to_value(waited.await?)?;
    let events = result.get("events").and_then(Value::as_u64);
    ensure!(events == Some(arguments.events), "read: {result}");
    Ok(result)
}

async fn read(client: &Client) -> Result<Contents> {
    let ticket = Ticket::Read(ReadTicket {
        table: TABLE.to_owned(),
        ..ReadTicket::default()
    });
    let mut rows = client.rows(&ticket).await?;
    let mut found = Contents::new()?;
    while let Some(batch) = rows.batches.try_next().await? {
        found.add(&batch)?;
    }
    Ok(found)
}

fn print_usage(used: &[Usage]) {
    for usage in used {
        println!(
            "  process {}: {:.1} s of CPU, at most {:.0} MiB",
            usage.pid, usage.cpu_seconds, usage.peak_mib
        );
    }
}

fn check_peaks(used: &[Usage], peak_max_mib: f64) -> Result<()> {
    for usage in used {
        ensure!(
            usage.peak_mib < peak_max_mib,
            "process {} took {:.0} MiB",
            usage.pid,
            usage.peak_mib
        );
    }
    Ok(())
}

fn since(started_ns: u64) -> Duration {
    Duration::from_nanos(SystemClock.monotonic_ns() - started_ns)
}

#[expect(clippy::cast_precision_loss, reason = "it is shown with two digits")]
fn giga(bytes: u64) -> f64 {
    bytes as f64 / 1e9
}
