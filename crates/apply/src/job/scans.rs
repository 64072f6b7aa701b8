//! How the files of a scan are divided among tasks. Pure.

use super::scheduler::Width;

/// Tasks for each slot, so that a slow worker holds up only a small share.
const TASKS_PER_SLOT: u64 = 2;
/// Bytes that a task reads at most, so that workers that join a long scan find tasks.
const TASK_BYTES_MAX: u64 = 128 << 20;
/// Tasks of a scan at most. Each may take a writer number of the attempt.
const TASKS_MAX: u64 = 1_024;

/// The bytes of one task of a scan. Without workers, one task reads everything.
pub(super) fn task_bytes(total: u64, width: Option<Width>) -> u64 {
    width.map_or(u64::MAX, |width| {
        total
            .div_ceil(width.slots as u64 * TASKS_PER_SLOT)
            .max(width.bytes_per_worker / 4)
            .clamp(1, TASK_BYTES_MAX)
            .max(total.div_ceil(TASKS_MAX))
    })
}

/// Groups consecutive items into shares of about `task_bytes`. An item belongs to the share in which its middle falls.
pub(super) fn shares<T>(items: Vec<T>, bytes: impl Fn(&T) -> u64, task_bytes: u64) -> Vec<Vec<T>> {
    let mut shares: Vec<Vec<T>> = Vec::new();
    let mut offset = 0;
    let mut previous = 0;
    for item in items {
        let number = (offset + bytes(&item) / 2) / task_bytes;
        offset += bytes(&item);
        match shares.last_mut() {
            Some(share) if number == previous => share.push(item),
            _ => shares.push(vec![item]),
        }
        previous = number;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_about_equal_size_make_equal_shares() {
        let divide = |task_bytes| shares(vec![11, 10, 9, 11, 50, 1], |bytes| *bytes, task_bytes);
        assert_eq!(divide(20), [vec![11, 10], vec![9, 11], vec![50], vec![1]]);
        assert_eq!(divide(task_bytes(92, None)).len(), 1);
    }

    #[test]
    fn tasks_follow_the_slots_within_their_limits() {
        let width = Width {
            slots: 16,
            task_bytes: 0,
            bytes_per_worker: 8 << 20,
            scattered_partitions: 0,
        };
        let tasks = |total: u64| total.div_ceil(task_bytes(total, Some(width)));
        assert_eq!(
            [16 << 20, 1 << 30, 16 << 30, 1 << 40].map(tasks),
            [8, 32, 128, 1_024]
        );
    }
}
