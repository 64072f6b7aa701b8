//! Which worker runs which task of a phase. Pure.
//!
//! Each worker has a consecutive share of the tasks, so that it meets the same keys in every batch. An idle worker takes
//! the last task of the longest share. When none is left, it repeats a task that has taken much longer than the others, or
//! longer than the timeout. The first try continues, so a task that is merely long loses nothing.
//!
//! Pinned tasks run only on the worker that holds their input, and are not repeated.
//!
//! The owners of key ranges keep their shares, because another worker would have to download their index. Their tasks move
//! only from an overloaded or unavailable owner, or after the timeout. A slow task stays, since its cache may be filling.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A task is slow once it has taken this many times as long as expected.
const SLOW_FACTOR: u64 = 2;
/// A task that has taken less is never slow.
const SLOW_MS_MIN: u64 = 500;

/// Whether a share has at least twice the mean weight of so many workers. One of two workers can never have more.
pub(in crate::job) fn is_overloaded(share: u64, total: u64, workers: usize) -> bool {
    u128::from(share) * workers as u128 >= 2 * u128::from(total)
}

/// The tasks of a phase, by number, and the workers `W` that run them.
#[derive(Debug)]
pub(super) struct Queue<W> {
    weights: Vec<u64>,
    /// Tasks that wait, by the worker that should run them.
    shares: BTreeMap<W, VecDeque<usize>>,
    /// By task and worker: when the try started.
    running: BTreeMap<(usize, W), u64>,
    /// The duration and the weight of each finished task, fastest first for its weight.
    finished: Vec<(u64, u64)>,
    timeout_ms: u64,
    is_pinned: bool,
    /// The workers that keep their waiting tasks while they are available; None if the tasks have no owners.
    keepers: Option<BTreeSet<W>>,
    /// Pinned tasks that have failed.
    abandoned: Vec<usize>,
}

impl<W: Clone + Ord> Queue<W> {
    /// Tasks of these weights, divided among some workers.
    #[must_use]
    pub(super) fn new(weights: Vec<u64>, workers: &[W]) -> Self {
        let mut shares = BTreeMap::<W, VecDeque<usize>>::new();
        for task in 0..weights.len() {
            if let Some(worker) = workers.get(task * workers.len() / weights.len()) {
                shares.entry(worker.clone()).or_default().push_back(task);
            }
        }
        Self {
            weights,
            shares,
            running: BTreeMap::new(),
            finished: Vec::new(),
            timeout_ms: u64::MAX,
            is_pinned: false,
            keepers: None,
            abandoned: Vec::new(),
        }
    }

    /// One task for each of these workers, which no other can take. A worker may be listed several times.
    #[must_use]
    pub(super) fn pinned(workers: &[W]) -> Self {
        Self {
            is_pinned: true,
            ..Self::new(vec![1; workers.len()], workers)
        }
    }

    /// The same queue, which repeats a task when all its tries have run for this long.
    #[must_use]
    pub(super) fn with_timeout(mut self, timeout_ms: u64) -> Self {
        self.timeout_ms = timeout_ms;
        self
    }

    /// Moves each waiting task to the share of the given worker, unless it is pinned.
    pub(super) fn reassign(&mut self, worker_of: impl Fn(usize) -> Option<W>) {
        if self.is_pinned {
            return;
        }
        for (former, tasks) in std::mem::take(&mut self.shares) {
            for task in tasks {
                let worker = worker_of(task).unwrap_or_else(|| former.clone());
                self.shares.entry(worker).or_default().push_back(task);
            }
        }
    }

    /// Makes each worker the owner of its current share.
    pub(super) fn keep_shares(&mut self) {
        self.keepers = Some(self.shares.keys().cloned().collect());
    }

    /// Like [`Self::keep_shares`], except for the shares that overload one of so many workers.
    pub(super) fn keep_balanced_shares(&mut self, workers: usize) {
        let weight =
            |tasks: &VecDeque<usize>| tasks.iter().map(|task| self.weight(*task)).sum::<u64>();
        let total = self.shares.values().map(weight).sum();
        let kept = self
            .shares
            .iter()
            .filter(|(_, tasks)| !is_overloaded(weight(tasks), total, workers));
        self.keepers = Some(kept.map(|(worker, _)| worker.clone()).collect());
    }

    #[must_use]
    pub(super) fn keeps_shares(&self) -> bool {
        self.keepers.is_some()
    }

    /// Whether a try has exceeded the timeout.
    #[must_use]
    pub(super) fn has_overdue(&self, now_ms: u64) -> bool {
        let mut starts = self.running.values();
        starts.any(|started| self.is_overdue(*started, now_ms))
    }

    /// The workers that have exceeded the timeout with a task that this worker has finished in less than half of it.
    #[must_use]
    pub(super) fn hanging(&self, task: usize, worker: &W, now_ms: u64) -> Vec<W> {
        let started = |worker: &W| self.running.get(&(task, worker.clone())).copied();
        let is_quick = |started: u64| now_ms.saturating_sub(started) < self.timeout_ms / 2;
        if !started(worker).is_some_and(is_quick) {
            return Vec::new();
        }
        self.workers_of(task)
            .filter(|other| started(other).is_some_and(|at| self.is_overdue(at, now_ms)))
            .cloned()
            .collect()
    }

    /// Starts tasks on the free slots of these workers, and returns them.
    pub(super) fn assign(&mut self, workers: &[(W, usize)], now_ms: u64) -> Vec<(usize, W)> {
        let mut busy = BTreeMap::<W, usize>::new();
        for (_, worker) in self.running.keys() {
            *busy.entry(worker.clone()).or_default() += 1;
        }
        let mut started = Vec::new();
        let slots_max = workers
            .iter()
            .map(|(_, slots)| *slots)
            .max()
            .unwrap_or_default();
        for is_own in [true, false] {
            // Every worker gets one task before any gets another.
            for level in 1..=slots_max {
                for (worker, slots) in workers {
                    let busy = busy.entry(worker.clone()).or_default();
                    if *busy >= level.min(*slots) {
                        continue;
                    }
                    // An overloaded owner takes a second task only in turn with the workers that help it.
                    let is_helped = self
                        .keepers
                        .as_ref()
                        .is_some_and(|keepers| !keepers.contains(worker));
                    if is_own && level > 1 && is_helped && !self.is_pinned {
                        continue;
                    }
                    let task = if is_own || self.is_pinned {
                        self.shares.get_mut(worker).and_then(VecDeque::pop_front)
                    } else {
                        self.steal(workers)
                            .or_else(|| self.slowest(worker, now_ms))
                            .or_else(|| self.overdue(worker, now_ms))
                    };
                    if let Some(task) = task {
                        *busy += 1;
                        self.running.insert((task, worker.clone()), now_ms);
                        started.push((task, worker.clone()));
                    }
                }
            }
        }
        started
    }

    /// The worker that started a task before this one did, and still runs it.
    #[must_use]
    pub(super) fn earlier_than(&self, task: usize, worker: &W) -> Option<&W> {
        let started = |own: &W| self.running.get(&(task, own.clone()));
        self.workers_of(task)
            .find(|other| started(other) < started(worker))
    }

    /// Ends a try with a result. Returns the other workers that run the task, or None if the result does not count.
    pub(super) fn finish(&mut self, task: usize, worker: &W, now_ms: u64) -> Option<Vec<W>> {
        let started = self.running.remove(&(task, worker.clone()))?;
        let own = (now_ms.saturating_sub(started), self.weight(task));
        let is_faster = |(ms, weight): &(u64, u64)| {
            u128::from(*ms) * u128::from(own.1) <= u128::from(own.0) * u128::from(*weight)
        };
        self.finished
            .insert(self.finished.partition_point(is_faster), own);
        let others: Vec<W> = self.workers_of(task).cloned().collect();
        self.running.retain(|(own, _), _| *own != task);
        Some(others)
    }

    /// Ends a try without a result. The task waits again, unless it is pinned, or another worker runs it or has finished it.
    pub(super) fn fail(&mut self, task: usize, worker: &W) {
        let was_running = self.running.remove(&(task, worker.clone())).is_some();
        if was_running && self.is_pinned {
            self.abandoned.push(task);
        } else if was_running && self.workers_of(task).next().is_none() {
            self.shares
                .entry(worker.clone())
                .or_default()
                .push_back(task);
        }
    }

    /// Removes the tasks that wait or are abandoned, and returns them in order.
    pub(super) fn take_waiting(&mut self) -> Vec<usize> {
        let mut tasks: Vec<usize> = std::mem::take(&mut self.shares)
            .into_values()
            .flatten()
            .chain(self.abandoned.drain(..))
            .collect();
        tasks.sort_unstable();
        tasks
    }

    /// Whether no task waits or runs.
    #[must_use]
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.shares.values().all(VecDeque::is_empty)
    }

    fn weight(&self, task: usize) -> u64 {
        self.weights.get(task).map_or(1, |weight| (*weight).max(1))
    }

    fn workers_of(&self, task: usize) -> impl Iterator<Item = &W> {
        let tries = self.running.keys();
        tries
            .filter(move |(own, _)| *own == task)
            .map(|(_, worker)| worker)
    }

    fn steal(&mut self, available: &[(W, usize)]) -> Option<usize> {
        let keepers = self.keepers.as_ref();
        let is_kept = |owner: &W| {
            keepers.is_some_and(|keepers| keepers.contains(owner))
                && available.iter().any(|(worker, _)| worker == owner)
        };
        self.shares
            .iter_mut()
            .filter(|(owner, _)| !is_kept(owner))
            .map(|(_, share)| share)
            .max_by_key(|share| share.len())?
            .pop_back()
    }

    fn is_overdue(&self, started_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(started_ms) > self.timeout_ms
    }

    /// A task whose tries have all exceeded the timeout, on other workers.
    fn overdue(&self, idle: &W, now_ms: u64) -> Option<usize> {
        let is_late = |worker: &W, started: u64| worker != idle && self.is_overdue(started, now_ms);
        let has_only_late_tries = |task: &usize| {
            let mut tries = self.running.iter().filter(|((other, _), _)| other == task);
            tries.all(|((_, worker), started)| is_late(worker, *started))
        };
        self.running
            .iter()
            .filter(|((_, worker), started)| is_late(worker, **started))
            .map(|((task, _), _)| *task)
            .find(has_only_late_tries)
    }

    /// The slow task that has run longest, among those that only one other worker runs.
    fn slowest(&self, idle: &W, now_ms: u64) -> Option<usize> {
        if self.keeps_shares() {
            return None;
        }
        let (median_ms, median_weight) = *self.finished.get(self.finished.len() / 2)?;
        let is_slow = |task: usize, started: u64| {
            // A light task still has the fixed costs of the others.
            let weight = self.weight(task).max(median_weight);
            let limit = u128::from(SLOW_FACTOR * median_ms) * u128::from(weight)
                / u128::from(median_weight);
            u128::from(now_ms.saturating_sub(started)) > limit.max(SLOW_MS_MIN.into())
        };
        let slow = self.running.iter().filter(|((task, worker), started)| {
            worker != idle && is_slow(*task, **started) && self.workers_of(*task).count() == 1
        });
        slow.min_by_key(|(_, started)| **started)
            .map(|((task, _), _)| *task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKERS: [(char, usize); 2] = [('a', 1), ('b', 1)];

    #[test]
    fn workers_run_their_shares_in_order_and_then_take_the_end_of_another() {
        let mut queue = Queue::new(vec![1; 6], &['a', 'b']);
        assert_eq!(queue.assign(&WORKERS, 0), [(0, 'a'), (3, 'b')]);
        let mut taken = vec![0];
        while let Some(done) = queue.finish(taken[taken.len() - 1], &'a', 0) {
            assert!(done.is_empty());
            taken.extend(queue.assign(&WORKERS, 0).into_iter().map(|(task, _)| task));
        }
        assert_eq!(taken, [0, 1, 2, 5, 4]);
    }

    #[test]
    fn a_slow_task_is_repeated_once_and_only_its_first_result_counts() {
        let mut queue = Queue::new(vec![1, 1], &['a', 'b']);
        queue.assign(&WORKERS, 0);
        queue.finish(0, &'a', 400);
        let three = [('a', 1), ('b', 2), ('c', 1)];
        assert_eq!(queue.assign(&three, 800), []);
        assert_eq!(queue.assign(&three, 801), [(1, 'a')]);
        assert_eq!(queue.assign(&three, 9_000), []);
        assert_eq!(queue.earlier_than(1, &'a'), Some(&'b'));
        assert_eq!(queue.earlier_than(1, &'b'), None);
        assert_eq!(queue.finish(1, &'a', 9_000), Some(vec!['b']));
        assert_eq!(queue.finish(1, &'b', 9_001), None);
        queue.fail(1, &'b');
        assert!(queue.is_empty());
    }

    #[test]
    fn an_overdue_task_is_repeated_and_only_a_quick_second_try_shows_a_hang() {
        let mut queue = Queue::new(vec![1], &['a']).with_timeout(100);
        let three = [('a', 2), ('b', 1), ('c', 1)];
        assert_eq!(queue.assign(&three, 0), [(0, 'a')]);
        assert_eq!(queue.assign(&three, 100), []);
        assert_eq!(queue.assign(&three, 101), [(0, 'b')]);
        assert_eq!(queue.hanging(0, &'b', 150), ['a']);
        assert!(queue.hanging(0, &'b', 200).is_empty());
        assert_eq!(queue.assign(&three, 202), [(0, 'c')]);
        assert_eq!(queue.finish(0, &'a', 300), Some(vec!['b', 'c']));
    }

    #[test]
    fn a_pinned_task_is_neither_taken_over_nor_repeated() {
        let mut queue = Queue::pinned(&['b', 'a', 'b']);
        assert_eq!(queue.assign(&WORKERS, 0), [(1, 'a'), (0, 'b')]);
        queue.finish(1, &'a', 1);
        assert_eq!(queue.assign(&WORKERS, 9_000), []);
        queue.fail(0, &'b');
        assert_eq!(queue.assign(&WORKERS, 9_000), [(2, 'b')]);
        queue.finish(2, &'b', 9_001);
        assert!(queue.is_empty());
        assert_eq!(queue.take_waiting(), [0]);
    }

    const THREE: [(char, usize); 3] = [('a', 1), ('b', 1), ('c', 1)];

    /// Two tasks of `a` and one of `b`, while `c` is idle.
    fn owned(weights: [u64; 3]) -> Queue<char> {
        let mut queue = Queue::new(weights.to_vec(), &['a', 'a', 'b']).with_timeout(60_000);
        queue.keep_balanced_shares(THREE.len());
        queue
    }

    #[test]
    fn a_slow_owner_keeps_its_tasks_until_the_timeout() {
        let mut queue = owned([3, 3, 4]);
        assert_eq!(queue.assign(&THREE, 0), [(0, 'a'), (2, 'b')]);
        queue.finish(2, &'b', 1);
        assert_eq!(queue.assign(&THREE, 60_000), []);
        assert_eq!(queue.assign(&THREE, 60_001), [(0, 'b')]);
    }

    #[test]
    fn an_idle_worker_helps_an_overloaded_owner() {
        let started = owned([4, 4, 2]).assign(&THREE, 0);
        assert_eq!(started, [(0, 'a'), (2, 'b'), (1, 'c')]);
    }

    #[test]
    fn an_overloaded_owner_does_not_fill_its_slots_while_others_are_idle() {
        let mut queue = Queue::new(vec![1; 3], &['a']);
        queue.keep_balanced_shares(3);
        let started = queue.assign(&[('a', 2), ('b', 2), ('c', 2)], 0);
        assert_eq!(started, [(0, 'a'), (2, 'b'), (1, 'c')]);
    }

    #[test]
    fn only_the_tasks_of_a_lost_owner_move() {
        let mut queue = owned([3, 3, 4]);
        queue.assign(&THREE, 0);
        queue.fail(2, &'b');
        assert_eq!(queue.assign(&[('a', 1), ('c', 4)], 0), [(2, 'c')]);
    }

    #[test]
    fn a_heavy_task_is_not_slow_for_its_weight() {
        let mut queue = Queue::new(vec![1, 10], &['a', 'b']);
        queue.assign(&WORKERS, 0);
        queue.finish(0, &'a', 1_000);
        assert_eq!(queue.assign(&WORKERS, 20_000), []);
        assert_eq!(queue.assign(&WORKERS, 20_001), [(1, 'a')]);
    }

    #[test]
    fn the_tasks_of_a_lost_worker_go_to_the_others() {
        let mut queue = Queue::new(vec![1; 4], &['a', 'b']);
        queue.assign(&WORKERS, 0);
        queue.fail(2, &'b');
        assert_eq!(queue.assign(&[('a', 4)], 0), [(1, 'a'), (2, 'a'), (3, 'a')]);
    }
}
