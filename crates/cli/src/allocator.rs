//! Decides when the allocator returns freed memory to the system.
//!
//! Memory that was returned must be faulted in and zeroed again, which took a sixth of a large batch. A process with a
//! large budget therefore reuses its memory while it is below that budget. One with a small budget returns it at once
//! and uses no huge pages, which would add a few hundred megabytes to its resident size. No process uses them
//! while its heap is small, because zeroing them took up to half of a small batch.
#![expect(unsafe_code, reason = "the mimalloc crate does not expose its options")]

use std::ffi::{c_int, c_long};
use std::time::Duration;

use mimalloc as _;
use tidegate_server::memory::MemoryPlan;

/// With more memory per batch, the allowance for the allocator covers its defaults.
const SMALL_BATCH_BYTES: u64 = 512 << 20;
/// `mi_option_purge_delay` in `mimalloc.h`, in milliseconds.
const PURGE_DELAY: c_int = 15;
/// `mi_option_arena_purge_min_size`, in KiB.
const MINIMAL_PURGE_SIZE: c_int = 44;
/// `mi_option_arena_purge_immediate_size`: the KiB from which a freed block is returned without the delay.
const IMMEDIATE_PURGE_SIZE: c_int = 53;
const GIB_IN_KIB: c_long = 1 << 20;
const HUGE_PAGE_KIB: c_long = 2048;
/// The heap from which huge pages save more page faults than they cost.
const LARGE_HEAP_BYTES: u64 = 128 << 20;
/// The same for a node, whose many threads each begin huge pages of their own.
const LARGE_NODE_HEAP_BYTES: u64 = 384 << 20;
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
/// Below the budget, one check in this many purges, so that an idle node shrinks.
const CHECKS_PER_PURGE: usize = 30;

unsafe extern "C" {
    /// Has no effect if the option is set in the environment.
    fn mi_option_set_default(option: c_int, value: c_long);
    fn mi_collect(force: bool);
}

/// Call this before starting any thread.
pub(crate) fn fit(plan: &MemoryPlan, is_node: bool) {
    let had_huge_pages = are_huge_pages_allowed();
    allow_huge_pages(false);
    if plan.batch > SMALL_BATCH_BYTES {
        // Longer than the time between forced purges.
        set_option(PURGE_DELAY, 60_000);
        set_option(IMMEDIATE_PURGE_SIZE, GIB_IN_KIB);
        // Returning a part of a huge page splits it, and its small pages then fault one by one.
        set_option(MINIMAL_PURGE_SIZE, HUGE_PAGE_KIB);
        if had_huge_pages {
            let large = if is_node {
                LARGE_NODE_HEAP_BYTES
            } else {
                LARGE_HEAP_BYTES
            };
            start_thread("tidegate-pages", move || allow_huge_pages_from(large));
        }
        return purge_above(plan.batch, Duration::from_secs(1));
    }
    set_option(PURGE_DELAY, 10);
    purge_above(0, SHORT_INTERVAL);
}

fn allow_huge_pages_from(large_bytes: u64) {
    while heap_bytes().is_some_and(|bytes| bytes < large_bytes) {
        std::thread::sleep(SHORT_INTERVAL);
    }
    allow_huge_pages(true);
}

fn set_option(option: c_int, value: c_long) {
    // SAFETY: the call stores an integer in a table that no other thread is reading yet.
    unsafe { mi_option_set_default(option, value) };
}

/// Starts a thread that returns freed memory whenever the heap is larger than `kept_bytes`.
///
/// Even a short purge delay needs it: mimalloc 3 can lose a scheduled purge when threads free memory concurrently, and
/// then schedules no more.
fn purge_above(kept_bytes: u64, interval: Duration) {
    let is_above = move || kept_bytes == 0 || heap_bytes().is_none_or(|bytes| bytes > kept_bytes);
    let purge = move || {
        // `mi_collect` does nothing on a thread that has never allocated.
        drop(std::hint::black_box(Box::new(0_u8)));
        for check in (1..=CHECKS_PER_PURGE).cycle() {
            std::thread::sleep(interval);
            if check == CHECKS_PER_PURGE || is_above() {
                // SAFETY: any thread may call this at any time. It releases only memory that is free.
                unsafe { mi_collect(true) };
            }
        }
    };
    start_thread("tidegate-purge", purge);
}

fn start_thread(name: &str, work: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().name(name.to_owned());
    if let Err(error) = thread.spawn(work) {
        tracing::warn!(%error, name, "failed to start a thread of the allocator");
    }
}

/// The resident memory that is not backed by files, where the system reports it.
fn heap_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let (_, rest) = status.split_once("RssAnon:")?;
    let kibibytes: u64 = rest.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes << 10)
}

/// False if the parent process has disabled them, as an operator may do for a service.
fn are_huge_pages_allowed() -> bool {
    let status = std::fs::read_to_string("/proc/self/status");
    status.is_ok_and(|status| !status.contains("THP_enabled:\t0"))
}

#[cfg(not(target_os = "linux"))]
fn allow_huge_pages(_: bool) {}

#[cfg(target_os = "linux")]
fn allow_huge_pages(is_allowed: bool) {
    use std::ffi::c_ulong;

    const PR_SET_THP_DISABLE: c_int = 41;
    unsafe extern "C" {
        fn prctl(option: c_int, ...) -> c_int;
    }
    let (on, unused): (c_ulong, c_ulong) = ((!is_allowed).into(), 0);
    // SAFETY: this operation takes only integers.
    if unsafe { prctl(PR_SET_THP_DISABLE, on, unused, unused, unused) } != 0 {
        let error = std::io::Error::last_os_error();
        tracing::debug!(%error, is_allowed, "failed to set the use of transparent huge pages");
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_heap_is_measured_in_bytes() {
        let block = std::hint::black_box(vec![1_u8; 32 << 20]);
        let found = heap_bytes().unwrap();
        assert!((32 << 20..32 << 30).contains(&found), "{found}");
        drop(block);
    }

    #[test]
    fn disabled_huge_pages_are_detected() {
        allow_huge_pages(false);
        assert!(!are_huge_pages_allowed());
    }
}
