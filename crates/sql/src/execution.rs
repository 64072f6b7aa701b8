//! Where plans run: threads of their own, a memory pool and a deadline.
//!
//! A timer or a dropped future stops a task only when it yields, and a join or a planner can compute for minutes without
//! that. A few such tasks would also occupy all threads, including the one that fires the timers. Long loops therefore
//! call [`check_running`], and planning runs in [`aside`].

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, stream};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::Cancellation;
use tidegate_query::Rows;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument;

/// Planning recurses over the statement. Only the touched part of a stack uses memory.
const STACK_BYTES: usize = 128 << 20;

/// Separate threads keep a busy query from delaying the node's heartbeats.
static THREADS: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .thread_name("tidegate-sql")
        .thread_stack_size(STACK_BYTES)
        .enable_all()
        .build()
});

fn threads() -> Result<&'static Handle> {
    let failed = |e| {
        Error::new(
            Code::ResourceExhausted,
            format!("failed to start the SQL threads: {e}"),
        )
    };
    THREADS.as_ref().map(Runtime::handle).map_err(failed)
}

/// How long a busy thread may keep other statements waiting, and how long it then gives another thread to take over.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(200);
const HANDOVER_PAUSE: Duration = Duration::from_millis(1);

tokio::task_local! {
    /// Whether the caller of [`spawn`] has left.
    static IS_ABANDONED: Arc<AtomicBool>;
    static DEADLINE: Instant;
    static CANCELLATION: Cancellation;
}

thread_local! {
    static LAST_HANDOVER: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Sets a flag when it is dropped, for work that cannot be dropped while it computes.
#[derive(Debug, Default)]
pub(crate) struct EndSignal(pub(crate) Arc<AtomicBool>);

impl Drop for EndSignal {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs a computation that may be long, while another thread takes over the tasks and timers of this one.
pub(crate) fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|threads| threads.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Fails if the statement has ended, and otherwise lets other statements run if its plan started long ago.
///
/// DataFusion's own tasks belong to no caller, so `has_ended` tells them that their plan was dropped.
pub(crate) fn check_running(started: Instant, has_ended: &AtomicBool) -> Result<()> {
    let now = Instant::now();
    if DEADLINE.try_with(|deadline| *deadline <= now) == Ok(true) {
        return Err(timed_out());
    }
    let is_abandoned = IS_ABANDONED.try_with(|flag| flag.load(Ordering::Relaxed));
    let is_cancelled = CANCELLATION.try_with(Cancellation::is_asked);
    if is_abandoned == Ok(true) || is_cancelled == Ok(true) || has_ended.load(Ordering::Relaxed) {
        return Err(cancelled());
    }

    let latest = LAST_HANDOVER
        .get()
        .map_or(started, |last| last.max(started));
    if now >= latest + HANDOVER_INTERVAL {
        LAST_HANDOVER.set(Some(now));
        aside(|| std::thread::sleep(HANDOVER_PAUSE));
    }
    Ok(())
}

pub(crate) fn cancelled() -> Error {
    Error::new(Code::Cancelled, "the statement was cancelled")
}

fn timed_out() -> Error {
    Error::new(Code::TimedOut, "the statement exceeded its deadline")
        .with_hint("raise limits.query_timeout or the client's timeout")
}

/// Starts work on the SQL threads. Dropping the returned future cancels it.
pub(crate) fn spawn<T: Send + 'static>(
    work: BoxFuture<'static, Result<T>>,
) -> BoxFuture<'static, Result<T>> {
    let mut task = JoinSet::new();
    let signal = EndSignal::default();
    let work = IS_ABANDONED.scope(Arc::clone(&signal.0), work);
    let started = threads().map(|threads| task.spawn_on(work.in_current_span(), threads));
    Box::pin(async move {
        let _signal = signal;
        started?;
        let ended = task
            .join_next()
            .await
            .ok_or_else(|| Error::internal("the statement did not start"))?;
        ended.map_err(|e| Error::internal("failed to run the statement").with_source(e))?
    })
}

/// When a statement must end: at a time, or when it is cancelled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deadline {
    time: Option<Instant>,
    /// Set while a client's script runs.
    pub(crate) cancellation: Option<Cancellation>,
}

impl Deadline {
    pub(crate) fn after(timeout: Option<Duration>) -> Self {
        Self {
            time: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
            cancellation: None,
        }
    }

    /// The same cancellation, for work that has no time limit.
    pub(crate) fn without_time(&self) -> Self {
        Self {
            time: None,
            ..self.clone()
        }
    }

    pub(crate) fn remaining(&self) -> Option<Duration> {
        self.time
            .map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    pub(crate) fn check_cancelled(&self) -> Result<()> {
        match &self.cancellation {
            Some(cancellation) if cancellation.is_asked() => Err(cancelled()),
            _ => Ok(()),
        }
    }

    /// Runs work that may be dropped at any point.
    pub(crate) fn bound<'a, T: 'a>(
        &self,
        work: BoxFuture<'a, Result<T>>,
    ) -> BoxFuture<'a, Result<T>> {
        let work = match self.time {
            Some(time) => tokio::time::timeout_at(time, DEADLINE.scope(time, work))
                .map(|bounded| bounded.map_err(|_| timed_out())?)
                .boxed(),
            None => work,
        };
        let Some(cancellation) = self.cancellation.clone() else {
            return work;
        };
        let work = CANCELLATION.scope(cancellation.clone(), work);
        Box::pin(async move {
            tokio::select! {
                biased;
                () = cancellation.asked() => Err(cancelled()),
                done = work => done,
            }
        })
    }

    /// Computes rows on the SQL threads. The deadline frees their memory even if the client stops reading,
    /// and answers the client even if they are busy.
    pub(crate) fn stream(&self, mut rows: Rows) -> Rows {
        let schema = Arc::clone(rows.schema());
        let (sender, receiver) = mpsc::channel(1);
        let forward = async move {
            while let Some(batch) = rows.next_batch().await? {
                if sender.send(batch).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let task = spawn(self.bound(forward.boxed()));
        let first = (self.clone(), receiver, task);
        let batches = stream::try_unfold(first, |(deadline, mut receiver, task)| async move {
            match deadline.bound(receiver.recv().map(Ok).boxed()).await? {
                Some(batch) => Ok(Some((batch, (deadline, receiver, task)))),
                None => task.await.map(|()| None),
            }
        });
        Rows::new(schema, batches)
    }
}
