//! Identifies the errors that a database server has sent.

use std::error::Error as StdError;
use std::fmt;

use tidegate_change::Error;

/// What a server has reported. It is the cause of the [`Error`] for that report, so that no caller reads the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseError {
    /// An error of PostgreSQL.
    Postgres {
        /// The SQLSTATE, whose first two characters are its class.
        state: String,
    },
    /// An error of MySQL or MariaDB.
    Mysql {
        /// The error number.
        number: u64,
        /// Whether a binlog file ends within an event. All failures to read the binlog have the same number.
        is_partial_event: bool,
    },
}

impl DatabaseError {
    /// Returns the report that is the direct cause of an error, if the server has sent that error.
    #[must_use]
    pub fn of(error: &Error) -> Option<&Self> {
        error.source()?.downcast_ref()
    }

    /// Whether PostgreSQL has sent an error with one of these SQLSTATEs, or with one of these classes.
    #[must_use]
    pub fn has_state(error: &Error, states: &[&str]) -> bool {
        let Some(Self::Postgres { state }) = Self::of(error) else {
            return false;
        };
        states.iter().any(|start| state.starts_with(start))
    }

    /// Whether MySQL has sent an error with one of these numbers.
    #[must_use]
    pub fn has_number(error: &Error, numbers: &[u64]) -> bool {
        matches!(Self::of(error), Some(Self::Mysql { number, .. }) if numbers.contains(number))
    }
}

/// The message of the error already has the SQLSTATE or the number, so this cause has no text, and is not printed.
impl fmt::Display for DatabaseError {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ok(())
    }
}

impl StdError for DatabaseError {}

#[cfg(test)]
mod tests {
    use tidegate_change::Code;

    use super::*;

    #[test]
    fn a_state_is_found_by_its_class_after_context_was_added() {
        let state = "22012".to_owned();
        let error = Error::new(Code::Unavailable, "failed")
            .with_source(DatabaseError::Postgres { state })
            .context("filter");

        assert!(DatabaseError::has_state(&error, &["42", "22"]));
        assert!(!DatabaseError::has_state(&error, &["42", "22021"]));
    }

    #[test]
    fn a_message_that_quotes_a_code_is_not_the_servers_error() {
        let error = Error::new(Code::Unavailable, "table (SQLSTATE 22012) (error 1236)");

        assert!(!DatabaseError::has_state(&error, &["22"]));
        assert!(!DatabaseError::has_number(&error, &[1236]));
    }
}
