//! The `tidegate` command.

use std::ffi::c_int;
use std::io::Write;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// Background threads still run when a command ends. The exit handlers of C libraries, such as OpenSSL and the allocator,
// would free state that those threads use, so the process skips them.
#[expect(unsafe_code, reason = "the standard library always runs exit handlers")]
unsafe extern "C" {
    safe fn _exit(code: c_int) -> !;
}

/// Replaces the only two functions that would need glibc 2.35 when they are linked on a system that has it. Amazon
/// Linux 2023 and RHEL 9 have 2.34.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "these have the signatures of the C functions")]
mod older_glibc {
    #[unsafe(no_mangle)]
    extern "C" fn hypot(x: f64, y: f64) -> f64 {
        libm::hypot(x, y)
    }

    #[unsafe(no_mangle)]
    extern "C" fn hypotf(x: f32, y: f32) -> f32 {
        libm::hypotf(x, y)
    }
}

fn main() {
    let code = tidegate_cli::run(std::env::args_os());
    // As in a normal exit, this does not change the code: commands report their own write errors.
    if let Err(error) = std::io::stdout().flush() {
        tracing::debug!(%error, "failed to flush standard output");
    }
    _exit(code.into());
}
