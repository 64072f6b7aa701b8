//! Finds the views whose rows an earlier release may have computed wrongly.
//!
//! A correction of the planner changes the plans that had the fault, and with them the digest that a refresh records.
//! Such a view is not current until it is recomputed, even if it has read all changes of its inputs. A view from
//! before release 0.8.0 is always outdated, because those releases computed wrong rows from plans with the right text.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_engine::Reader;
use tidegate_engine::access::Caller;
use tidegate_engine::lineage::Lineage;
use tidegate_query::QueryMemory;

use super::operations::MaterializedViews;
use super::query::ViewQuery;
use crate::context::Engine;
use crate::execution::spawn;
use crate::plan::session_state;

/// Whether this release plans a view differently from the refresh that recorded this lineage. It reads no rows.
pub fn has_outdated_plan(
    reader: Reader,
    view: String,
    recorded: Lineage,
) -> BoxFuture<'static, Result<bool>> {
    spawn(compare_plans(reader, view, recorded).boxed())
}

async fn compare_plans(reader: Reader, view: String, recorded: Lineage) -> Result<bool> {
    let Some(last) = &recorded.refresh else {
        return Ok(false);
    };
    // A plan with other inputs has the time of its refresh in its text, so its digest shows nothing either.
    if !last.has_reliable_digest() || recorded.has_other_inputs {
        return Ok(true);
    }

    let engine = Engine {
        host: Arc::new(reader),
        state: Arc::new(session_state(QueryMemory::default(), None)?),
        views: &MaterializedViews,
    };
    let view = ViewQuery::open(&engine.context(Caller::unrestricted()), &view).await?;
    let mut planned = view.plan(&recorded.inputs).await?;
    planned.keep_view_origins(last);
    Ok(view.record(&planned.strategy.plan, &planned)?.plan != last.plan)
}
