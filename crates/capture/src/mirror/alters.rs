//! Changes the columns of target tables, in the background if that takes long.
//!
//! A further change waits for the running one. The members of a merged table are altered together.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tidegate_change::{Error, Result};
use tokio::task::{JoinError, JoinSet};

use super::driver::Driver;
use super::members::MirrorName;
use super::source::Database;
use super::target::{Alteration, Altered, Checkpoint, MemberAlterations, Status, Tables};
use crate::{CopyPlan, Lsn, Rank, sleep};

/// How long all tables wait for one to be altered. After that it continues in the background.
const ALTER_WAIT: Duration = Duration::from_secs(2);

/// The unfinished changes of one table. Dropping it stops them.
#[derive(Default)]
pub(super) struct AlterQueue {
    running: JoinSet<Result<Altered>>,
    waiting: VecDeque<Alteration>,
    /// The lowercase names that the changes remove.
    removed: BTreeSet<String>,
    /// The position that the stream must reach before the next change starts. The catalog may be ahead of the stream,
    /// and a truncate in between halts a table that must then still have the values of a dropped column.
    pub(super) held_until: Option<Lsn>,
}

impl AlterQueue {
    /// Adds a change. Returns false if it reuses a removed name. The table gets no rows between the changes, so that
    /// column would lose its values for a version.
    fn push(&mut self, alteration: Alteration) -> bool {
        let [before, after] = [&alteration.before, &alteration.layout].map(|layout| {
            BTreeSet::from_iter(
                layout
                    .fields
                    .iter()
                    .map(|field| field.name().to_lowercase()),
            )
        });
        self.removed.extend(before.difference(&after).cloned());
        self.waiting.push_back(alteration);
        self.removed.is_disjoint(&after)
    }
}

impl<D: Database> Driver<'_, D> {
    /// Alters a table. A member of a merged table waits for [`Self::alter_merged_tables`].
    pub(super) async fn alter(
        &mut self,
        table: &str,
        alteration: Alteration,
        held_until: Option<Lsn>,
    ) -> Result<()> {
        // A running comparison has the old columns.
        self.interrupt_read(table);
        self.cascades.keep_columns(table, &alteration.layout);
        let Some(mirror) = self.mirror_mut(table) else {
            return Ok(());
        };
        let complete = mirror.complete;
        // If the process ends among the alters, the table is copied again.
        mirror.is_altering = true;
        self.goal = self.goal.max(complete).max(held_until.unwrap_or_default());
        self.cascades.note_copied(table, complete);
        let queue = self.alters.entry(table.to_owned()).or_default();
        queue.held_until = queue.held_until.max(held_until);
        if !queue.push(alteration) {
            self.recopy(
                table,
                "a name passed to another column while it was altered",
            );
            return Ok(());
        }
        if !queue.running.is_empty()
            || queue.held_until.is_some()
            || MirrorName::parse(table).is_member()
        {
            tracing::debug!(table, "queued an alter");
            return Ok(());
        }
        self.target.save().await?;
        self.start_alter(table).await?;
        let Some(queue) = self.alters.get_mut(table) else {
            return Ok(());
        };
        tokio::select! {
            Some(ended) = queue.running.join_next() => return self.end_alter(table, ended).await,
            () = sleep(ALTER_WAIT) => {}
        }
        tracing::debug!(table, "altering a table in the background");
        Ok(())
    }

    /// Starts a table's next change, if it has one.
    async fn start_alter(&mut self, table: &str) -> Result<()> {
        if let Some(queue) = self.alters.get_mut(table)
            && queue.held_until.is_none()
            && let Some(alteration) = queue.waiting.pop_front()
        {
            queue
                .running
                .spawn(self.target.alter(table, alteration).await?);
        }
        Ok(())
    }

    /// Applies the changes that one reading of the catalog found in the members of merged tables.
    pub(super) async fn alter_merged_tables(&mut self) -> Result<()> {
        let tables = self.take_member_alterations();
        if tables.is_empty() {
            return Ok(());
        }
        // ORDER: the checkpoint marks the members before their table changes.
        self.target.save().await?;
        for (table, mut alterations) in tables {
            alterations.are_all_current = self.have_current_columns(&table);
            let names = Vec::from_iter(alterations.members.keys().cloned());
            let mut results = self.target.alter_members(&table, alterations).await;
            for name in names {
                match &mut results {
                    Ok(results) => {
                        self.note_altered(&name, results.remove(&name).unwrap_or_default())
                            .await?;
                    }
                    Err(error) => {
                        self.forget(&name);
                        self.fail(&name, error.duplicate()).await?;
                    }
                }
            }
        }
        self.target.save().await
    }

    /// The waiting changes of members, by table.
    fn take_member_alterations(&mut self) -> BTreeMap<String, MemberAlterations> {
        let mut tables = BTreeMap::<_, MemberAlterations>::new();
        let members = self
            .alters
            .extract_if(.., |name, _| MirrorName::parse(name).is_member());
        for (name, mut queue) in Vec::from_iter(members) {
            if let Some((alteration, mirror)) =
                queue.waiting.pop_front().zip(self.mirrors().get(&name))
            {
                let plan = CopyPlan {
                    rank: Rank::Comparison(self.target.next_version(&name)),
                    ..self.plan(mirror)
                };
                let table = tables
                    .entry(MirrorName::parse(&name).table.to_owned())
                    .or_default();
                table.members.insert(name, (alteration, plan));
            }
        }
        tables
    }

    /// Starts the changes that waited for the stream to reach `position`, unless it has halted their table.
    pub(super) async fn release_alters(&mut self, position: Lsn) -> Result<()> {
        let released = self.alters.iter_mut().filter_map(|(table, queue)| {
            queue.held_until.take_if(|until| *until <= position)?;
            Some((table.clone(), queue.running.is_empty()))
        });
        for (table, is_idle) in Vec::from_iter(released) {
            if self.target.is_halted(&table) {
                self.recopy(&table, "a column was dropped");
            } else if is_idle && let Err(error) = self.start_alter(&table).await {
                self.forget(&table);
                self.fail(&table, error).await?;
            }
        }
        Ok(())
    }

    /// Returns whether an alter in the background has ended.
    pub(super) async fn finish_alters(&mut self) -> Result<bool> {
        let ended = self
            .alters
            .iter_mut()
            .filter_map(|(table, queue)| Some((table.clone(), queue.running.try_join_next()?)));
        let ended: Vec<_> = ended.collect();
        let has_ended = !ended.is_empty();
        for (table, ended) in ended {
            if let Err(error) = self.end_alter(&table, ended).await {
                self.forget(&table);
                self.fail(&table, error).await?;
            }
        }
        Ok(has_ended)
    }

    async fn end_alter(
        &mut self,
        table: &str,
        ended: Result<Result<Altered>, JoinError>,
    ) -> Result<()> {
        let altered = ended.map_err(|e| Error::internal("an alter panicked").with_source(e))??;
        self.note_altered(table, altered).await?;
        self.start_alter(table).await?;
        self.target.save().await
    }

    /// Lets a table follow the stream again, unless it needs a copy or has a further change.
    async fn note_altered(&mut self, table: &str, altered: Altered) -> Result<()> {
        for warning in altered.warnings {
            self.target.warn(table, warning).await?;
        }
        if let Some(reason) = altered.recopy {
            self.recopy(table, reason);
        } else if self
            .alters
            .get(table)
            .is_none_or(|queue| queue.waiting.is_empty())
        {
            self.alters.remove(table);
            if let Some(mirror) = self.mirror_mut(table) {
                mirror.is_altering = false;
            }
            self.store_text_comparisons(table).await;
        }
        Ok(())
    }
}
