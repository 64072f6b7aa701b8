//! Keeps the allocator from holding on to freed memory.
//!
//! By default mimalloc keeps freed memory for a second and uses huge pages. That is faster, but adds a few
//! hundred megabytes to the resident size of a busy process.
#![expect(unsafe_code, reason = "the mimalloc crate does not expose its options")]

use std::ffi::{c_int, c_long};
use std::time::Duration;

use mimalloc as _;
use tidegate_server::memory::MemoryPlan;

/// With more memory per batch, the allowance for the allocator covers its defaults.
const SMALL_BATCH_BYTES: u64 = 512 << 20;
/// `mi_option_purge_delay` in `mimalloc.h`.
const PURGE_DELAY: c_int = 15;
const PURGE_DELAY_MS: c_long = 10;
/// The time between forced purges, with a small budget and otherwise.
const PURGE_INTERVALS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

unsafe extern "C" {
    /// Has no effect if the option is set in the environment.
    fn mi_option_set_default(option: c_int, value: c_long);
    fn mi_collect(force: bool);
}

/// Call this before starting any thread.
pub(crate) fn fit(plan: &MemoryPlan) {
    if plan.batch > SMALL_BATCH_BYTES {
        return purge_every(PURGE_INTERVALS.1);
    }
    // SAFETY: the call stores an integer in a table that no other thread is reading yet.
    unsafe { mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS) };
    #[cfg(target_os = "linux")]
    disable_huge_pages();
    purge_every(PURGE_INTERVALS.0);
}

/// mimalloc 3 can lose a scheduled purge when threads free memory concurrently, and then schedules no more.
fn purge_every(interval: Duration) {
    let purge = move || {
        // `mi_collect` does nothing on a thread that has never allocated.
        drop(std::hint::black_box(Box::new(0_u8)));
        loop {
            std::thread::sleep(interval);
            // SAFETY: any thread may call this at any time. It releases only memory that is free.
            unsafe { mi_collect(true) };
        }
    };
    let thread = std::thread::Builder::new().name("tidegate-purge".to_owned());
    if let Err(error) = thread.spawn(purge) {
        tracing::warn!(%error, "failed to start the thread that returns freed memory");
    }
}

#[cfg(target_os = "linux")]
fn disable_huge_pages() {
    use std::ffi::c_ulong;

    const PR_SET_THP_DISABLE: c_int = 41;
    unsafe extern "C" {
        fn prctl(option: c_int, ...) -> c_int;
    }
    let (on, unused): (c_ulong, c_ulong) = (1, 0);
    // SAFETY: this operation takes only integers.
    if unsafe { prctl(PR_SET_THP_DISABLE, on, unused, unused, unused) } != 0 {
        let error = std::io::Error::last_os_error();
        tracing::debug!(%error, "failed to disable transparent huge pages");
    }
}
