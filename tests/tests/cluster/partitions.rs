//! Networks that fail between nodes which run as real processes on hosts of their own, with a stream of batches
//! through all of it: nothing is lost, nothing doubled, every batch that is sent again is answered with its
//! version, and the cluster recovers without a hand. The numbers are those of the fault matrix.
//!
//! `TIDEGATE_TEST_FAULT_SECONDS=60` lets each fault last longer. Root only: see `tidegate_tests::network`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_tests::cluster::PORT;
use tidegate_tests::harness::{Harness, WithBuckets};
use tidegate_tests::keyed_events::SPEC;
use tidegate_tests::keyed_stream::KeyedStream;
use tidegate_tests::ledger::wait_for_progress;
use tidegate_tests::network::{Chain, End, Flow, Rule, TEST_HOST};
use tidegate_tests::stage::{NODES, STORE, Stage, StageOptions, ledger_through};

/// Seconds that a fault lasts in the gate.
const SECONDS: u64 = 2;
/// Sets other ones.
const SECONDS_VARIABLE: &str = "TIDEGATE_TEST_FAULT_SECONDS";
/// Metadata nodes alone.
const PLAIN: StageOptions = StageOptions {
    workers_count: 0,
    has_store: false,
};

/// How long a fault lasts.
fn fault_lasts() -> Result<Duration> {
    let seconds = match std::env::var(SECONDS_VARIABLE) {
        Ok(text) => text.parse()?,
        Err(_) => SECONDS,
    };
    Ok(Duration::from_secs(seconds))
}

/// Runs a fault three times. One run may exceed the allowed elections, as happens on a busy machine.
fn require_few_terms(
    stage: &Stage<'_>,
    allowed: u64,
    mut fault: impl FnMut() -> Result<()>,
) -> Result<()> {
    let mut risen = Vec::new();
    for _ in 0..3 {
        let term = stage.cluster.term()?;
        fault()?;
        let now = stage.cluster.term()?;
        risen.push(now.saturating_sub(term));
    }
    let excessive = risen.iter().filter(|terms| **terms > allowed).count();
    ensure!(
        excessive <= 1,
        "expected at most {allowed} elections per run, found {risen:?}"
    );
    Ok(())
}

#[test]
fn fault_14_a_leader_in_the_minority() -> Result<()> {
    let test = "cluster::partitions::fault_14_a_leader_in_the_minority";
    ledger_through(test, PLAIN, |stage, signals| {
        let old = stage.cluster.leader()?;
        let cut = stage
            .network
            .cut(stage.host(old), &stage.other_hosts(old))?;
        let new = stage.cluster.leader_among(&stage.others(old))?;
        ensure!(new != old, "the leader stays");
        stage.endure((fault_lasts()?, 2), Some(old), signals)?;
        stage.require_recovery("leader cut off", cut.heal()?, signals)
    })
}

#[test]
fn fault_15_a_node_cut_off_from_the_majority_of_the_leader() -> Result<()> {
    let test = "cluster::partitions::fault_15_a_node_cut_off_from_the_majority_of_the_leader";
    ledger_through(test, PLAIN, |stage, signals| {
        // A pre-vote that nobody grants changes no term.
        require_few_terms(stage, 3, || {
            let cut_off = stage.cluster.follower()?;
            let host = stage.host(cut_off);
            let cut = stage.network.cut(host, &stage.other_hosts(cut_off))?;
            stage.endure((fault_lasts()?, 2), Some(cut_off), signals)?;
            stage.require_recovery("follower cut off", cut.heal()?, signals)?;
            // The third node hears both.
            let leader = stage.cluster.leader()?;
            let others = stage.others(leader);
            let cut_off = *others.last().context("no follower")?;
            let cut = stage
                .network
                .cut(stage.host(cut_off), &[stage.host(leader)])?;
            stage.endure((fault_lasts()?, 2), None, signals)?;
            stage.require_recovery("follower cut off from the leader", cut.heal()?, signals)
        })
    })
}

#[test]
fn fault_16_packets_that_go_one_way_only() -> Result<()> {
    let test = "cluster::partitions::fault_16_packets_that_go_one_way_only";
    ledger_through(test, PLAIN, |stage, signals| {
        for (name, chain) in [("deaf", Chain::Input), ("mute", Chain::Output)] {
            let leader = stage.cluster.leader()?;
            let (host, others) = (stage.host(leader), stage.other_hosts(leader));
            let fault = stage.network.strike(&[Rule::drop(host, chain, &others)])?;
            let new = stage.cluster.leader_among(&stage.others(leader))?;
            ensure!(new != leader, "a {name} leader stays");
            stage.endure((fault_lasts()?, 2), Some(leader), signals)?;
            stage.require_recovery(&format!("{name} leader"), fault.heal()?, signals)?;
            let follower = stage.cluster.follower()?;
            let (host, others) = (stage.host(follower), stage.other_hosts(follower));
            let fault = stage.network.strike(&[Rule::drop(host, chain, &others)])?;
            stage.endure((fault_lasts()?, 2), None, signals)?;
            stage.require_recovery(&format!("{name} follower"), fault.heal()?, signals)?;
        }
        Ok(())
    })
}

#[test]
fn fault_18_links_that_flap_every_200_ms() -> Result<()> {
    const HALF: Duration = Duration::from_millis(200);
    let test = "cluster::partitions::fault_18_links_that_flap_every_200_ms";
    ledger_through(test, PLAIN, |stage, signals| {
        let lasts = 2 * fault_lasts()?;
        let flap = |leads: bool| {
            let node = match leads {
                true => stage.cluster.leader()?,
                false => stage.cluster.follower()?,
            };
            let (host, others) = (stage.host(node), stage.other_hosts(node));
            let started_ns = SystemClock.monotonic_ns();
            let (mut hits, mut flaps) = (0, 0_u64);
            while Duration::from_nanos(SystemClock.monotonic_ns() - started_ns) < lasts {
                let cut = stage.network.cut(host, &others)?;
                std::thread::sleep(HALF);
                hits += cut.heal()?;
                std::thread::sleep(HALF);
                flaps += 1;
            }
            let name = if leads { "leader" } else { "follower" };
            stage.require_recovery(&format!("{name} flaps {flaps} times"), hits, signals)
        };
        require_few_terms(stage, 3, || flap(false))?;
        require_few_terms(stage, lasts.as_secs() + 3, || flap(true))
    })
}

#[test]
fn fault_19_packets_that_are_lost_at_random() -> Result<()> {
    let test = "cluster::partitions::fault_19_packets_that_are_lost_at_random";
    ledger_through(test, PLAIN, |stage, signals| {
        let hosts: Vec<&str> = (0..NODES).map(|number| stage.host(number)).collect();
        for percent in [1, 10, 30] {
            let loss = stage.network.lose(&hosts, percent)?;
            std::thread::sleep(fault_lasts()?);
            wait_for_progress(signals, 1)?;
            stage.require_recovery(&format!("{percent} % lost"), loss.heal()?, signals)?;
        }
        Ok(())
    })
}

/// Events of a batch whose streams are reset.
const EVENTS: u64 = 20_000;
/// Workers of such batches.
const WORKERS: usize = 3;
/// Resets in one batch: a worker that is lost to one is not asked again.
const RESETS: usize = 2;
/// Bits a second of a link on which a stream is met in its middle.
const SLOW: u64 = 1_000_000;
/// Batches whose streams are reset.
const ROUNDS: u64 = 2;

/// Resets streams that are in their middle, until there were so many or the work is done.
fn reset_streams(
    stage: &Stage<'_>,
    flows: &[Flow<'_>],
    resets_max: usize,
    is_done: impl Fn() -> bool,
) -> Result<u64> {
    let mut hits = 0;
    let mut resets = 0;
    while !is_done() && resets < resets_max {
        for flow in flows {
            if resets < resets_max && stage.network.queued_bytes(*flow)? > 0 {
                hits += stage.network.reset(*flow)? as u64;
                resets += 1;
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(hits)
}

/// Does something on another thread while streams are reset.
fn while_reset<T: Send>(
    stage: &Stage<'_>,
    (flows, resets_max): (&[Flow<'_>], usize),
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<(T, u64)> {
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        let hits = reset_streams(stage, flows, resets_max, || working.is_finished());
        let worked = working.join();
        let worked = worked.map_err(|_| anyhow::anyhow!("the work panicked"))?;
        Ok((worked?, hits?))
    })
}

#[test]
fn fault_22_streams_between_workers_that_are_reset_in_their_middle() -> Result<()> {
    let test =
        "cluster::partitions::fault_22_streams_between_workers_that_are_reset_in_their_middle";
    let options = StageOptions {
        workers_count: WORKERS,
        has_store: false,
    };
    ledger_through(test, options, |stage, signals| {
        let table = WithBuckets {
            harness: stage.cluster.client(0)?,
            buckets: 16,
        };
        table.create(SPEC)?;
        let mut stream = KeyedStream::shared(stage.cluster.directory().to_owned());
        let workers: Vec<&str> = (NODES..NODES + WORKERS).map(|n| stage.host(n)).collect();
        let mut flows = Vec::new();
        for from in &workers {
            stage.network.slow_down(from, SLOW)?;
            let others = workers.iter().filter(|to| *to != from);
            flows.extend(others.map(|to| Flow {
                from,
                to,
                port: PORT,
                end: End::Serves,
            }));
        }
        let cluster = stage.cluster.same_endpoints();
        let mut hits = 0;
        for round in 0..ROUNDS {
            let node = usize::try_from(round)? % NODES;
            let batch = || stream.batch(&cluster, node, EVENTS);
            hits += while_reset(stage, (&flows, RESETS), batch)?.1;
        }
        for worker in &workers {
            stage.network.speed_up(worker)?;
        }
        stage.require_recovery("streams between workers reset", hits, signals)?;
        stage.cluster.wait_for_workers(WORKERS)
    })
}

#[test]
fn fault_22_streams_of_clients_that_are_reset_in_their_middle() -> Result<()> {
    let test = "cluster::partitions::fault_22_streams_of_clients_that_are_reset_in_their_middle";
    ledger_through(test, PLAIN, |stage, signals| {
        stage.cluster.client(0)?.create(SPEC)?;
        let mut stream = KeyedStream::new();
        let node = stage.cluster.follower()?;
        let up = Flow {
            from: TEST_HOST,
            to: stage.host(node),
            port: PORT,
            end: End::Calls,
        };
        stage.network.slow_down(TEST_HOST, SLOW)?;
        let cluster = stage.cluster.same_endpoints();
        let batch = || stream.batch(&cluster, node, EVENTS);
        let hits = while_reset(stage, (&[up], RESETS), batch)?.1;
        stage.network.speed_up(TEST_HOST)?;
        stage.require_recovery("streams to a node reset", hits, signals)?;
        let whole = stage.cluster.client(node)?.read("t", None)?.len();
        let down = Flow {
            from: stage.host(node),
            to: TEST_HOST,
            port: PORT,
            end: End::Serves,
        };
        stage.network.slow_down(stage.host(node), SLOW)?;
        let read = || Ok(cluster.client(node)?.read("t", None));
        let (read, hits) = while_reset(stage, (&[down], RESETS), read)?;
        stage.network.speed_up(stage.host(node))?;
        if let Ok(rows) = read {
            ensure!(
                rows.len() == whole,
                "{} of {whole} rows are shown as all",
                rows.len()
            );
        }
        stage.require_recovery("streams from a node reset", hits, signals)
    })
}

#[test]
fn fault_26_a_coordinator_that_reaches_the_log_or_the_store_but_not_both() -> Result<()> {
    let test = "cluster::partitions::fault_26_a_coordinator_that_reaches_the_log_or_the_store_but_not_both";
    let options = StageOptions {
        workers_count: 0,
        has_store: true,
    };
    ledger_through(test, options, |stage, signals| {
        for leads in [false, true] {
            let node = match leads {
                true => stage.cluster.leader()?,
                false => stage.cluster.follower()?,
            };
            let name = if leads { "leader" } else { "follower" };
            let cut = stage.network.cut(stage.host(node), &[STORE])?;
            stage.endure((fault_lasts()?, 3), None, signals)?;
            if leads {
                // Whoever leads must be able to end what others left in the store.
                stage.cluster.leader_among(&stage.others(node))?;
            }
            stage.require_recovery(&format!("{name} without store"), cut.heal()?, signals)?;
        }
        let node = stage.cluster.leader()?;
        let cut = stage
            .network
            .cut(stage.host(node), &stage.other_hosts(node))?;
        stage.endure((fault_lasts()?, 3), Some(node), signals)?;
        stage.require_recovery("leader with the store alone", cut.heal()?, signals)
    })
}
