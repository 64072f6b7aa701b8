//! Reads the rows of MySQL tables for copies and comparisons.

use futures::future::BoxFuture;
use tidegate_capture::mirror::{Copier, TableCopy};
use tidegate_capture::{CopyPlan, PROMPT_SILENCE_MAX, RowsWith, Staged};
use tidegate_change::Result;
use tidegate_mysql::{self as my, Connection, Table};
use tidegate_stream::host::sleep;

use super::{Mysql, VISIBILITY_POLL, VISIBILITY_POLLS};
use crate::progress::mysql::Tracked;
use crate::rows::Selection;

impl Copier for Mysql {
    fn is_visible(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            for attempt in 0..VISIBILITY_POLLS {
                sleep(VISIBILITY_POLL * attempt).await;
                if self.stream.is_visible(&mut self.connection).await? {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    fn copy<'a>(
        &'a mut self,
        source: Table,
        plan: CopyPlan,
        tracking: &'a mut Tracked,
    ) -> BoxFuture<'a, Result<Box<dyn TableCopy>>> {
        Box::pin(async move {
            let (is_exact, selection) = (plan.is_exact, || Selection::Mysql(source.shape.clone()));
            if let Some(copy) = self.divider.start(&source, selection, &plan).await? {
                return Ok(copy);
            }
            let mut copy = my::TableCopy::open(&self.address, source.shape, plan).await?;
            if is_exact {
                tracking.snapshot = Some(copy.take_snapshot(&mut self.connection).await?);
            }
            Ok(Box::new(copy))
        })
    }

    fn read_rows<'a>(
        &'a mut self,
        source: &'a Table,
        plan: CopyPlan,
        wanted: &'a [RowsWith],
    ) -> BoxFuture<'a, Result<Option<Vec<Staged>>>> {
        Box::pin(async move {
            let conditions = wanted
                .iter()
                .map(|rows| my::conditions(&source.shape, rows));
            let Some(conditions) = conditions.collect::<Option<Vec<_>>>() else {
                return Ok(None);
            };
            let mut idle = self.reader.take();
            let is_usable = match &mut idle {
                Some(connection) => connection.is_usable().await,
                None => false,
            };
            let mut connection = match idle.filter(|_| is_usable) {
                Some(connection) => connection,
                None => Connection::open(&self.address).await?,
            };
            connection.silence_max = PROMPT_SILENCE_MAX;
            let mut files = Vec::new();
            for condition in conditions.concat() {
                let plan = CopyPlan {
                    filter: Some(condition),
                    ..plan.clone()
                };
                let mut copy = my::TableCopy::on(connection, source.shape.clone(), plan);
                files.extend(copy.read_to_end().await?.files);
                connection = copy.into_connection();
            }
            self.reader = Some(connection);
            Ok(Some(files))
        })
    }

    fn is_awaited<'a>(&'a mut self, tracking: &'a Tracked) -> BoxFuture<'a, Result<bool>> {
        Box::pin(my::is_awaited(&mut self.connection, &tracking.shape))
    }
}
