//! How much of the randomized and exhaustive suites runs: a fixed share, or all under `tests/run --full`.

use std::process::Command;

/// Picks the value for the current tier.
pub fn by_tier<T>(default: T, full: T) -> T {
    if std::env::var("TIDEGATE_TEST_TIER").is_ok_and(|tier| tier == "full") {
        full
    } else {
        default
    }
}

/// Seeds run through the merge alone. The mutant tests search the same seeds, and no others.
#[must_use]
pub fn merge_seeds() -> u64 {
    by_tier(300, 1_000)
}

/// Seeds run through embedded mode.
#[must_use]
pub fn embedded_seeds() -> u64 {
    by_tier(75, 600)
}

/// Seeds of the commit simulation, which is fast enough to run whole in both tiers.
pub const COMMIT_SEEDS: u64 = 300;

/// Reruns the current test in a user namespace, where an ordinary user may mount file systems.
/// Returns false if this process may mount already, and should run the test itself.
///
/// # Errors
/// If the test fails, or unprivileged user namespaces are disabled.
pub fn reran_with_mount_permission(test: &str) -> std::io::Result<bool> {
    if Command::new("id").arg("-u").output()?.stdout.trim_ascii() == b"0" {
        return Ok(false);
    }
    let status = Command::new("unshare")
        .args(["--map-root-user", "--mount"])
        .arg(std::env::current_exe()?)
        .args(["--exact", test])
        .status()?;
    if !status.success() {
        return Err(std::io::Error::other(format!(
            "{test} failed in a user namespace"
        )));
    }
    Ok(true)
}
