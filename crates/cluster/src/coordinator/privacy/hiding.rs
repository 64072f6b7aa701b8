//! The commit that hides columns of an existing table. It replaces the first step of an erasure.

use futures::future::BoxFuture;
use tidegate_apply::{HidePlan, HideStep, NameKey};
use tidegate_change::spec::HideRequest;
use tidegate_change::{Result, TableVersion};

use super::PrivacyCommits;
use crate::coordinator::Coordinator;
use crate::coordinator::batch::submit::{Submitted, Try};
use crate::coordinator::log::marks;
use crate::coordinator::log::resolved_spec;
use crate::format;
use crate::metadata::{BatchMark, Entry, Job, JobChange, LogProgress, TableState};
use crate::workers::with_pool;

/// That of an erasure, so that a flow which accepts only inserts passes the version.
const OPERATION: &str = "ERASE";

impl PrivacyCommits {
    /// Commits a change to the marks of the latest batches, which outlive their versions.
    ///
    /// # Errors
    /// Those of any commit.
    pub fn edit_marks<'a>(
        &'a self,
        name: &'a str,
        edit: &'a (dyn Fn(&mut BatchMark) + Sync),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            let one_try = || async {
                let (table, snapshot) = self.reconciler.writable_head(&id, name).await?;
                let mut edited = LogProgress::without_sources(&table, &[]);
                edited.marks.iter_mut().for_each(edit);
                let actions = marks::edit_actions(&table, &edited.marks)?;
                if actions.is_empty() {
                    return Ok(Some(snapshot.version));
                }
                self.committer
                    .commit_progress(&id, &table, OPERATION, actions, edited)
                    .await
            };
            self.committer
                .retry_locked(&id, name, one_try)
                .await
                .map(drop)
        })
    }

    /// Replaces the records of finished jobs.
    ///
    /// # Errors
    /// Those of the metadata log.
    pub fn redact_jobs(&self, jobs: Vec<Job>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.cluster
                .propose(Entry::Job(JobChange::Redact(jobs)))
                .await
                .map(drop)
        })
    }

    /// Commits a version in which no file has the clear values, unless another job has. Batches wait meanwhile.
    ///
    /// # Errors
    /// Those of [`HidePlan::new`], and those of any commit.
    pub fn hide_columns<'a>(
        &'a self,
        name: &'a str,
        request: &'a HideRequest,
        name_key: Option<NameKey>,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            let _quiet = self.writers.background.stop(&id).await;
            let one_try = || async {
                let (table, snapshot) = self.reconciler.writable_head(&id, name).await?;
                let plan = HidePlan::new(&snapshot, &resolved_spec(name, &snapshot)?, request)?
                    .with_name_key(name_key);
                if plan.step != HideStep::Rewrite {
                    return Ok(Some(snapshot.version));
                }
                let (table, snapshot, plan) = (&table, &snapshot, &plan);
                let write = |attempt| async move {
                    let (work, size) = self.definitions.rewriting(table, snapshot, attempt)?;
                    let run = |pool| plan.rewrite(&work, &self.cluster.options.limits, pool);
                    let mut actions = self
                        .writers
                        .context
                        .guard(with_pool(&*self.cluster.workers, size, run))
                        .await?;
                    actions.push(format::declare_erasures());
                    Ok(actions)
                };
                Box::pin(
                    self.committer
                        .commit_schema_with(&id, table, OPERATION, write),
                )
                .await
            };
            self.committer.retry_locked(&id, name, one_try).await
        })
    }
}

impl Coordinator {
    /// Ends a try that would commit plain digests on top of a version with hidden columns.
    pub(crate) async fn key_request(
        &self,
        batch: &Submitted<'_>,
        table: &TableState,
    ) -> Result<Option<Try>> {
        let Some(keying) = batch.request.keying else {
            return Ok(None);
        };
        let snapshot = self.cluster.head_snapshot(&batch.id, table).await?;
        let spec = resolved_spec(&table.name, &snapshot)?.spec;
        if !spec.guards_rejects() {
            return Ok(None);
        }
        let secret = self.privacy.secret().await?;
        let mut request = Box::new(batch.request.clone());
        request.keying = None;
        keying(&mut request, &spec, secret);
        Ok(Some(Try::Keyed(request)))
    }
}
