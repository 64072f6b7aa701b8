//! Turns and a job's branch: any coordinator may request or release a turn at any time, and the job may let others pass.

use std::sync::Arc;

use tidegate_change::TableVersion;
use tidegate_cluster::format::PROTOCOL;
use tidegate_cluster::metadata::{
    Arrival, Entry, JobChange, Passage, Ticket, Turn, TurnChange, WriterPlace,
};

use crate::actions::Successors;
use crate::jobs::JOB;
use crate::world::{Content, Phase, World, table_id};

impl World {
    /// A job keeps its order only under the latest protocol, on a table that has a version.
    pub(crate) fn create_first_version(&mut self) {
        self.state.protocol = PROTOCOL;
        self.slots[0][0] = Some(Content::Fence);
        let table = self.state.tables.get_mut(&table_id(0)).unwrap();
        Arc::make_mut(table).head = Some(TableVersion(0));
    }

    pub(crate) fn change_writers(&self, next: &mut Successors) {
        for coordinator in &self.coordinators {
            let owner = coordinator.epoch;
            let ticket = Ticket {
                epoch: owner,
                number: 0,
            };
            let turn = match self.state.turn(ticket) {
                Some(_) => TurnChange::Release(ticket),
                None => TurnChange::Request(Turn {
                    ticket,
                    tables: [table_id(0)].into(),
                    job: None,
                    reserved_at: None,
                }),
            };
            let claim = JobChange::Claim { job: JOB, owner };
            let mut entries = vec![Entry::Turn(turn), Entry::Job(claim)];
            if let Phase::Working(parts) = &coordinator.phase
                && self.batch_of(parts[0].attempt) == Some(0)
            {
                entries.push(Entry::Job(JobChange::Branch {
                    job: JOB,
                    owner,
                    attempt: parts[0].attempt,
                }));
            }
            for entry in entries {
                self.step(format!("{entry:?}"), next, |world| {
                    world.propose(&entry);
                });
            }
        }
    }

    /// What must hold in this world, which one step has made of `before`.
    pub(crate) fn broken_writer_invariant(&self, before: &Self) -> Option<&'static str> {
        let table = table_id(0);
        let is_alive = |epoch| self.coordinators.iter().any(|node| node.epoch == epoch);
        if let Some(turn) = self.state.first_turn(&table)
            && !is_alive(turn.ticket.epoch)
        {
            return Some("a dead coordinator holds the table");
        }
        if let Some(branch) = self.state.open_branch(&table)
            && !is_alive(self.table(0).attempts[&branch].epoch)
        {
            return Some("a dead coordinator has a branch");
        }
        if let (None, Some(pending)) = (&before.table(0).pending, &self.table(0).pending) {
            let turn = before.state.first_turn(&table);
            if turn.is_some_and(|turn| turn.ticket.epoch != pending.opened.attempt.epoch) {
                return Some("a commit was prepared in another coordinator's turn");
            }
            if before.state.open_branch(&table) > Some(pending.opened.index) {
                return Some("a batch that began before a branch has passed it");
            }
        }
        self.state.jobs.active(JOB)?;
        let mut later = WriterPlace::of_edit(&table, Arrival::of_job(JOB), None);
        if self.state.job_ahead(&later).is_none() {
            return Some("an edit may pass a job");
        }
        later.passage = Passage::AllJobs;
        let blocking = self.state.job_ahead(&later);
        blocking.map(|_| "a small batch waits for a job")
    }
}
