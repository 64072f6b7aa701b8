//! Refreshes the views of a cascading erasure.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::access::Caller;
use tidegate_engine::lineage::Lineage;
use tidegate_engine::privacy::ViewRefresher;

use crate::context::{Context, Engine};
use crate::error::without_value;
use crate::execution::spawn;
use crate::versions::input_versions;
use crate::views::query::{ViewQuery, scan_table};
use crate::views::refresh::{RefreshRequest, run};

impl ViewRefresher for Engine {
    fn refresh(&self, view: &str, oldest: BTreeMap<String, u64>) -> BoxFuture<'static, Result<()>> {
        let context = self.context(Caller::unrestricted());
        let work = spawn(refresh_from(context, view.to_owned(), oldest).boxed());
        // It continues if its job is stopped, so that no commit is left half done.
        let task = tokio::spawn(work);
        Box::pin(async {
            let result = task
                .await
                .map_err(|e| Error::internal("failed to refresh a view").with_source(e))?;
            result.map_err(without_value)
        })
    }
}

async fn recorded(context: &Context, view: &str) -> Result<Lineage> {
    let scan = scan_table(context, view, None).await?;
    Ok(Lineage::of(&scan.snapshot)?.unwrap_or_default())
}

async fn refresh_from(context: Context, view: String, oldest: BTreeMap<String, u64>) -> Result<()> {
    let is_too_old = |id: &str, version: u64| oldest.get(id).is_some_and(|first| version < *first);
    let query = ViewQuery::open(&context, &view).await?;
    let mut request = RefreshRequest {
        // A streaming table would keep the lookup values of its earlier runs.
        is_full: query.stored.is_streaming,
        ..RefreshRequest::default()
    };
    // With chosen versions, a refresh rejects a definition that no caller has run.
    if recorded(&context, &view).await?.refresh.is_some() {
        let inputs = query.plan(&[]).await?.lineage;
        let (mut versions, _) = input_versions(&context, &view, &inputs).boxed().await?;
        versions.retain(|id, version| !is_too_old(id, *version));
        request.versions = Some(versions);
    }
    // A view that has read a later version of another input does not go back, so it needs the latest ones.
    let latest = RefreshRequest {
        versions: Some(BTreeMap::new()),
        ..request.clone()
    };
    for request in [request, latest] {
        run(&context, &view, request).await?;
        let inputs = recorded(&context, &view).await?.inputs;
        if !inputs
            .iter()
            .any(|input| is_too_old(&input.id, input.version))
        {
            return Ok(());
        }
    }
    let message = format!("view {view} still reads a version from before the erasure");
    Err(Error::new(Code::CommitConflict, message))
}
