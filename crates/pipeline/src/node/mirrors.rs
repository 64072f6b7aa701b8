//! Asks the databases of mirrors for their position, on behalf of reads that must be current.
//!
//! A read needs a position from a request that starts after it has arrived. All reads that arrive before the next request
//! share it. In PostgreSQL a request forces a commit, so each pipeline makes at most one a second.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tidegate_change::{Code, Error, ReadConsistency, Result, Warning};
use tidegate_query::Scan;
use tidegate_server::extension::Mirrors;
use tidegate_stream::host::{Host, sleep};

use crate::derived::ConsistentRead;
use crate::saved::local;
use crate::saved::versions::source_position;

const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

type Request = Shared<BoxFuture<'static, Result<i64, Arc<Error>>>>;

#[derive(Default)]
struct Queue {
    /// The request that has not started yet.
    next: Option<Request>,
    /// When it may start, in the host's elapsed time.
    not_before: Duration,
}

pub(super) struct NodeMirrors {
    host: Host,
    queues: Arc<Mutex<BTreeMap<String, Queue>>>,
}

impl fmt::Debug for NodeMirrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeMirrors").finish_non_exhaustive()
    }
}

impl NodeMirrors {
    pub(super) fn new(host: Host) -> Self {
        let queues = Arc::default();
        Self { host, queues }
    }

    fn next_request(&self, pipeline: &str) -> Request {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.host.elapsed();
        queues.retain(|_, queue| queue.next.is_some() || queue.not_before > now);
        let queue = queues.entry(pipeline.to_owned()).or_default();

        // A request that all its reads have abandoned stays in the queue, and must not keep that alive.
        let (host, queues) = (self.host.clone(), Arc::downgrade(&self.queues));
        let (name, not_before) = (pipeline.to_owned(), queue.not_before);
        let request = async move {
            sleep(not_before.saturating_sub(host.elapsed())).await;
            if let Some(queues) = queues.upgrade() {
                let not_before = host.elapsed() + REQUEST_INTERVAL;
                let mut queues = queues.lock().unwrap_or_else(PoisonError::into_inner);
                queues.insert(
                    name.clone(),
                    Queue {
                        next: None,
                        not_before,
                    },
                );
            }
            Box::pin(ask(&host, &name)).await.map_err(Arc::new)
        };
        queue
            .next
            .get_or_insert_with(|| request.boxed().shared())
            .clone()
    }
}

async fn ask(host: &Host, name: &str) -> Result<i64> {
    let record = host.sink.local_state().pipelines.get(name).cloned();
    let record = record.ok_or_else(|| Error::new(Code::NotFound, "does not exist"))?;
    source_position(&local::spec_of(host, name, &record)?, &record.checkpoint).await
}

impl Mirrors for NodeMirrors {
    fn source_position<'a>(&'a self, pipeline: &'a str) -> BoxFuture<'a, Result<i64>> {
        let failed =
            move |error: Arc<Error>| error.duplicate().context(format!("pipeline {pipeline}"));
        Box::pin(async move { self.next_request(pipeline).await.map_err(failed) })
    }

    fn scan<'a>(
        &'a self,
        table: &'a str,
        consistency: ReadConsistency,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(Scan, Vec<Warning>)>> {
        Box::pin(async move {
            let read =
                ConsistentRead::new(self.host.clone(), Some(self), consistency, Some(timeout));
            read.scan_alone(table).await
        })
    }
}
