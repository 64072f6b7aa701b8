//! How failures are told, and the exit codes.

use std::error::Error as StdError;
use std::io::Write;

use clap::error::ErrorKind;
use tidegate_change::{Code, Error, Kind};

use crate::arguments::Role;
use crate::terminal::{Escaping, indented};

const FAILED: u8 = 1;
const USAGE: u8 = 2;
const STILL_RUNNING: u8 = 3;
const UNAVAILABLE: u8 = 4;
const LOG_FAILED: u8 = 70;
const BROKEN_PIPE: u8 = 141;

/// Every exit code, with its meaning.
pub(crate) const EXIT_CODES: [(u8, &str); 7] = [
    (0, "Success."),
    (
        FAILED,
        "The operation failed, or `verify` found differences.",
    ),
    (USAGE, "Invalid usage, spec or configuration."),
    (
        STILL_RUNNING,
        "A wait timed out. The batch is still running.",
    ),
    (UNAVAILABLE, "The cluster or data directory is unavailable."),
    (
        LOG_FAILED,
        "A node stopped because its Raft log failed. Its supervisor should restart it.",
    ),
    (
        BROKEN_PIPE,
        "The reader of the output closed it early, as `head` does.",
    ),
];

/// The usual cause is another data directory or node, which only the command line knows how to choose.
const MISSING_TABLE_HINT: &str =
    "check the name with `tidegate table list`, and the value of --local or --endpoint";

/// Prints a failure and returns its exit code.
pub(crate) fn report(error: &Error, role: Role) -> u8 {
    if is_broken_pipe(error) {
        return BROKEN_PIPE;
    }
    write_stderr(&text_of(error));
    exit_code(error, role)
}

/// Prints why a node cannot go on and returns its exit code.
pub(crate) fn report_failed_node(error: &Error) -> u8 {
    write_stderr(&text_of(error));
    LOG_FAILED
}

/// Prints what is wrong with the command line, or the help that was asked for.
pub(crate) fn usage(error: &clap::Error) -> u8 {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            let text = error.render().to_string();
            let printed = std::io::stdout().lock().write_all(text.as_bytes());
            if printed.is_ok() { 0 } else { BROKEN_PIPE }
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            write_stderr(&error.render().to_string());
            USAGE
        }
        _ => {
            let text = error.render().to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            write_stderr(&format!("error[{}]: {text}", Code::InvalidArgument));
            USAGE
        }
    }
}

/// A panic is a fault of Tidegate; its message may quote a row, so only its place is told.
pub(crate) fn tame_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic
            .location()
            .map_or_else(String::new, |l| format!(" at {l}"));
        write_stderr(&format!(
            "error[{}]: internal error{place}\nhint: please report this bug; acknowledged batches are safe\n",
            Code::Internal
        ));
    }));
}

fn text_of(error: &Error) -> String {
    let message = indented(&error.to_string());
    let mut text = format!("error[{}]: {message}\n", error.code());
    let usual = (error.code() == Code::TableNotFound).then_some(MISSING_TABLE_HINT);
    if let Some(hint) = error.hint().or(usual) {
        text.push_str(&format!("hint: {hint}\n"));
    }
    let mut cause = error.source();
    while let Some(source) = cause {
        // A cause without text only carries data.
        let message = source.to_string();
        if !message.is_empty() {
            text.push_str(&format!("caused by: {}\n", indented(&message)));
        }
        cause = source.source();
    }
    text
}

/// The exit codes of an error in a command that takes data, a query and a definition.
pub(crate) fn exit_codes(code: Code) -> [u8; 3] {
    let error = Error::new(code, "");
    [Role::Data, Role::Query, Role::Definition].map(|role| exit_code(&error, role))
}

fn exit_code(error: &Error, role: Role) -> u8 {
    match error.code() {
        Code::DirectoryHeld | Code::Unavailable | Code::NotLeader => UNAVAILABLE,
        Code::TimedOut => STILL_RUNNING,
        Code::InvalidArgument
        | Code::InvalidSpec
        | Code::InvalidAlter
        | Code::NoStart
        | Code::InvalidVersion
        | Code::InvalidRange => USAGE,
        Code::InvalidExpression | Code::UnknownColumn if role == Role::Query => USAGE,
        _ if role == Role::Definition
            && matches!(error.kind(), Kind::Invalid | Kind::Unsupported)
            && !is_about_existing(error.code()) =>
        {
            USAGE
        }
        _ => FAILED,
    }
}

/// Whether the refusal is about what is there, not about what the spec says.
fn is_about_existing(code: Code) -> bool {
    matches!(
        code,
        Code::TableNotFound | Code::TableExists | Code::PermissionDenied | Code::Quarantined
    )
}

fn is_broken_pipe(error: &Error) -> bool {
    let mut cause = error.source();
    while let Some(source) = cause {
        let io = source.downcast_ref::<std::io::Error>();
        if io.is_some_and(|io| io.kind() == std::io::ErrorKind::BrokenPipe) {
            return true;
        }
        cause = source.source();
    }
    false
}

/// Nobody is left to tell when standard error fails.
fn write_stderr(text: &str) {
    let _ = Escaping(std::io::stderr().lock()).write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_spec_is_usage_and_a_refused_batch_is_a_failure() {
        let error = Error::new(Code::UnknownColumn, "column x is not in the source schema");
        assert_eq!(exit_code(&error, Role::Definition), USAGE);
        assert_eq!(exit_code(&error, Role::Query), USAGE);
        assert_eq!(exit_code(&error, Role::Data), FAILED);
        let held = Error::new(Code::DirectoryHeld, "directory d is held by process 7");
        assert_eq!(exit_code(&held, Role::Data), UNAVAILABLE);
        assert_eq!(
            exit_code(&Error::new(Code::NullKey, "…"), Role::Data),
            FAILED
        );
        assert_eq!(
            exit_code(&Error::new(Code::TableExists, "…"), Role::Definition),
            FAILED
        );
    }

    #[test]
    fn a_failure_is_told_with_code_hint_and_causes() {
        let cause = std::io::Error::other("the disk");
        let error = Error::new(Code::Io, "file a: cannot be read or written")
            .with_hint("try again")
            .with_source(cause);
        assert_eq!(
            text_of(&error),
            "error[IO]: file a: cannot be read or written\nhint: try again\ncaused by: the disk\n"
        );
    }

    #[test]
    fn a_broken_pipe_is_no_failure_to_tell() {
        let error = Error::io("output", std::io::ErrorKind::BrokenPipe.into());
        assert!(is_broken_pipe(&error));
    }
}
