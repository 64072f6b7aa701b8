//! Reads the rows of PostgreSQL tables for copies and comparisons.

use futures::future::BoxFuture;
use tidegate_capture::CopyPlan;
use tidegate_capture::mirror::{Copier, TableCopy};
use tidegate_change::Result;
use tidegate_postgres::{self as pg, Barrier, Table};

use super::Postgres;
use crate::progress::postgres::Tracked;
use crate::rows::Selection;

impl Copier for Postgres {
    fn publish<'a>(&'a mut self, source: &'a Table) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            if source.is_published() || self.published.contains(&source.shape.oid) {
                return Ok(false);
            }
            self.slot.publish(&mut self.connection, source).await?;
            Ok(self.published.insert(source.shape.oid))
        })
    }

    fn raise_barrier(&mut self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move { Ok(Barrier::raise(&mut self.connection).await?.0) })
    }

    fn horizon(&mut self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move { Ok(Barrier::horizon(&mut self.connection).await?.0) })
    }

    fn blockers(&mut self, barrier: u64) -> BoxFuture<'_, Result<String>> {
        Box::pin(Barrier(barrier).blockers(&mut self.connection))
    }

    fn is_visible(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(pg::await_visible(&mut self.connection, &mut self.unseen))
    }

    fn copy<'a>(
        &'a mut self,
        source: Table,
        plan: CopyPlan,
        tracking: &'a mut Tracked,
    ) -> BoxFuture<'a, Result<Box<dyn TableCopy>>> {
        Box::pin(async move {
            let selection = || Selection::Postgres((&source).into());
            // Otherwise each worker would scan the index from its start.
            if source.has_seekable_key()
                && let Some(copy) = self.divider.start(&source, selection, &plan).await?
            {
                return Ok(copy);
            }
            let mut copy = pg::TableCopy::open(&self.address, (&source).into(), plan).await?;
            tracking.snapshot = copy.snapshot.take();
            Ok(Box::new(copy))
        })
    }

    fn is_awaited<'a>(&'a mut self, tracking: &'a Tracked) -> BoxFuture<'a, Result<bool>> {
        Box::pin(pg::is_awaited(&mut self.connection, &tracking.shape))
    }
}
