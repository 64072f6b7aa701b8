//! Runs a profile's `credential_process`.

use std::io;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use object_store::aws::AwsCredentialProvider;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::oneshot;

use super::temporary::renewing;
use crate::stores::credentials::Origin;

/// The process may wait for a login in a browser, even if the retry timeout is short.
const TIMEOUT_MIN: Duration = Duration::from_secs(60);
const MESSAGE_CHARS_MAX: usize = 500;

pub(super) fn origin(profile: &str) -> Origin {
    Origin {
        description: format!("AWS credentials from the credential_process of profile {profile}"),
        hint: "run the profile's command yourself; if it uses SSO, run `aws sso login` first",
    }
}

/// The process runs on its own thread, so that it finishes even if the runtime that started it is busy.
pub(super) fn provider(command: String, timeout: Duration) -> AwsCredentialProvider {
    renewing(move || {
        let (command, (sender, receiver)) = (command.clone(), oneshot::channel());
        let started = thread::Builder::new()
            .spawn(move || sender.send(run(&command, timeout.max(TIMEOUT_MIN))));
        let output = async move {
            started?;
            receiver.await.map_err(io::Error::other)?
        };
        output.map(|json| json.map_err(|e| e.to_string())).boxed()
    })
}

/// The command's standard output. As in the AWS CLI, the command is split into words, but no shell runs it.
fn run(command: &str, timeout: Duration) -> io::Result<Vec<u8>> {
    let words = shell_words::split(command).unwrap_or_default();
    let Some((program, arguments)) = words.split_first() else {
        return Err(io::Error::other(
            "the command is empty, or has an unclosed quote",
        ));
    };
    let child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let (pid, (sender, receiver)) = (Pid::from_child(&child), mpsc::channel());
    thread::Builder::new().spawn(move || sender.send(child.wait_with_output()))?;

    let Ok(output) = receiver.recv_timeout(timeout) else {
        // The id is still the child's, because the thread reaps it only after its output has ended.
        kill_process(pid, Signal::KILL)?;
        return Err(io::Error::other(format!(
            "the command did not finish within {timeout:.0?}"
        )));
    };
    let output = output?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let message = String::from_utf8_lossy(&output.stderr);
    let message = String::from_iter(message.trim().chars().take(MESSAGE_CHARS_MAX));
    Err(io::Error::other(format!(
        "the command failed with {}: {message}",
        output.status
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_hangs_is_ended() {
        let error = run("sleep 60", Duration::from_millis(10)).unwrap_err();
        assert!(error.to_string().contains("did not finish"), "{error}");
    }
}
