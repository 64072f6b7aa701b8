//! Raises a warning once for as long as its cause lasts, so that an acknowledgement holds.
//!
//! An ordinary warning, which `Session::warn` raises, returns with the next batch that causes it.

use tidegate_change::{Result, Warning, WarningCode};
use tidegate_stream::session::Session;

use crate::progress::{HasDatabase, HasDatabaseTable, RaisedWarnings};

/// What a warning is about.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WarningScope<'a> {
    Table(&'a str),
    /// The slot and the publication of a PostgreSQL mirror. The pipeline gets such a warning.
    PostgresLog,
}

impl<'a> WarningScope<'a> {
    /// Returns the warnings that have been raised in this scope.
    pub(crate) fn raised(self, session: &mut Session) -> &mut RaisedWarnings {
        match self {
            Self::Table(table) => &mut session.progress(table).database_mut().raised,
            Self::PostgresLog => &mut session.checkpoint.database_mut().postgres.log.raised,
        }
    }

    fn table(self) -> Option<&'a str> {
        match self {
            Self::Table(table) => Some(table),
            Self::PostgresLog => None,
        }
    }
}

/// Raises a warning, unless one with its code and column has been raised since the last [`end_warning`].
pub(crate) async fn warn_once(
    session: &mut Session,
    scope: WarningScope<'_>,
    code: WarningCode,
    column: Option<&str>,
    message: String,
) -> Result<()> {
    if scope.raised(session).contains(code, column) {
        return Ok(());
    }

    let mut warning = Warning::new(code, message);
    warning.column = column.map(str::to_owned);
    // ORDER: a warning that fails to be stored must not count as acknowledged.
    session.warn(scope.table(), warning).await?;
    scope.raised(session).insert(code, column);
    Ok(())
}

/// Withdraws the warnings with a code, because their cause has ended. If it returns, they are raised again.
pub(crate) async fn end_warning(
    session: &mut Session,
    scope: WarningScope<'_>,
    code: WarningCode,
) -> Result<()> {
    let has_ended = |warning: &Warning| warning.is(code);
    match scope.table() {
        Some(table) => {
            session
                .host
                .sink
                .tables()
                .withdraw(table, has_ended)
                .await?;
        }
        None => session.checkpoint.warnings.withdraw_if(has_ended),
    }
    scope.raised(session).forget(code);
    Ok(())
}
