//! What the layers below materialized views need from them.
//!
//! Views are recursive in two ways. A query can call `verify_view`, which plans the view's query. And choosing the
//! versions of a view's inputs refreshes those that are views with a trigger.

use std::collections::BTreeMap;
use std::fmt::Debug;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_engine::lineage::Lineage;

use super::Context;
use crate::outcome::Outcome;

pub(crate) trait ViewOperations: Debug + Sync {
    /// The tables that a view's query reads, at their latest versions.
    fn inputs<'a>(&self, context: &'a Context, view: &'a str) -> BoxFuture<'a, Result<Lineage>>;

    /// Refreshes a view to these versions of its inputs, by table id. Other inputs are read at their latest.
    fn refresh_at<'a>(
        &self,
        context: &'a Context,
        view: &'a str,
        versions: BTreeMap<String, u64>,
    ) -> BoxFuture<'a, Result<Outcome>>;

    /// Compares a view with the result of its query on the versions that it has read.
    fn compare<'a>(&self, context: &'a Context, view: &'a str)
    -> BoxFuture<'a, Result<Comparison>>;
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Comparison {
    /// The version of the view.
    pub(crate) version: u64,
    /// The rows that its query returns.
    pub(crate) rows: u64,
    /// Those of them that the view lacks.
    pub(crate) missing: u64,
    /// The rows of the view that its query does not return.
    pub(crate) unexpected: u64,
}

impl Comparison {
    pub(crate) fn is_equal(&self) -> bool {
        self.missing == 0 && self.unexpected == 0
    }
}
