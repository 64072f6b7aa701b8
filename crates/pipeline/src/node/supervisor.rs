//! Runs the stored pipelines while this node leads. Leadership only picks the owner; the epoch fences it.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_change::{Code, Digest, Result};
use tidegate_cluster::Cancellation;
use tidegate_server::extension::NodeHandle;
use tokio::task::JoinHandle;

use crate::host::{Host, backoff, sleep};
use crate::run::{RunOptions, run};
use crate::spec::PipelineSpec;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A run, which stops after its current batch when this is dropped.
struct Running {
    stop: Cancellation,
    task: JoinHandle<()>,
    /// The record's epoch before the run claimed it.
    epoch: u64,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

pub(super) async fn supervise(node: NodeHandle, host: Host) -> Result<()> {
    let mut running = BTreeMap::new();
    loop {
        reconcile(&node, &host, &mut running);
        tokio::select! {
            () = node.stopped() => return Ok(()),
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

fn reconcile(node: &NodeHandle, host: &Host, running: &mut BTreeMap<String, Running>) {
    let (state, is_leader) = (host.sink.local_state(), node.is_leader());
    running.retain(|name, run| {
        let record = state.pipelines.get(name);
        let is_ours = record.is_some_and(|record| {
            record.epoch == run.epoch || record.owner == Some(host.sink.node_id())
        });
        if !is_leader || !is_ours {
            run.stop.cancel();
        }
        !run.task.is_finished()
    });
    for (name, record) in state
        .pipelines
        .iter()
        .filter(|(_, record)| is_leader && !record.is_paused)
    {
        if let Some(definition) = record
            .definition
            .as_ref()
            .filter(|_| !running.contains_key(name))
        {
            let stop = Cancellation::default();
            let task = tokio::spawn(own(
                node.clone(),
                host.clone(),
                name.clone(),
                definition.clone(),
                stop.clone(),
            ));
            running.insert(
                name.clone(),
                Running {
                    stop,
                    task,
                    epoch: record.epoch,
                },
            );
        }
    }
}

async fn own(node: NodeHandle, host: Host, name: String, definition: String, stop: Cancellation) {
    let options = RunOptions {
        stop,
        definition: Some(Digest::of(definition.as_bytes())),
        ..RunOptions::default()
    };
    let work = async move { run(&host, &PipelineSpec::from_yaml(&definition)?, options).await };
    match node.run(work).await {
        Ok(_) => {}
        Err(error) if error.code() == Code::Fenced => {
            tracing::debug!(pipeline = name, %error, "pipeline fenced");
        }
        Err(error) => {
            tracing::warn!(pipeline = name, %error, "pipeline stopped; restarting it");
            sleep(backoff(2)).await;
        }
    }
}
