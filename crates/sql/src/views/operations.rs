//! Serves the calls of the planner and of the choice of versions.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_engine::lineage::Lineage;

use super::compare::compare;
use super::query::ViewQuery;
use super::refresh::{RefreshRequest, run};
use crate::context::{Comparison, Context, ViewOperations};
use crate::outcome::Outcome;

#[derive(Debug)]
pub(crate) struct MaterializedViews;

impl ViewOperations for MaterializedViews {
    fn inputs<'a>(&self, context: &'a Context, view: &'a str) -> BoxFuture<'a, Result<Lineage>> {
        Box::pin(async move {
            let query = ViewQuery::open(context, view).await?;
            Ok(query.plan(&[]).await?.lineage)
        })
    }

    fn refresh_at<'a>(
        &self,
        context: &'a Context,
        view: &'a str,
        versions: BTreeMap<String, u64>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        let request = RefreshRequest {
            versions: Some(versions),
            ..RefreshRequest::default()
        };
        run(context, view, request)
    }

    fn compare<'a>(
        &self,
        context: &'a Context,
        view: &'a str,
    ) -> BoxFuture<'a, Result<Comparison>> {
        Box::pin(compare(context, view))
    }
}
