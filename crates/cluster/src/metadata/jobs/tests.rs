use tidegate_change::WriterId;

use super::*;
use crate::metadata::{
    CreateTable, DropStage, DropTable, Entry, Grant, NodeId, Outcome, Role, apply,
};

struct Log {
    state: State,
    owner: Epoch,
}

impl Log {
    fn new() -> Self {
        let owner = Epoch {
            node: NodeId(1),
            role: Role::Coordinator,
            number: 1,
        };
        let mut log = Self {
            state: State::new(WriterId(1)),
            owner,
        };
        log.grant(1);
        log.propose(&Entry::CreateTable(CreateTable {
            table: TableId("t".into()),
            name: "t".into(),
            location: "t".into(),
            epoch: None,
        }));
        log
    }

    fn propose(&mut self, entry: &Entry) -> Outcome {
        let index = self.state.last_applied + 1;
        apply(&mut self.state, index, entry)
    }

    fn grant(&mut self, node: u64) -> Epoch {
        match self.propose(&Entry::Grant(Grant {
            node: NodeId(node),
            role: Role::Coordinator,
        })) {
            Outcome::Granted(epoch) => epoch,
            other => panic!("{other:?}"),
        }
    }

    fn try_submit(&mut self, id: &str, kind: JobType, work: &str) -> Outcome {
        let request = Box::new(JobRequest {
            id: id.into(),
            kind,
            table: TableId("t".into()),
            table_name: "t".into(),
            batch_id: None,
            fingerprint: Digest::of(work.as_bytes()),
            work: work.into(),
            submitted_ms: 0,
            passable: None,
        });
        self.propose(&Entry::Job(JobChange::Submit {
            request,
            owner: self.owner,
        }))
    }

    fn submit(&mut self, id: &str, kind: JobType, work: &str) -> JobNumber {
        match self.try_submit(id, kind, work) {
            Outcome::Job(number) => number,
            other => panic!("{other:?}"),
        }
    }

    fn finish(&mut self, job: JobNumber, outcome: JobOutcome, now_ms: i64) -> Outcome {
        self.propose(&Entry::Job(JobChange::Finish {
            job,
            owner: self.owner,
            outcome,
            now_ms,
        }))
    }
}

#[test]
fn the_same_work_joins_until_the_table_takes_a_batch() {
    let mut log = Log::new();
    let first = log.submit("a", JobType::Optimize, "full");
    assert_eq!(log.submit("b", JobType::Optimize, "full"), first);
    Arc::make_mut(log.state.tables.get_mut(&TableId("t".into())).unwrap()).batches_count += 1;
    let second = log.submit("c", JobType::Optimize, "full");
    let vacuum = log.submit("d", JobType::Vacuum, "");
    let is_queued = |log: &Log, number| {
        log.state
            .jobs
            .is_queued(log.state.jobs.get(number).unwrap())
    };
    assert_eq!(
        [first, second, vacuum].map(|number| is_queued(&log, number)),
        [false, true, false]
    );
    log.finish(first, JobOutcome::Succeeded(String::new()), 0);
    assert!(!is_queued(&log, second));
    assert_eq!(
        log.submit("a", JobType::Optimize, "full"),
        first,
        "an id names one job, finished or not"
    );
}

#[test]
fn every_accepted_id_resolves_once_the_protocol_allows_it() {
    let mut log = Log::new();
    let first = log.submit("mon", JobType::Optimize, "full");
    log.submit("before", JobType::Optimize, "full");
    assert!(log.state.jobs.named("before").is_none());

    log.state.protocol = crate::format::PROTOCOL;
    let ids: Vec<_> = (0..=ALIASES_MAX).map(|day| format!("day-{day}")).collect();
    let numbers: Vec<_> = ids
        .iter()
        .map(|id| log.submit(id, JobType::Optimize, "full"))
        .collect();
    assert_eq!(numbers[..ALIASES_MAX], [first; ALIASES_MAX]);
    assert!(numbers[ALIASES_MAX] > first);
    log.finish(first, JobOutcome::Succeeded(String::new()), 0);
    for (id, number) in ids.iter().zip(numbers) {
        assert_eq!(log.state.jobs.named(id).unwrap().number, number);
    }
}

#[test]
fn an_export_joins_another_only_at_the_same_version() {
    let mut log = Log::new();
    log.state.protocol = crate::format::PROTOCOL;
    let first = log.submit("a", JobType::Export, "there");
    assert_eq!(log.submit("b", JobType::Export, "there"), first);
    let table = log.state.tables.get_mut(&TableId("t".into())).unwrap();
    Arc::make_mut(table).head = Some(TableVersion(3));
    assert!(log.submit("c", JobType::Export, "there") > first);
}

#[test]
fn a_handover_is_not_a_takeover() {
    let mut log = Log::new();
    let job = log.submit("a", JobType::Optimize, "full");
    let owner = log.owner;
    log.propose(&Entry::Job(JobChange::HandOver { job, owner }));
    let owner = log.grant(2);
    log.propose(&Entry::Job(JobChange::Claim { job, owner }));
    let job = log.state.jobs.active(job).unwrap();
    assert_eq!((job.owner, job.takeovers), (Some(owner), 0));
}

#[test]
fn a_spec_that_returns_is_applied_again() {
    let mut log = Log::new();
    let numbers = [("a", "x"), ("b", "y"), ("c", "x"), ("d", "x")]
        .map(|(id, spec)| log.submit(id, JobType::Alter, spec));
    assert!(numbers[0] < numbers[1] && numbers[1] < numbers[2] && numbers[2] == numbers[3]);
}

#[test]
fn only_a_job_without_a_live_owner_is_claimed() {
    let mut log = Log::new();
    let (job, queued) = (
        log.submit("a", JobType::Export, "a"),
        log.submit("b", JobType::Export, "b"),
    );
    let owner = log.grant(2);
    let claim = |job| Entry::Job(JobChange::Claim { job, owner });
    assert_eq!(
        log.propose(&claim(job)),
        Outcome::Refused(Refusal::JobMoved)
    );
    log.grant(1);
    assert_eq!(
        [job, queued].map(|job| log.propose(&claim(job))),
        [Outcome::Done, Outcome::Done]
    );
    assert_eq!(
        [job, queued].map(|job| log.state.jobs.get(job).unwrap().takeovers),
        [1, 0]
    );
    assert_eq!(
        log.finish(job, JobOutcome::Succeeded(String::new()), 0),
        Outcome::Refused(Refusal::JobMoved)
    );

    log.propose(&Entry::Job(JobChange::Seal { job, owner }));
    assert_eq!(
        log.propose(&Entry::Job(JobChange::Cancel { job, now_ms: 0 })),
        Outcome::Refused(Refusal::Busy)
    );
}

#[test]
fn jobs_are_bounded_in_size_number_and_age() {
    let mut log = Log::new();
    let large = log.submit("large", JobType::Alter, &"x".repeat(WORK_BYTES_MAX));
    assert!(matches!(
        log.try_submit("more", JobType::Alter, &"y".repeat(WORK_BYTES_MAX)),
        Outcome::Refused(Refusal::Limit { .. })
    ));
    log.finish(large, JobOutcome::Cancelled, 0);
    for n in 0..2 * FINISHED_MAX {
        let job = log.submit(&n.to_string(), JobType::Batch, &n.to_string());
        let batch_id = Some(BatchId(n.to_string()));
        log.finish(
            job,
            JobOutcome::Committed {
                version: TableVersion(1),
                batch_id,
            },
            0,
        );
    }
    assert_eq!(log.state.jobs.all().count(), FINISHED_MAX);
    assert!(
        log.state.jobs.named("large").is_some(),
        "committed batches go first"
    );
    let late = log.submit("late", JobType::Vacuum, "");
    log.finish(late, JobOutcome::Cancelled, RETENTION_MS + 1);
    assert_eq!(log.state.jobs.all().count(), 1);
}

#[test]
fn dropping_a_table_fails_its_jobs() {
    let mut log = Log::new();
    let job = log.submit("load", JobType::Batch, "files");
    log.propose(&Entry::DropTable(DropTable {
        table: TableId("t".into()),
        stage: DropStage::Begin { keep_files: false },
        epoch: None,
    }));
    let outcome = log.state.jobs.get(job).unwrap().outcome();
    assert!(
        matches!(outcome, Some(JobOutcome::Failed(failure)) if failure.code == "TABLE_NOT_FOUND"),
        "{outcome:?}"
    );
    assert_eq!(
        log.state.jobs.check_owner(Some(job), &log.owner),
        Err(Refusal::JobFinished)
    );
}

#[test]
fn a_statement_stands_for_its_retry_while_it_runs_or_has_a_result() {
    let mut log = Log::new();
    let failed = log.submit("s", JobType::Statement, "INSERT:1");
    assert_eq!(log.submit("s", JobType::Statement, "INSERT:2"), failed);
    log.finish(failed, JobOutcome::Cancelled, 0);

    let second = log.submit("s", JobType::Statement, "INSERT:3");
    assert_ne!(second, failed);
    log.finish(second, JobOutcome::Succeeded("result".into()), 0);
    assert_eq!(log.submit("s", JobType::Statement, "INSERT:4"), second);
}

#[test]
fn cancelling_a_statement_asks_its_owner_or_records_its_loss() {
    let mut log = Log::new();
    let job = log.submit("s", JobType::Statement, "INSERT:1");
    let cancel = Entry::Job(JobChange::Cancel { job, now_ms: 0 });
    log.propose(&cancel);
    assert!(log.state.jobs.active(job).unwrap().must_stop);

    log.grant(1);
    log.propose(&cancel);
    let outcome = log.state.jobs.get(job).unwrap().outcome();
    assert!(matches!(outcome, Some(JobOutcome::Failed(lost)) if lost.code == "OUTCOME_UNKNOWN"));
}

#[test]
fn the_writes_of_a_script_are_forgotten_together() {
    let mut log = Log::new();
    for (id, now_ms) in [("a", 0), ("a#2", 5), ("b", 5), ("c", RETENTION_MS + 1)] {
        let job = log.submit(id, JobType::Statement, "INSERT:1");
        log.finish(job, JobOutcome::Succeeded("result".into()), now_ms);
    }
    let ids = Vec::from_iter(log.state.jobs.all().map(|job| job.request.id.as_str()));
    assert_eq!(ids, ["c", "b"]);
}
