//! A task of a node panics, at each durable step of a batch and of its log. The node goes on, or ends with
//! the reason; it is never half alive.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tidegate_delta::store::{Step, StepHook};
use tidegate_engine::OpenOptions;
use tidegate_rpc::v1;
use tidegate_rpc::v1::batch_service_client::BatchServiceClient;

use super::waiting;
use crate::config::{Config, Sources};
use crate::node::Node;
use crate::node::tests::{channel, create, submission};
use crate::transport::deadline::within;

/// What a node may take for an answer, or for its end.
const PATIENCE: Option<Duration> = Some(Duration::from_secs(20));

/// Panics once, so many steps after it was told to.
#[derive(Debug, Default)]
struct PanickingDisk(AtomicI64);

impl StepHook for PanickingDisk {
    fn before(&self, step: &Step<'_>) -> io::Result<()> {
        if self.0.fetch_sub(1, Ordering::SeqCst) == 1 {
            panic!("on purpose, before {step:?}");
        }
        Ok(())
    }
}

async fn start(directory: &Path, sources: &Path, disk: &Arc<PanickingDisk>) -> Node {
    let config = Config {
        listen: "127.0.0.1:0".parse().unwrap(),
        data: directory.join("data"),
        sources: Sources {
            directories: vec![sources.to_owned()],
            ..Sources::default()
        },
        ..Config::default()
    };
    let options = OpenOptions {
        step_hook: Some(Arc::clone(disk) as _),
        wait_lock: true,
        ..OpenOptions::default()
    };
    Node::start(config, options).await.unwrap()
}

async fn submit(node: &Node, request: &v1::SubmitBatchRequest) -> Option<v1::Batch> {
    let mut batches = BatchServiceClient::new(channel(node).await);
    let answer = within(PATIENCE, batches.submit_batch(request.clone())).await;
    let answer = answer.expect("the node neither answers nor ends");
    answer.ok()?.into_inner().batch
}

fn is_in(batch: Option<v1::Batch>) -> bool {
    let result = batch.and_then(|batch| batch.result);
    result.is_some_and(|result| result.version == 1)
}

/// Without a child process: one that is just starting holds the locks of other tests' directories.
fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_directory(&entry.path(), &target),
            false => drop(std::fs::copy(entry.path(), target).unwrap()),
        }
    }
}

/// Whether the batch has so many steps.
async fn panic_at(step: i64) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let disk = Arc::new(PanickingDisk::default());
    let mut node = start(directory.path(), directory.path(), &disk).await;
    create(&channel(&node).await, "t").await;
    let text = "{\"id\":1,\"seq\":1}\n";
    let request = waiting(submission(directory.path(), "b", "b.jsonl", text));
    disk.0.store(step, Ordering::SeqCst);
    let first = is_in(submit(&node, &request).await);
    if disk.0.swap(0, Ordering::SeqCst) > 0 {
        assert!(first, "a batch without a panic is not in");
        return false;
    }
    if !is_in(submit(&node, &request).await) {
        let end = within(PATIENCE, node.failed()).await;
        assert!(end.is_some(), "step {step}: the node is half alive");
        // The process ends here, and with it whatever still holds the directory: another one begins with a copy.
        let copy = tempfile::tempdir().unwrap();
        copy_directory(&directory.path().join("data"), &copy.path().join("data"));
        let node = start(copy.path(), directory.path(), &disk).await;
        let again = submit(&node, &request).await;
        assert!(is_in(again.clone()), "step {step}: {again:?}");
    }
    true
}

#[tokio::test]
async fn fault_7_a_panic_in_a_task_leaves_no_node_half_alive() {
    let mut steps = 1;
    while panic_at(steps).await {
        steps += 1;
    }
    assert!(steps > 10, "only {steps} steps");
}
