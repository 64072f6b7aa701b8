//! The same tables from a cluster of processes: every case and capture through gRPC and through Flight, by one,
//! two and four workers, with one to 64 buckets, against three metadata nodes that are called in turn.
//!
//! The gate takes a sample in which every two of transport, workers and buckets meet;
//! `TIDEGATE_WORKERS=all cargo test --release --test main cluster::cases -- --nocapture` runs everything, and
//! `TIDEGATE_TEST_CASES=cases`, or `captures`, or a name, a part of that.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_simulation::tier::by_tier;
use tidegate_tests::capture::{Capture, LARGE_PG, PG_DEFAULT, PG_STRING};
use tidegate_tests::case::{self, Case};
use tidegate_tests::cluster::Cluster;
use tidegate_tests::difference;
use tidegate_tests::embedded::InProcess;
use tidegate_tests::harness::{EventFile, Harness, Suffixed, WithBuckets};
use tidegate_tests::remote::{CLOCKED, Remote, Restart, Transport};
use tidegate_tests::served::Recorded;
use tidegate_tests::workspace;

const META: usize = 3;
/// Workers; the cluster loses some from step to step.
const WORKERS: [usize; 3] = [4, 2, 1];
const BUCKETS: [u32; 7] = [1, 2, 4, 8, 16, 32, 64];
/// Jobs that run at once.
const THREADS: usize = 2;
/// Members of results that differ by nature: by speed, by lengths of names, and by how many workers and buckets
/// write files. Only the response to a submission has `repeated`, and this harness asks for the status.
const INCIDENTAL: [&str; 5] = [
    "seconds",
    "bytes_written",
    "files_written",
    "files_touched",
    "repeated",
];

/// A table that shows who works on it.
const SPEC: &str = "\
name: t
keys: [id]
sequence_by: seq
schema:
  - {name: id, type: long}
  - {name: seq, type: long}
  - {name: v, type: string}
";

/// How a case or a capture is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cell {
    transport: Transport,
    workers: usize,
    buckets: u32,
}

/// What is run.
#[derive(Clone, Copy)]
enum Job<'a> {
    Case(&'a Case),
    Capture(&'a Capture),
}

impl Job<'_> {
    fn name(&self) -> &str {
        match self {
            Self::Case(case) => &case.id,
            Self::Capture(capture) => capture.name,
        }
    }

    /// Whether it is asked for.
    fn is_wanted(&self, wanted: &str) -> bool {
        match wanted {
            "" => true,
            "cases" => matches!(self, Self::Case(_)),
            "captures" => matches!(self, Self::Capture(_)),
            name => self.name() == name,
        }
    }

    /// Such a job starts a node again, so it runs alone.
    fn sets_the_clock(&self) -> bool {
        matches!(self, Self::Case(case) if case.sets_the_clock())
    }
}

fn every_cell() -> Vec<Cell> {
    let mut cells = Vec::new();
    for transport in Transport::ALL {
        for workers in WORKERS {
            cells.extend(BUCKETS.map(|buckets| Cell {
                transport,
                workers,
                buckets,
            }));
        }
    }
    cells
}

/// Every number of workers with every number of buckets, and transports so that each meets each of both.
fn sample() -> Vec<Cell> {
    let mut cells = Vec::new();
    for (row, workers) in WORKERS.into_iter().enumerate() {
        for (column, buckets) in BUCKETS.into_iter().enumerate() {
            let turn = (row + column) % Transport::ALL.len();
            cells.extend(Transport::ALL.get(turn).map(|transport| Cell {
                transport: *transport,
                workers,
                buckets,
            }));
        }
    }
    cells
}

fn runs_everything() -> bool {
    std::env::var("TIDEGATE_WORKERS").is_ok_and(|all| all == "all")
}

/// All jobs, or each case in one cell of the sample, and some captures.
fn jobs<'a>(cases: &'a [Case], captures: &'a [Capture]) -> Vec<(Job<'a>, Cell)> {
    if runs_everything() {
        let all = cases.iter().map(Job::Case);
        let all = all.chain(captures.iter().map(Job::Capture));
        let wanted = std::env::var("TIDEGATE_TEST_CASES").unwrap_or_default();
        let all = all.filter(|job| job.is_wanted(&wanted));
        let with_cells = |job| every_cell().into_iter().map(move |cell| (job, cell));
        return all.flat_map(with_cells).collect();
    }
    let sample = sample();
    let cell = |number: usize| sample.get(number % sample.len()).copied();
    let of_cases = cases.iter().enumerate();
    let of_cases = of_cases.filter_map(|(number, case)| Some((Job::Case(case), cell(number)?)));
    // The large one takes as long as all others together.
    let of_captures = captures
        .iter()
        .filter(|capture| capture.name != LARGE_PG.name);
    let of_captures = of_captures
        .cycle()
        .take(by_tier(1, WORKERS.len()))
        .enumerate();
    let of_captures = of_captures
        .filter_map(|(number, capture)| Some((Job::Capture(capture), cell(4 + number * 8)?)));
    of_cases.chain(of_captures).collect()
}

#[test]
fn the_sample_pairs_everything_with_everything() {
    let pairs = |cells: &[Cell]| {
        let mut pairs = Vec::new();
        for cell in cells {
            pairs.push(format!("{:?} {} workers", cell.transport, cell.workers));
            pairs.push(format!("{:?} {} buckets", cell.transport, cell.buckets));
            pairs.push(format!("{} workers {} buckets", cell.workers, cell.buckets));
        }
        pairs.sort();
        pairs.dedup();
        pairs
    };
    assert_eq!(pairs(&sample()), pairs(&every_cell()));
    assert_eq!(sample().len(), WORKERS.len() * BUCKETS.len());
}

/// A cluster that loses workers.
struct Shrinking {
    cluster: Mutex<Cluster>,
    /// The clock of the node whose clock is set.
    clock: Mutex<Option<i64>>,
}

impl Shrinking {
    fn with<T>(&self, act: impl FnOnce(&mut Cluster) -> T) -> T {
        act(&mut self.cluster.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Stops workers until so many are left.
    fn shrink(&self, from: usize, to: usize) -> Result<()> {
        self.with(|cluster| {
            for worker in to..from {
                let code = cluster.terminate(META + worker)?;
                ensure!(code == Some(0), "{}", cluster.logs());
            }
            cluster.wait_for_workers(to)
        })
    }

    /// Starts the node whose clock is set again, where its clock is another one.
    fn set_clock(&self, seconds: Option<i64>) -> Result<()> {
        let mut clock = self.clock.lock().unwrap_or_else(PoisonError::into_inner);
        if *clock == seconds {
            return Ok(());
        }
        *clock = seconds;
        self.with(|cluster| {
            cluster.set_clock(CLOCKED, seconds)?;
            cluster.wait_for_voters(META)
        })
    }

    /// Fails unless a batch of many keys is written by every worker.
    fn check_spread(&self, workers: usize) -> Result<()> {
        let number = usize::MAX - workers;
        let cell = Cell {
            transport: Transport::Grpc,
            workers,
            buckets: 64,
        };
        let user = self.user(number, cell, None)?;
        user.create(SPEC)?;
        let mut last = Value::Null;
        // A worker that a busy machine kept silent for long is out for a while.
        for seq in 1..=3 {
            self.with(|cluster| cluster.wait_for_workers(workers))?;
            // Neighbours share a bucket.
            let ids = (0..1_000).map(|n| n * 1_000_003_u64);
            let events: Vec<String> = ids
                .map(|id| json!({"id": id, "seq": seq, "v": "x"}).to_string())
                .collect();
            let file = EventFile::json_lines("a.jsonl", events.iter().map(String::as_str));
            last = user.apply("t", &format!("b{seq}"), &[file])?;
            let files = last.get("files_written").and_then(Value::as_u64);
            if files >= Some(workers as u64) {
                return user.harness.harness.drop_tables();
            }
        }
        Err(anyhow!("{workers} workers: {last}"))
    }

    /// A user of the cluster whose tables have names of their own.
    fn user<'a>(
        &self,
        number: usize,
        cell: Cell,
        restart: Option<Restart<'a>>,
    ) -> Result<Suffixed<WithBuckets<Remote<'a>>>> {
        let (endpoints, directory) = self.with(|cluster| {
            let endpoints: Vec<String> = (0..META)
                .map(|node| cluster.endpoint(node).to_owned())
                .collect();
            (
                endpoints,
                cluster.directory().join(format!("user-{number}")),
            )
        });
        let remote = Remote::new(cell.transport, &endpoints, &directory)?;
        let harness = match restart {
            Some(restart) => remote.with_clock(restart),
            None => remote,
        };
        Ok(Suffixed {
            harness: WithBuckets {
                harness,
                buckets: cell.buckets,
            },
            suffix: format!("_by_user_{number}"),
        })
    }
}

/// Runs a case, and compares every answer with those of embedded mode.
fn run_case(case: &Case, user: &Suffixed<WithBuckets<Remote<'_>>>) -> Result<()> {
    let against = Recorded::without(user, &INCIDENTAL);
    case.run(&against)?;
    let embedded = Recorded::without(InProcess::new()?, &INCIDENTAL);
    case.run(&embedded)?;
    let (found, expected) = (against.answers(), embedded.answers());
    let differs = found.iter().zip(&expected).find(|(a, b)| a != b);
    ensure!(
        found.len() == expected.len() && differs.is_none(),
        "the cluster answers otherwise than the library: {differs:#?}"
    );
    Ok(())
}

fn run_capture(capture: &Capture, user: &Suffixed<WithBuckets<Remote<'_>>>) -> Result<()> {
    let lines = capture.lines()?;
    let folder = workspace::tests_dir("captures/expected-differences");
    let expected = difference::expected(&folder.join(format!("{}.csv", capture.name)))?;
    let mut differences = Vec::new();
    for table in capture.tables()? {
        differences.extend(capture.replay(user, &table, &lines)?);
    }
    difference::check(&differences, &expected)
}

fn run(
    cluster: &Shrinking,
    number: usize,
    (job, cell): &(Job<'_>, Cell),
    restart: Option<Restart<'_>>,
) -> Result<()> {
    let user = cluster.user(number, *cell, restart)?;
    match job {
        Job::Case(case) => run_case(case, &user)?,
        Job::Capture(capture) => run_capture(capture, &user)?,
    }
    user.harness.harness.drop_tables()
}

/// Runs jobs on some threads; what fails of them, by name.
fn run_all(
    cluster: &Shrinking,
    jobs: &[(usize, (Job<'_>, Cell))],
    threads: usize,
    restart: Option<Restart<'_>>,
) -> Result<Vec<String>> {
    let (next, failures) = (AtomicUsize::new(0), Mutex::<Vec<String>>::default());
    let work = || {
        while let Some((number, job)) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let started_ns = SystemClock.monotonic_ns();
            let done = run(cluster, *number, job, restart);
            let took = Duration::from_nanos(SystemClock.monotonic_ns() - started_ns);
            let name = format!("{} in {:?}", job.0.name(), job.1);
            match done {
                Ok(()) => println!("{name}: {took:.1?}"),
                Err(error) => {
                    // Told at once too: the whole matrix takes long.
                    println!("{name} fails: {error:#}");
                    failures
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push(format!("{name}: {error:#}"));
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    failures.into_inner().map_err(|_| anyhow!("a job panicked"))
}

#[test]
fn cases_and_captures_give_the_same_tables_on_a_cluster_of_processes() -> Result<()> {
    let cases = match runs_everything() {
        true => case::discover(&workspace::tests_dir("cases"))?,
        false => case::sample("cluster")?,
    };
    let captures = [PG_DEFAULT, PG_STRING, LARGE_PG];
    let jobs: Vec<(usize, (Job<'_>, Cell))> =
        jobs(&cases, &captures).into_iter().enumerate().collect();
    let mut workers_left = WORKERS[0];
    let cluster = Shrinking {
        cluster: Mutex::new(Cluster::start_with_workers(META, workers_left)?),
        clock: Mutex::default(),
    };
    let set_clock = |clock| cluster.set_clock(clock);
    let mut failures = Vec::new();
    for workers in WORKERS {
        cluster.shrink(workers_left, workers)?;
        workers_left = workers;
        cluster.check_spread(workers)?;
        let own = jobs.iter().filter(|(_, (_, cell))| cell.workers == workers);
        let (alone, beside): (Vec<_>, Vec<_>) =
            own.copied().partition(|(_, (job, _))| job.sets_the_clock());
        let started_ns = SystemClock.monotonic_ns();
        failures.extend(run_all(&cluster, &beside, THREADS, None)?);
        failures.extend(run_all(&cluster, &alone, 1, Some(&set_clock))?);
        cluster.set_clock(None)?;
        let took = Duration::from_nanos(SystemClock.monotonic_ns() - started_ns);
        println!(
            "{workers} workers: {} runs beside each other, {} with clocks, {took:.1?}",
            beside.len(),
            alone.len()
        );
    }
    let count = failures.len();
    ensure!(
        failures.is_empty(),
        "{count} of {} runs fail:\n{}",
        jobs.len(),
        failures.join("\n")
    );
    Ok(())
}
