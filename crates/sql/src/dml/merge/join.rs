//! Joins the source of a `MERGE` with its target, one piece of the source at a time.
//!
//! DataFusion's joins hold one side in memory. If the source does not fit, both sides are distributed over files by the
//! hash of their keys, so that each piece meets only its own partition of the target. Without keys, each piece meets the
//! whole target.

use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::logical_expr::{Expr, JoinType, LogicalPlanBuilder};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use tidegate_change::Result;

use super::super::edits::EditQuery;
use super::super::target::Target;
use super::candidates;
use super::kept::Kept;
use super::keys::JoinKeys;
use crate::error::from_datafusion;
use crate::plan::Executor;
use crate::sources::Subset;

type Results = BoxStream<'static, Result<RecordBatch>>;

pub(super) struct Join {
    pub(super) on: Expr,
    pub(super) keys: JoinKeys,
    /// Inner, or left if source rows without a match are inserted.
    pub(super) kind: JoinType,
    pub(super) query: Arc<EditQuery>,
    pub(super) executor: Executor,
    pub(super) target: Arc<Target>,
}

impl Join {
    /// The results of the query over the joined rows.
    pub(super) async fn results(self, source: Kept) -> Result<Results> {
        let join = Arc::new(self);
        let pairs = join.pairs(source).await?;
        let pieces = stream::iter(pairs).flat_map(move |(source, target)| {
            let (join, pieces) = (Arc::clone(&join), source.into_pieces(join.executor.clone()));
            pieces.and_then(move |piece| Arc::clone(&join).piece(piece, target.clone()).boxed())
        });
        Ok(pieces.try_flatten().boxed())
    }

    /// Parts of the source, each with the target rows that it may match.
    async fn pairs(&self, source: Kept) -> Result<Vec<(Kept, LogicalPlanBuilder)>> {
        let (executor, target, keys) = (&self.executor, &*self.target, &self.keys);
        if keys.columns.is_empty() {
            return Ok(vec![(source, target.rows(Subset::All)?)]);
        }
        let located = candidates::find(executor, target, keys, &source)
            .boxed()
            .await?;
        let is_single = source.is_in_memory() || located.ids.is_empty();
        let rows = target.rows(Subset::Only(Arc::new(located)))?;
        if is_single {
            return Ok(vec![(source, rows)]);
        }
        let named = (source.name().clone(), source.rows()?);
        let sources = Kept::partition(executor, named, (keys, keys.values.clone())).await?;
        drop(source);
        let named = (target.qualifier.clone(), rows);
        let targets = Kept::partition(executor, named, (keys, keys.of_target(target))).await?;
        let rows = |kept: Option<Kept>| match kept {
            Some(kept) => kept.rows(),
            None => target.rows(Subset::Only(Arc::default())),
        };
        let pairs = sources.into_iter().zip(targets);
        let pairs = pairs.filter_map(|(source, target)| Some((source?, target)));
        pairs
            .map(|(source, target)| Ok((source, rows(target)?)))
            .collect()
    }

    async fn piece(self: Arc<Self>, piece: Kept, target: LogicalPlanBuilder) -> Result<Results> {
        let (source, on) = (piece.rows()?, [self.on.clone()]);
        let joined = target
            .build()
            .and_then(|rows| source.join_on(rows, self.kind, on));
        let plan = self
            .query
            .plan(joined.map_err(from_datafusion)?, &self.target)?;
        let results = self.executor.execute(&plan).await?.into_stream();
        Ok(results
            .inspect(move |_| {
                let _held_until_the_end = &piece;
            })
            .boxed())
    }
}
