//! How much of the randomized and exhaustive suites runs: a fixed share, or all under `tests/run --full`.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the test runner captures the output of tests"
)]

use std::num::ParseIntError;
use std::process::{Command, Stdio};

/// Picks the value for the current tier.
pub fn by_tier<T>(default: T, full: T) -> T {
    if std::env::var("TIDEGATE_TEST_TIER").is_ok_and(|tier| tier == "full") {
        full
    } else {
        default
    }
}

/// The first seed of the simulations: `TIDEGATE_FIRST_SEED`, which the full tier varies, or else 0.
///
/// # Errors
/// If the variable is not a number.
pub fn first_seed() -> Result<u64, ParseIntError> {
    std::env::var("TIDEGATE_FIRST_SEED").map_or(Ok(0), |seed| seed.parse())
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
    let mut command = Command::new("unshare");
    command
        .args(["--map-root-user", "--mount"])
        .arg(std::env::current_exe()?);
    run_test(command, test)?;
    Ok(true)
}

/// Reruns the current test in a child process, where it may change state that the program's other tests share.
/// Returns false in that child, which should run the test itself.
///
/// # Errors
/// If the test fails.
pub fn reran_in_own_process(test: &str) -> std::io::Result<bool> {
    const IS_CHILD: &str = "TIDEGATE_TEST_OWN_PROCESS";
    if std::env::var_os(IS_CHILD).is_some() {
        return Ok(false);
    }
    let mut command = Command::new(std::env::current_exe()?);
    command.env(IS_CHILD, "1");
    run_test(command, test)?;
    Ok(true)
}

/// Whether a test program's output shows one test that passed. The program also succeeds if its filter matches nothing.
#[must_use]
pub fn ran_one_test(stdout: &[u8]) -> bool {
    String::from_utf8_lossy(stdout).contains(" 1 passed;")
}

/// Runs one test of the test program that `command` starts.
fn run_test(mut command: Command, test: &str) -> std::io::Result<()> {
    let output = command
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .stderr(Stdio::inherit())
        .output()?;
    print!("{}", String::from_utf8_lossy(&output.stdout));
    if output.status.success() && ran_one_test(&output.stdout) {
        Ok(())
    } else {
        Err(std::io::Error::other(format!(
            "{test} failed in a child process, or no test has that name"
        )))
    }
}
