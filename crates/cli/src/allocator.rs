//! Tunes the allocator for a small memory budget.
//!
//! By default mimalloc keeps freed memory for a second and uses huge pages. That is faster, but adds a few
//! hundred megabytes to the resident size of a busy process.
#![expect(unsafe_code, reason = "the mimalloc crate does not expose its options")]

use std::ffi::{c_int, c_long};

use mimalloc as _;
use tidegate_server::memory::MemoryPlan;

/// With more memory per batch, the allowance for the allocator covers its defaults.
const SMALL_BATCH_BYTES: u64 = 512 << 20;
/// `mi_option_purge_delay` in `mimalloc.h`.
const PURGE_DELAY: c_int = 15;
const PURGE_DELAY_MS: c_long = 10;

unsafe extern "C" {
    /// Has no effect if the option is set in the environment.
    fn mi_option_set_default(option: c_int, value: c_long);
}

/// Call this before starting any thread.
pub(crate) fn fit(plan: &MemoryPlan) {
    if plan.batch > SMALL_BATCH_BYTES {
        return;
    }
    // SAFETY: the call stores an integer in a table that no other thread is reading yet.
    unsafe { mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS) };
    #[cfg(target_os = "linux")]
    disable_huge_pages();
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
