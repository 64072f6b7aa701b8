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

fn main() {
    let code = tidegate_cli::run(std::env::args_os());
    // As in a normal exit, this does not change the code: commands report their own write errors.
    if let Err(error) = std::io::stdout().flush() {
        tracing::debug!(%error, "failed to flush standard output");
    }
    _exit(code.into());
}
