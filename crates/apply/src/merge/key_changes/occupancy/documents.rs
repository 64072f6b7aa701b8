//! Finds a MongoDB document that moved to another shard. Pure.
//!
//! A move is an insert on the new shard and a delete on the old one, and the change stream can send the insert first. The
//! same events are an ordinary insert and delete if the id had no document before. Without the shard key, the transaction's
//! updates cannot be assigned to either shard, so a move is reported instead of being applied.

use super::timeline::{Head, KeyEvent, Reason, Step, Verdict, Watch};

/// Follows an id through its sorted events. A transaction's insert is an arrival, and its id stands for the commit time.
pub(super) fn follow(head: Option<&Head>, watch: Option<Watch>, events: &[KeyEvent]) -> Verdict {
    let is_new = |event: &&KeyEvent| head.is_none_or(|head| event.sequence > head.sequence);
    let mut has_row = head.is_some_and(|head| head.has_row);
    let mut verdict = Verdict {
        watch,
        ..Verdict::default()
    };
    for event in events.iter().filter(is_new) {
        let is_same_transaction = |(_, insert): &Watch| insert.commit_time == event.commit_time;
        verdict.watch = verdict.watch.take().filter(is_same_transaction);
        match event.step {
            // A second insert of one transaction was resent.
            Step::Arrival if verdict.watch.is_none() => {
                let reason = if has_row {
                    Reason::Vacated
                } else {
                    Reason::Inserted
                };
                verdict.watch = Some((reason, event.clone()));
            }
            Step::Delete => {
                verdict.has_moved |= matches!(verdict.watch.take(), Some((Reason::Vacated, _)));
            }
            _ => {}
        }
        has_row = event.step > Step::Delete;
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::super::timeline::tests::events;
    use super::*;

    #[test]
    fn only_a_delete_after_its_transaction_inserted_a_live_id_is_a_move() {
        for (text, has_moved) in [
            ("u0 a1 d1", true),
            ("u0 a1 u1 d1", true),
            ("a1 d1", false),
            ("a1 u1 a1 u1 d1", false),
            ("u0 a1 a1 d1", true),
            ("u0 d1 a1", false),
            ("u0 d1 a1 d1", false),
            ("a1 u1 a1 u1 d2", false),
        ] {
            let verdict = follow(None, None, &events(text, 1));
            assert_eq!(verdict.has_moved, has_moved, "{text}");
        }
    }
}
