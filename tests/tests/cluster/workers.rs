//! Workers as real processes beside three metadata nodes: batches go through them whatever becomes of some.
//!
//! `TIDEGATE_TEST_KILLS=100 cargo test --test main random_kills -- --nocapture` kills that many nodes of both
//! kinds under load. `TIDEGATE_TEST_EVENTS=2000000 cargo test --release --test main workers::large` applies that
//! many events in little memory and prints what each process took.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_change::{Code, Error};
use tidegate_tests::cluster::{Cluster, ClusterOptions, require_refusal};
use tidegate_tests::harness::{Harness, WithBuckets};
use tidegate_tests::keyed_events::SPEC;
use tidegate_tests::keyed_stream::KeyedStream;
use tidegate_tests::ledger::{self, Signals, wait_for_answer_after, wait_for_progress};

const META: usize = 3;
const WORKERS: usize = 3;
/// Events of a batch in the gate.
const EVENTS: u64 = 8_000;
/// Nodes of both kinds that the gate kills under load.
const KILLS: usize = 5;
/// Sets another number.
const KILLS_VARIABLE: &str = "TIDEGATE_TEST_KILLS";
/// Longest time between an answer and the next kill, and between a kill and the next start, milliseconds.
const PAUSE_MS_MAX: u64 = 600;
/// Sets the events of the large batch.
const EVENTS_VARIABLE: &str = "TIDEGATE_TEST_EVENTS";
/// Events of the large batch in the gate.
const LARGE_EVENTS: u64 = 30_000;

fn started() -> Result<Cluster> {
    let cluster = Cluster::start_with_workers(META, WORKERS)?;
    let client = WithBuckets {
        harness: cluster.client(0)?,
        buckets: 16,
    };
    client.create(SPEC)?;
    Ok(cluster)
}

/// Applies batches on one thread while another does something to a worker.
fn while_batches_run(
    cluster: &mut Cluster,
    stream: &mut KeyedStream,
    act: impl FnOnce(&mut Cluster) -> Result<()> + Send,
) -> Result<()> {
    let ended = AtomicBool::new(false);
    let own = cluster.same_endpoints();
    std::thread::scope(|scope| {
        let batches = scope.spawn(|| {
            let mut count = 0;
            while !ended.load(Ordering::SeqCst) || count < 2 {
                stream.batch(&own, count % META, EVENTS)?;
                count += 1;
            }
            anyhow::Ok(())
        });
        std::thread::sleep(Duration::from_millis(300));
        let acted = act(cluster);
        ended.store(true, Ordering::SeqCst);
        let streamed = batches.join();
        acted?;
        streamed.map_err(|_| anyhow::anyhow!("the stream panicked"))?
    })
}

#[test]
fn batches_go_on_while_workers_are_killed_paused_and_drained() -> Result<()> {
    let mut cluster = started()?;
    let mut stream = KeyedStream::new();
    stream.batch(&cluster, 0, EVENTS)?;
    while_batches_run(&mut cluster, &mut stream, |cluster| {
        cluster.kill(META)?;
        cluster.wait_for_workers(WORKERS - 1)
    })
    .context("killed")?;
    cluster.launch(META)?;
    cluster.wait_for_workers(WORKERS)?;
    while_batches_run(&mut cluster, &mut stream, |cluster| {
        cluster.signal(META + 1, "-STOP")?;
        // Long enough that the leader takes it for dead.
        cluster.wait_for_workers(WORKERS - 1)?;
        cluster.signal(META + 1, "-CONT")?;
        cluster.wait_for_workers(WORKERS)
    })
    .context("paused")?;
    let node = cluster.worker_id(META + 2)?;
    let client = cluster.client(0)?;
    client.run(&["cluster", "drain", &node.to_string()])?;
    cluster.wait_for_workers(WORKERS - 1)?;
    stream.batch(&cluster, 1, EVENTS)?;
    ensure!(
        cluster.terminate(META + 2)? == Some(0),
        "{}",
        cluster.logs()
    );
    cluster.launch(META + 2)?;
    cluster.wait_for_workers(WORKERS)?;
    stream.batch(&cluster, 2, EVENTS)?;
    let keyless_count = stream.keyless_count();
    ensure!(
        cluster.client(1)?.rejects("t")?.len() == keyless_count,
        "rejects"
    );
    Ok(())
}

#[test]
fn a_large_batch_goes_through_workers_with_little_memory() -> Result<()> {
    let count = match std::env::var(EVENTS_VARIABLE) {
        Ok(count) => count.parse()?,
        Err(_) => LARGE_EVENTS,
    };
    let mut cluster = started()?;
    KeyedStream::new().batch(&cluster, 0, count)?;
    for number in 0..META + WORKERS {
        let bytes = cluster.memory_bytes_max(number)?;
        println!("node {number}: {} MiB", bytes >> 20);
        ensure!(bytes < 1 << 30, "node {number} took {bytes} bytes");
    }
    Ok(())
}

/// What became of kills.
#[derive(Debug, Default)]
struct Kills {
    /// Of metadata nodes that led.
    leaders_count: usize,
    /// Of metadata nodes that did not.
    followers_count: usize,
    workers_count: usize,
    /// Milliseconds until the next batch was acknowledged.
    gaps_ms: Vec<u64>,
}

impl Kills {
    fn report(&mut self, acknowledged_count: usize) -> String {
        self.gaps_ms.sort_unstable();
        let last = self.gaps_ms.len().saturating_sub(1);
        let at = |share: usize| self.gaps_ms.get(last * share / 100).copied();
        format!(
            "{} kills: {} leaders, {} followers, {} workers; {acknowledged_count} batches acknowledged; gap until the next one: p50 {:?} ms, p99 {:?} ms, longest {:?} ms",
            self.gaps_ms.len(),
            self.leaders_count,
            self.followers_count,
            self.workers_count,
            at(50),
            at(99),
            self.gaps_ms.last()
        )
    }
}

/// Kills nodes in random order, each as often as the others, at random times, and starts them again.
fn kill_nodes(cluster: &mut Cluster, kills_count: usize, signals: &Signals) -> Result<Kills> {
    let mut random = StdRng::seed_from_u64(41);
    let (mut deck, mut kills) = (Vec::new(), Kills::default());
    while kills.gaps_ms.len() < kills_count {
        if deck.is_empty() {
            deck.extend(0..META + WORKERS);
            deck.shuffle(&mut random);
        }
        let node = deck.pop().context("no node")?;
        let mut pause_ms = || random.random_range(0..PAUSE_MS_MAX);
        let pauses = [pause_ms(), pause_ms()].map(Duration::from_millis);
        wait_for_progress(signals, 2)?;
        let leads = node < META && cluster.leader()? == node;
        std::thread::sleep(pauses[0]);
        cluster.kill(node)?;
        let killed_ns = SystemClock.monotonic_ns();
        match (leads, node < META) {
            (true, _) => kills.leaders_count += 1,
            (false, true) => kills.followers_count += 1,
            (false, false) => kills.workers_count += 1,
        }
        // It starts again whether or not batches flow by then.
        std::thread::sleep(pauses[1]);
        cluster.launch(node)?;
        let answered_ns = wait_for_answer_after(signals, killed_ns)?;
        kills.gaps_ms.push((answered_ns - killed_ns) / 1_000_000);
    }
    cluster.wait_for_voters(META)?;
    cluster.wait_for_workers(WORKERS)?;
    Ok(kills)
}

#[test]
fn random_kills() -> Result<()> {
    let kills_count = match std::env::var(KILLS_VARIABLE) {
        Ok(text) => text.parse()?,
        Err(_) => KILLS,
    };
    let mut cluster = Cluster::start_as(ClusterOptions {
        nodes_count: META,
        workers_count: WORKERS,
        // The ledger's batches are small; they go over several workers all the same.
        variables: vec![("TIDEGATE_CLUSTER_BYTES_PER_WORKER".into(), "64B".into())],
        ..ClusterOptions::default()
    })?;
    let table = WithBuckets {
        harness: cluster.client(0)?,
        buckets: 16,
    };
    table.create(&ledger::spec())?;
    let nodes: Vec<String> = (0..META).map(|n| cluster.endpoints_from(n)).collect();
    let directory = cluster.directory().to_owned();
    let mut kills = Kills::default();
    let streamed = ledger::beside(nodes.clone(), directory.clone(), |signals| {
        kills = kill_nodes(&mut cluster, kills_count, signals)?;
        Ok(())
    });
    let acknowledged = streamed.with_context(|| cluster.logs())?;
    ledger::check(&cluster.client(1)?, &acknowledged).with_context(|| cluster.logs())?;
    ledger::rerun(&nodes, &directory, &acknowledged)?;
    println!("{}", kills.report(acknowledged.len()));
    ensure!(kills.gaps_ms.len() == kills_count, "not all were killed");
    ensure!(kills.workers_count > 0 && kills.leaders_count + kills.followers_count > 0);
    Ok(())
}

/// Everything but the lake is lost: a new cluster takes the table from its files alone.
#[test]
fn a_new_cluster_adopts_the_tables_of_one_whose_directories_are_lost() -> Result<()> {
    const BATCHES: u64 = 12;
    let mut cluster = Cluster::start_with_workers(META, WORKERS)?;
    // A background compaction would add a version between those that are compared.
    let spec = format!("{}maintenance: manual\n", ledger::spec());
    cluster.client(0)?.create(&spec)?;
    let endpoints: Vec<String> = (0..META).map(|n| cluster.endpoints_from(n)).collect();
    let directory = cluster.directory().to_owned();
    let apply = |batches_count| {
        let endpoints = endpoints.clone();
        ledger::beside(endpoints, directory.clone(), |signals| {
            wait_for_progress(signals, batches_count).map(drop)
        })
    };
    let acknowledged = apply(BATCHES).with_context(|| cluster.logs())?;
    let described = |cluster: &Cluster| -> Result<Value> {
        let arguments = ["table", "describe", ledger::TABLE, "-o", "json"];
        Ok(serde_json::from_slice(
            &cluster.client(0)?.run(&arguments)?,
        )?)
    };
    let before = described(&cluster)?;
    let old = cluster.node_id(0)?;
    for number in 0..META + WORKERS {
        cluster.kill(number)?;
        cluster.forget_data(number)?;
    }
    for number in 0..META + WORKERS {
        cluster.launch(number)?;
    }
    cluster.wait_for_voters(META)?;
    cluster.wait_for_workers(WORKERS)?;
    ensure!(cluster.node_id(0)? != old, "it is the same cluster");
    require_refusal(
        &cluster.client(1)?,
        &["read", ledger::TABLE],
        "TABLE_NOT_FOUND",
    )?;
    cluster.client(1)?.run(&["table", "adopt", ledger::TABLE])?;
    let after = described(&cluster)?;
    for member in ["version", "watermark", "rows"] {
        let (before, after) = (before.get(member), after.get(member));
        ensure!(
            before.is_some() && before == after,
            "{member}: {before:?}, then {after:?}"
        );
    }
    ledger::check(&cluster.client(2)?, &acknowledged).with_context(|| cluster.logs())?;
    ledger::rerun(&endpoints, &directory, &acknowledged).with_context(|| cluster.logs())?;
    // Offsets go on where they stood: the next batch is taken, and one that leaves a gap is not.
    let next = acknowledged.last().context("no batch")?.number + 1;
    let gap = ledger::submit_one(&endpoints, &directory, next + 1);
    let code = gap
        .err()
        .and_then(|error| Some(error.downcast_ref::<Error>()?.code()));
    ensure!(code == Some(Code::InvalidArgument), "{code:?}");
    let version = ledger::submit_one(&endpoints, &directory, next)?;
    ensure!(Some(version) == acknowledged.last().map(|batch| batch.version + 1));
    Ok(())
}
