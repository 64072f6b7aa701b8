//! The progress of a phase, summed over its tasks. A task that runs twice counts once.

use std::sync::{Arc, Mutex, PoisonError};

use crate::resources::observer::{BatchObserver, BatchPhase, BatchProgress};

/// Reports the tasks of a phase as one progress.
#[derive(Debug)]
pub(super) struct Board {
    observer: Arc<dyn BatchObserver>,
    /// The phase with its totals.
    whole: BatchProgress,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// By task: the greatest events, bytes and buckets that a try has reported.
    tasks: Vec<[u64; 3]>,
    sums: [u64; 3],
}

#[derive(Debug)]
struct Line {
    board: Arc<Board>,
    task: usize,
}

impl Board {
    pub(super) fn new(
        observer: Arc<dyn BatchObserver>,
        whole: BatchProgress,
        tasks: usize,
    ) -> Arc<Self> {
        observer.observe(whole);
        let state = State {
            tasks: vec![[0; 3]; tasks],
            sums: [0; 3],
        };
        Arc::new(Self {
            observer,
            whole,
            state: Mutex::new(state),
        })
    }

    /// Receives the progress of a task.
    pub(super) fn line(self: &Arc<Self>, task: usize) -> Arc<dyn BatchObserver> {
        Arc::new(Line {
            board: Arc::clone(self),
            task,
        })
    }
}

impl BatchObserver for Line {
    fn observe(&self, progress: BatchProgress) {
        let Board {
            observer,
            whole,
            state,
        } = &*self.board;
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        let State { tasks, sums } = &mut *state;
        let reported = [
            progress.events_read,
            progress.bytes_read,
            progress.buckets_merged.into(),
        ];
        let known = tasks.get_mut(self.task).into_iter().flatten();
        for ((known, reported), sum) in known.zip(reported).zip(&mut *sums) {
            *sum += reported.saturating_sub(*known);
            *known = reported.max(*known);
        }
        let [events_read, bytes_read, buckets] = *sums;
        observer.observe(match whole.phase {
            BatchPhase::Reading => BatchProgress {
                events_read,
                bytes_read,
                ..*whole
            },
            _ => BatchProgress {
                buckets_merged: u32::try_from(buckets / tasks.len().max(1) as u64)
                    .unwrap_or(u32::MAX),
                ..*whole
            },
        });
    }

    fn warn(&self, text: &str) {
        self.board.observer.warn(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default)]
    struct Last(Mutex<BatchProgress>);

    impl BatchObserver for Last {
        fn observe(&self, progress: BatchProgress) {
            *self.0.lock().unwrap() = progress;
        }
    }

    #[test]
    fn events_count_once_however_many_tasks_and_tries_report_them() {
        let read = |events_read| BatchProgress {
            events_read,
            ..BatchProgress::default()
        };
        let last = Arc::new(Last::default());
        let board = Board::new(Arc::clone(&last) as _, read(0), 2);
        for (task, events) in [(0, 10), (1, 5), (0, 4), (0, 12)] {
            board.line(task).observe(read(events));
        }
        assert_eq!(last.0.lock().unwrap().events_read, 17);

        let merging = |buckets_merged| BatchProgress {
            phase: BatchPhase::Merging,
            buckets_merged,
            ..read(17)
        };
        let board = Board::new(Arc::clone(&last) as _, merging(0), 2);
        board.line(0).observe(merging(16));
        board.line(1).observe(merging(8));
        assert_eq!(*last.0.lock().unwrap(), merging(12));
    }
}
