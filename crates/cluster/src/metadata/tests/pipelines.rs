//! Only the current owner of a pipeline commits, and only from the table's own position.

use super::*;

impl Machine {
    fn change(&mut self, change: PipelineChange) -> Outcome {
        self.run(Entry::Pipeline(ChangePipeline {
            name: "p".into(),
            change,
        }))
    }

    /// Claims a stored pipeline, and returns its epoch with an open attempt.
    fn begin_pipeline(&mut self) -> (u64, PreparePart) {
        self.change(PipelineChange::Define {
            definition: "text".into(),
            replace: false,
        });
        let Outcome::Granted(epoch) = self.change(claim()) else {
            panic!("not claimed")
        };
        let sequence = ProducerSequence {
            source: format!("{PIPELINE_PREFIX}p"),
            producer_epoch: epoch.number,
            number: 1,
        };
        let key = BatchKey {
            sequence: Some(sequence),
            ..batch(1, 1)
        };
        let attempt = self.open(CommitKind::Batch, vec![key]).unwrap();
        (epoch.number, self.part(attempt, Some(0), 20))
    }

    fn prepare_from(&mut self, mut part: PreparePart, from: i64) -> Outcome {
        part.offsets.insert(
            "position".into(),
            OffsetRange {
                from: Some(from),
                to: 9,
            },
        );
        self.run(Entry::Prepare(Prepare {
            parts: vec![part],
            proposed_ms: 0,
        }))
    }
}

fn claim() -> PipelineChange {
    PipelineChange::Claim {
        node: NodeId(1),
        definition: Some(Digest::of(b"text")),
    }
}

#[test]
fn a_fenced_owner_neither_commits_its_open_batch_nor_saves() {
    for change in [
        claim(),
        PipelineChange::SetPaused(true),
        PipelineChange::Undefine,
        PipelineChange::Drop,
    ] {
        let mut machine = Machine::new();
        let (epoch, part) = machine.begin_pipeline();
        let save = PipelineChange::Save {
            epoch,
            checkpoint: "{}".into(),
        };
        assert_eq!(machine.change(save.clone()), Outcome::Done);
        machine.change(change);
        assert_eq!(
            machine.prepare_from(part, 0),
            Outcome::Refused(Refusal::ProducerDead)
        );
        assert_eq!(
            machine.change(save),
            Outcome::Refused(Refusal::ProducerDead)
        );
    }
}

#[test]
fn a_batch_cannot_build_on_a_position_that_the_table_lost() {
    let mut machine = Machine::new();
    let (_, part) = machine.begin_pipeline();
    assert!(matches!(
        machine.prepare_from(part.clone(), 5),
        Outcome::Refused(Refusal::OffsetMismatch { .. })
    ));
    assert_eq!(
        machine.prepare_from(part, 0),
        Outcome::Prepared(vec![TableVersion(1)])
    );
}
