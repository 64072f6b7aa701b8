//! Refreshes the views of a pass side by side: each as soon as the views that it reads are done.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{Error, Result};
use tidegate_cluster::metadata::NodeId;
use tidegate_server::extension::NodeHandle;
use tidegate_stream::host::sleep;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::groups::GroupedView;
use crate::context::Engine;
use crate::delegation::{CallResult, DelegatedOrder, DelegatedWork, send};
use crate::versions::pass::{Pass, VisitStart, refresh_triggered};
use crate::warnings::StatementWarnings;

/// A refresh that takes longer is slow.
const QUICK_MAX: Duration = Duration::from_secs(1);

/// Limits the triggered refreshes of a process. Slow ones have a lane of their own, so that they cannot fill that of the others.
#[derive(Debug)]
pub(crate) struct RefreshLanes {
    quick: Semaphore,
    slow: Semaphore,
}

impl Default for RefreshLanes {
    fn default() -> Self {
        let width = std::thread::available_parallelism()
            .map_or(1, usize::from)
            .max(2);
        Self {
            quick: Semaphore::new(width),
            slow: Semaphore::new(width),
        }
    }
}

impl RefreshLanes {
    /// Waits for room, and refreshes a view in this process. One that turns out to be slow changes its lane. If that is full, it
    /// is cancelled and starts again there, so that slow refreshes neither keep quick ones waiting nor grow in number.
    pub(crate) fn refresh(
        self: &Arc<Self>,
        engine: &Engine,
        view: String,
        versions: BTreeMap<String, u64>,
        is_slow: bool,
    ) -> BoxFuture<'static, Result<Option<String>>> {
        let (lanes, engine) = (Arc::clone(self), engine.clone());
        Box::pin(async move {
            let closed = |e| Error::internal("the queue of refreshes is closed").with_source(e);
            if !is_slow {
                let room = lanes.quick.acquire().await.map_err(closed)?;
                let mut refresh = refresh_triggered(&engine, view.clone(), versions.clone());
                tokio::select! {
                    outcome = &mut refresh => return outcome,
                    () = sleep(QUICK_MAX) => drop(room),
                }
                if let Ok(_room) = lanes.slow.try_acquire() {
                    return refresh.await;
                }
            }
            let _room = lanes.slow.acquire().await.map_err(closed)?;
            refresh_triggered(&engine, view, versions).await
        })
    }
}

/// Visits views in one pass, and returns the errors that no view's report has. A node that stops begins no further view.
pub(super) async fn visit_all(
    pass: &mut Pass,
    engine: &Engine,
    lanes: &Arc<RefreshLanes>,
    mut waiting: Vec<GroupedView>,
) -> Vec<Error> {
    let node = engine.host.node();
    let mut unfinished: BTreeSet<_> = waiting.iter().map(|view| view.name.clone()).collect();
    let mut running = JoinSet::new();
    let mut errors = Vec::new();
    loop {
        if node.is_some_and(NodeHandle::is_stopping) {
            waiting.clear();
        }
        // The views of a cycle never become ready. The visit of any of them finds and reports it.
        let ready = waiting
            .iter()
            .position(|view| view.after.is_disjoint(&unfinished));
        if let Some(position) =
            ready.or_else(|| (running.is_empty() && !waiting.is_empty()).then_some(0))
        {
            let view = waiting.remove(position);
            match pass.begin(&view.name).boxed().await {
                Ok(VisitStart::Due(due)) => {
                    let is_slow = due.last_duration > QUICK_MAX;
                    let versions = due.choice.versions.clone();
                    let here = lanes.refresh(engine, view.name.clone(), versions.clone(), is_slow);
                    let work = DelegatedWork::Refresh {
                        view: view.name,
                        versions,
                        is_slow,
                    };
                    let refresh = at_home(node.cloned(), view.home, work, here);
                    running.spawn(refresh.map(|outcome| (due, outcome)));
                }
                visited => {
                    errors.extend(visited.err());
                    unfinished.remove(&view.name);
                }
            }
            continue;
        }

        match running.join_next().await {
            Some(Ok((due, outcome))) => {
                unfinished.remove(&due.report.view);
                pass.finish(*due, outcome).boxed().await;
            }
            Some(Err(error)) => {
                errors.push(Error::internal("failed to refresh a view").with_source(error));
            }
            None => return errors,
        }
    }
}

/// Refreshes a view on its compute node, or `here` if it has none or that node is lost.
fn at_home(
    node: Option<NodeHandle>,
    home: Option<NodeId>,
    work: DelegatedWork,
    here: BoxFuture<'static, Result<Option<String>>>,
) -> BoxFuture<'static, Result<Option<String>>> {
    Box::pin(async move {
        let Some((node, home)) = node
            .zip(home)
            .filter(|(node, home)| node.node_id() != home.0)
        else {
            return here.await;
        };
        let order = DelegatedOrder { work, epoch: None };
        match send(
            &node,
            home,
            &order,
            Vec::new(),
            &StatementWarnings::default(),
        )
        .await
        {
            CallResult::Done(outcome) => {
                // The pass then reads the view's new version from this node's state.
                node.reader().await?;
                Ok(outcome?.message)
            }
            _ => here.await,
        }
    })
}
