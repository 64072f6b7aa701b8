//! Commits that rewrite a table's files, because columns were renamed, dropped or given a default, or for other engines.

use std::sync::Arc;

use tidegate_apply::{JobTable, Manifest, Reshape, job};
use tidegate_change::{AttemptId, Result, TableVersion, Warning, WarningCode};
use tidegate_delta::TableSnapshot;

use super::TableDefinitions;
use crate::coordinator::batch::submit::Submitted;
use crate::coordinator::commit::attempt::OpenTry;
use crate::coordinator::commit::rewrite_feed::RewriteFeed;
use crate::coordinator::log::resolved_spec;
use crate::coordinator::notes::warnings;
use crate::metadata::{TableId, TableState};
use crate::workers::{JobKind, JobSize, with_pool};

impl Submitted<'_> {
    /// The warnings of the batch's result.
    pub(crate) fn with_column_warnings(&self, own: &[Warning]) -> Vec<Warning> {
        let earlier = self.column_warnings.get().into_iter().flatten();
        earlier.chain(own).cloned().collect()
    }
}

impl TableDefinitions {
    /// Rewrites the table if the columns of a batch require it; true if the batch must run again.
    pub(crate) async fn reshape_first(
        &self,
        open: &OpenTry<'_>,
        snapshot: &Arc<TableSnapshot>,
        batch: &Submitted<'_>,
        manifest: &mut Manifest,
    ) -> Result<bool> {
        if batch.column_warnings.get().is_some() {
            manifest.follow_reshape();
        }
        let Some(after) = &manifest.resolved else {
            return Ok(false);
        };
        let before = resolved_spec(&open.table.name, snapshot)?;
        let Some(reshape) = Reshape::between(snapshot, &before, after)? else {
            return Ok(false);
        };
        if batch.request.dry_run {
            let message = "the batch changes columns, which rewrites the table; a dry run cannot count the rows after that";
            let warning = Warning::new(WarningCode::ColumnChanged, message);
            manifest.warnings.push(warning);
            return Ok(false);
        }
        let mut warnings = std::mem::take(&mut manifest.warnings);
        let head = (open.id, open.table, &**snapshot);
        let version = self.commit_reshape(head, &reshape, &mut warnings).await?;
        if version.is_some() {
            batch.column_warnings.get_or_init(|| warnings);
        }
        Ok(true)
    }

    /// A job that may rewrite the whole of a version.
    pub(crate) fn rewriting<'a>(
        &self,
        table: &'a TableState,
        snapshot: &Arc<TableSnapshot>,
        attempt: AttemptId,
    ) -> Result<(JobTable, JobSize<'a>)> {
        let work = JobTable {
            root: self.cluster.log(table)?.root().clone(),
            location: table.location.clone(),
            snapshot: Arc::clone(snapshot),
            resolved: resolved_spec(&table.name, snapshot)?,
            attempt,
            now_ms: self.cluster.clock.now_ms(),
            sources: Vec::new(),
            indexes: self.cluster.indexes.clone(),
        };
        let bytes = snapshot
            .files
            .iter()
            .map(|file| file.size.unsigned_abs())
            .sum();
        Ok((
            work,
            JobSize {
                table: &table.name,
                bytes,
                kind: JobKind::Foreground,
            },
        ))
    }

    /// Rewrites the head, `snapshot`, and stores the warnings, to which it adds its own. The caller holds the
    /// table's lock. None when another commit was first.
    pub(crate) async fn commit_reshape(
        &self,
        (id, table, snapshot): (&TableId, &TableState, &TableSnapshot),
        reshape: &Reshape,
        warnings: &mut Vec<Warning>,
    ) -> Result<Option<TableVersion>> {
        let write = move |attempt| async move {
            let (work, size) = self.rewriting(table, reshape.snapshot(), attempt)?;
            let run = |pool| job::reshape(reshape, &work, &self.cluster.options.limits, pool);
            let (mut actions, own) = self
                .writers
                .context
                .guard(with_pool(&*self.cluster.workers, size, run))
                .await?;
            warnings.extend(own.into_vec());
            let after = snapshot.advance(snapshot.version.next(), &actions)?;
            let log = self.cluster.log(table)?;
            let feed = Box::pin(RewriteFeed::write(
                &table.name,
                &log,
                (snapshot, &after),
                attempt,
                &actions,
            ))
            .await?;
            actions.extend(feed.change_files);
            warnings.extend(feed.warning);
            let time_ms = self.committer.commit_time(table);
            actions.extend(warnings::of_batch(snapshot, warnings, &[], time_ms)?);
            let stored = resolved_spec(&table.name, snapshot)?;
            let altered = resolved_spec(&table.name, &after)?;
            warnings::follow_spec(
                &mut actions,
                Some((snapshot, &stored.spec)),
                &altered.spec,
                time_ms,
            )?;
            Ok(actions)
        };
        self.committer
            .commit_schema_with(id, table, reshape.operation(), write)
            .await
    }
}
