//! Runs SQL for a pipeline, without a caller.

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::{Error, Result};
use tidegate_pipeline::Host;

use crate::context::Engine;
use crate::execution::spawn;
use crate::plan::session_state;
use crate::views::MaterializedViews;

/// The work continues if its pipeline is stopped, so that no commit is left half done.
pub(crate) fn detached<T: Send + 'static>(
    work: BoxFuture<'static, Result<T>>,
) -> BoxFuture<'static, Result<T>> {
    let task = tokio::spawn(spawn(work));
    Box::pin(async {
        task.await
            .map_err(|e| Error::internal("failed to update a view").with_source(e))?
    })
}

pub(crate) fn engine_of(host: &Host) -> Result<Engine> {
    let tables = host.sink.tables();
    Ok(Engine {
        state: Arc::new(session_state(
            tables.memory().queries(),
            Some(tables.spill()),
        )?),
        host: Arc::new(host.clone()),
        views: &MaterializedViews,
    })
}
