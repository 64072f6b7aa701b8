//! A batch job whose table is written and compacted while it runs, with real merges.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use async_trait::async_trait;
use futures::future::BoxFuture;
use tidegate_apply::compaction::{CompactionBounds, CompactionScope};
use tidegate_apply::job::Activity;
use tidegate_apply::{BatchRole, Manifest, Work};
use tidegate_change::spec::TableSpec;
use tidegate_change::{BatchResult, Code, Digest, Result, TableVersion, WarningCode};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinHandle;

use super::overlapping_jobs::counts;
use super::races::lake;
use super::support::{Lake, TABLE, parts, request};
use crate::coordinator::MemoryShare;
use crate::coordinator::log::branches;
use crate::metadata::{JobRequest, JobType, Passable};
use crate::{Coordinator, CoordinatorOptions, JobRun, Workers, WriterContext};

/// Holds a job after its execution, until `resume` is closed.
#[derive(Debug)]
struct HeldWorkers {
    has_executed: Notify,
    resume: Semaphore,
    executions: AtomicU32,
    replays: AtomicU32,
}

#[async_trait]
impl Workers for HeldWorkers {
    async fn execute(&self, work: Work) -> Result<Manifest> {
        let manifest = tidegate_apply::execute(&work, None).await;
        if matches!(work.role, BatchRole::Replay { .. }) {
            self.replays.fetch_add(1, Ordering::SeqCst);
        } else if Activity::current().is_some_and(|activity| activity.is_of_job()) {
            self.executions.fetch_add(1, Ordering::SeqCst);
            self.has_executed.notify_one();
            self.resume.acquire().await.unwrap_err();
        }
        manifest
    }
}

struct Scene {
    lake: Lake,
    workers: Arc<HeldWorkers>,
    owner: Arc<Coordinator>,
    other: Arc<Coordinator>,
}

impl Scene {
    async fn new(setting: &str) -> Self {
        let lake = lake().await;
        let workers = Arc::new(HeldWorkers {
            has_executed: Notify::new(),
            resume: Semaphore::new(0),
            executions: AtomicU32::new(0),
            replays: AtomicU32::new(0),
        });
        let [owner, other] = [1, 2].map(|node| {
            let mut parts = parts(&lake.member, &lake.store, &lake.workers, node);
            parts.workers = Arc::clone(&workers) as Arc<dyn Workers>;
            Arc::new(Coordinator::new(parts, CoordinatorOptions::default()))
        });
        let text = format!("name: {TABLE}\nkeys: [id]\nsequence_by: seq\n{setting}");
        let spec = TableSpec::from_yaml(&text).unwrap();
        owner.definitions.drop_table(TABLE, false).await.unwrap();
        owner.definitions.create(spec, TABLE).await.unwrap();
        let load = request("load", &events(0..10, 1));
        other.submit(&load).await.unwrap();
        Self {
            lake,
            workers,
            owner,
            other,
        }
    }

    async fn submit_job(&self, id: &str) -> JobRun {
        let (table, _) = self.owner.cluster.table_named(TABLE).await.unwrap();
        let key = request(id, id).key;
        let job = self.owner.jobs.submit_job(JobRequest {
            id: id.into(),
            kind: JobType::Batch,
            table,
            table_name: TABLE.into(),
            batch_id: Some(key.id),
            fingerprint: key.input_digest,
            work: String::new(),
            submitted_ms: 0,
            passable: Some(Passable {
                key: Digest([7; 32]),
                sources: Default::default(),
            }),
        });
        let job = job.await.unwrap();
        self.owner.jobs.claim_job(&job).await.unwrap().unwrap()
    }

    /// Starts a long job for the keys 5 to 14, and returns when it has written its files.
    async fn start_job(&self) -> JoinHandle<Result<BatchResult>> {
        let run = self.submit_job("job").await;
        let owner = self.owner.with_context(WriterContext::of_job(run.clone()));
        let batch = request("job", &(events(5..15, 2) + &" ".repeat(2 << 20)));
        let job = tokio::spawn(
            run.activity
                .scope(async move { owner.submit(&batch).await }),
        );
        self.workers.has_executed.notified().await;
        job
    }

    async fn stream(&self, keys: std::ops::Range<u64>) {
        for key in keys {
            let batch = request(&key.to_string(), &events(key..key + 1, 3));
            self.other.submit(&batch).await.unwrap();
        }
    }
}

fn events(keys: std::ops::Range<u64>, seq: u64) -> String {
    let lines = keys.map(|key| format!("{{\"id\":{key},\"seq\":{seq}}}"));
    lines.collect::<Vec<_>>().join("\n")
}

#[tokio::test]
async fn a_job_runs_once_and_replays_a_compacted_stream_in_one_merge() {
    let scene = Scene::new("").await;
    let job = scene.start_job().await;
    let mut bounds = CompactionBounds::of_memory(1 << 28);
    bounds.files_due = 2;
    scene.stream(8..16).await;
    let compacted = scene
        .other
        .compactor
        .compact(TABLE, CompactionScope::Due, bounds);
    assert_eq!(compacted.await.unwrap().unwrap().counts.rows, 8);
    scene.stream(16..24).await;
    let late = scene
        .other
        .compactor
        .begin_compaction(TABLE, CompactionScope::Young, bounds);
    let late = late.await.unwrap().unwrap();
    scene.workers.resume.close();

    let counters = job.await.unwrap().unwrap().counters;
    assert_eq!((counters.updated, counters.inserted), (5, 5));
    assert_eq!(scene.workers.executions.load(Ordering::SeqCst), 1);
    assert_eq!(scene.workers.replays.load(Ordering::SeqCst), 1);
    assert_eq!(
        scene.other.compactor.finish_compaction(late).await.unwrap(),
        None
    );
    assert_eq!(counts(&scene.lake).await, (24, 0, 0));
}

/// Memory that another table takes once it is released, until `other_table` is closed.
struct ContendedShare {
    is_held: AtomicBool,
    released: Notify,
    requested: Notify,
    other_table: Semaphore,
}

impl ContendedShare {
    fn new() -> Self {
        Self {
            is_held: AtomicBool::new(true),
            released: Notify::new(),
            requested: Notify::new(),
            other_table: Semaphore::new(0),
        }
    }
}

impl MemoryShare for ContendedShare {
    fn acquire(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async {
            if !self.is_held.load(Ordering::SeqCst) {
                self.requested.notify_one();
                self.other_table.acquire().await.unwrap_err();
                self.is_held.store(true, Ordering::SeqCst);
            }
            Ok(1 << 28)
        })
    }

    fn release(&self) {
        self.is_held.store(false, Ordering::SeqCst);
        self.released.notify_one();
    }
}

#[tokio::test]
async fn a_job_waits_for_a_compaction_without_memory_and_can_be_cancelled() {
    let scene = Scene::new("").await;
    let (id, _) = scene.owner.cluster.table_named(TABLE).await.unwrap();
    let run = scene.submit_job("job").await;
    let owner = scene.owner.with_context(WriterContext::of_job(run));
    let _compaction = scene.owner.compactor.between_batch_jobs(&id).await;

    let share = ContendedShare::new();
    let batch = request("job", &events(5..15, 2));
    let cancel = async {
        share.released.notified().await;
        batch.cancellation.cancel();
    };
    let (result, ()) = tokio::join!(owner.submit_within(&batch, &share), cancel);
    assert_eq!(result.unwrap_err().code(), Code::Cancelled);
}

#[tokio::test]
async fn the_stream_continues_while_a_job_waits_for_the_memory_that_it_released() {
    let scene = Scene::new("").await;
    scene.workers.resume.close();
    let (id, _) = scene.owner.cluster.table_named(TABLE).await.unwrap();
    let run = scene.submit_job("job").await;
    let owner = scene.owner.with_context(WriterContext::of_job(run));
    let compaction = scene.owner.compactor.between_batch_jobs(&id).await;

    let share = ContendedShare::new();
    let batch = request("job", &events(5..15, 2));
    let stream = async {
        share.released.notified().await;
        drop(compaction);
        share.requested.notified().await;
        let small = request("small", &events(20..21, 3));
        let passed = scene.owner.submit(&small).await.unwrap();
        share.other_table.close();
        passed.version
    };
    let (result, passed) = tokio::join!(owner.submit_within(&batch, &share), stream);
    assert_eq!(result.unwrap().version, passed.next());
    assert_eq!(counts(&scene.lake).await, (16, 0, 0));
}

#[tokio::test]
async fn a_long_job_releases_its_table_before_it_waits_for_memory() {
    let scene = Scene::new("").await;
    scene.workers.resume.close();
    let (id, _) = scene.owner.cluster.table_named(TABLE).await.unwrap();
    let run = scene.submit_job("job").await;
    let owner = scene.owner.with_context(WriterContext::of_job(run));
    let lock = scene.owner.writers.locks.of(&id).lock_owned().await;

    let share = ContendedShare::new();
    let batch = request("job", &(events(5..15, 2) + &"\n".repeat(1 << 20)));
    let stream = async {
        share.released.notified().await;
        drop(lock);
        share.requested.notified().await;
        let small = request("small", &events(20..21, 3));
        let passed = scene.owner.submit(&small).await.unwrap();
        share.other_table.close();
        passed.version
    };
    let (result, passed) = tokio::join!(owner.submit_within(&batch, &share), stream);
    assert_eq!(result.unwrap().version, passed.next());
    assert_eq!(counts(&scene.lake).await, (16, 0, 0));
}

/// Runs a job that cannot replay the one event that passes it.
async fn run_without_replay(scene: &Scene, event: &str) -> Result<BatchResult> {
    let job = scene.start_job().await;
    scene.other.submit(&request("later", event)).await.unwrap();
    let log = scene.lake.log();
    let inputs = log.root().list("_tidegate/inputs").await.unwrap();
    let name = inputs[0].location.filename().unwrap();
    let path = format!("_tidegate/inputs/{name}");
    log.root().delete(&path).await.unwrap();
    scene.workers.resume.close();
    job.await.unwrap()
}

#[tokio::test]
async fn a_job_that_has_lost_the_input_of_a_batch_warns_if_more_than_ties_depend_on_the_order() {
    for (setting, warns) in [("", false), ("tombstone_retention: 1d", true)] {
        let scene = Scene::new(setting).await;
        let result = run_without_replay(&scene, &events(20..21, 3)).await;
        let mut warnings = result.unwrap().warnings.into_iter();
        assert_eq!(warnings.any(|own| own.is(WarningCode::Reordered)), warns);
        assert_eq!(counts(&scene.lake).await, (16, 0, 0));
    }
}

#[tokio::test]
async fn a_job_that_has_lost_the_input_of_a_batch_fails_if_it_meets_a_tie() {
    let columns = ["id", "seq", "v"].map(|name| format!("{{name: {name}, type: long}}"));
    let scene = Scene::new(&format!("schema: [{}]", columns.join(", "))).await;
    let result = run_without_replay(&scene, r#"{"id":12,"seq":2,"v":1}"#).await;
    let code = result.unwrap_err().code();
    assert_eq!(code, Code::TableWouldDiffer);
    assert_eq!(counts(&scene.lake).await, (11, 0, 0));
}

#[tokio::test]
async fn a_branch_is_found_after_the_table_has_stopped_listing_it() {
    let scene = Scene::new("").await;
    scene.workers.resume.close();
    for key in 100..135 {
        let id = format!("job-{key}");
        let run = scene.submit_job(&id).await;
        scene.stream(key..key + 1).await;
        let batch = request(&id, &events(0..1, key));
        let owner = scene.owner.with_context(WriterContext::of_job(run.clone()));
        run.activity.scope(owner.submit(&batch)).await.unwrap();
    }
    let log = scene.lake.log();
    let head = log.snapshot(None).await.unwrap();
    // Even versions have passed the job that follows them.
    for (version, base) in [(1, None), (2, Some(1)), (3, None), (70, Some(69))] {
        let found = branches::base_around(&log, &head, TableVersion(version));
        assert_eq!(found.await.unwrap(), base.map(TableVersion));
    }
}
