//! Batch 0 as a job: any coordinator may claim it, run it or report its failure, and a client may cancel it, at any time.

use tidegate_change::{Code, Digest, Error};
use tidegate_cluster::metadata::{
    Entry, JobChange, JobFailure, JobNumber, JobOutcome, JobRequest, JobType, Passable,
};

use crate::actions::Successors;
use crate::world::{Content, World, batch_key, table_id};

pub(crate) const JOB: JobNumber = JobNumber(15);

impl World {
    pub(crate) fn submit_job(&mut self) {
        let request = Box::new(JobRequest {
            id: "job".into(),
            kind: JobType::Batch,
            table: table_id(0),
            table_name: "t0".into(),
            batch_id: Some(batch_key(0).id),
            fingerprint: Digest([0; 32]),
            work: String::new(),
            submitted_ms: 0,
            passable: Some(Passable {
                key: Digest([0; 32]),
                sources: Default::default(),
            }),
        });
        self.propose(&Entry::Job(JobChange::Submit {
            request,
            owner: self.coordinators[0].epoch,
        }));
        assert!(self.state.jobs.active(JOB).is_some());
    }

    pub(crate) fn job_of(&self, batch: Option<u8>) -> Option<JobNumber> {
        self.state
            .jobs
            .get(JOB)
            .filter(|_| batch == Some(0))
            .map(|job| job.number)
    }

    pub(crate) fn change_job(&self, next: &mut Successors) {
        if self.state.jobs.get(JOB).is_none() {
            return;
        }
        let mut changes = vec![JobChange::Cancel {
            job: JOB,
            now_ms: 0,
        }];
        for owner in self
            .coordinators
            .iter()
            .map(|coordinator| coordinator.epoch)
        {
            let outcome = JobOutcome::Failed(JobFailure::of(&Error::new(Code::Io, "")));
            changes.extend([
                JobChange::Claim { job: JOB, owner },
                JobChange::Release(owner),
                JobChange::Finish {
                    job: JOB,
                    owner,
                    outcome,
                    now_ms: 0,
                },
            ]);
        }
        for change in changes {
            self.step(format!("{change:?}"), next, |world| {
                world.propose(&Entry::Job(change));
            });
        }
    }

    pub(crate) fn broken_job_invariant(&self) -> Option<String> {
        let holds_job = |content: &Option<Content>| matches!(content, Some(Content::Ours(attempt)) if self.batch_of(*attempt) == Some(0));
        let slot = self.slots[0]
            .iter()
            .position(holds_job)
            .map(|slot| slot as u64);
        match self.state.jobs.get(JOB)?.outcome() {
            None => self
                .final_versions(0)
                .map(|_| "a committed job is unfinished".into()),
            Some(JobOutcome::Committed { version, .. }) => {
                (slot != Some(version.0)).then(|| "a job is not in its version".into())
            }
            Some(_) => slot.map(|_| "a cancelled or failed job is in the table".into()),
        }
    }
}
