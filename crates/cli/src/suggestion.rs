//! Suggests a table for a misspelled name.
//!
//! The candidates come from the caller's own list of tables, so a suggestion never reveals one that its roles hide.

use std::time::Duration;

use tidegate_change::{Code, Error};

use crate::context::Context;

/// The longest that a suggestion may delay its error.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Adds the nearest name to an error about a missing table, and returns any other error as it is.
#[expect(clippy::disallowed_methods, reason = "a user waits in real time")]
pub(crate) async fn with_nearest_table(context: &Context, error: Error) -> Error {
    if error.code() != Code::TableNotFound || error.hint().is_some() {
        return error;
    }
    let message = error.to_string();
    let subject = message.strip_suffix(": does not exist");
    let Some((_, name)) = subject.and_then(|subject| subject.rsplit_once("table ")) else {
        return error;
    };
    match tokio::time::timeout(LIST_TIMEOUT, context.backend().list_tables()).await {
        Ok(Ok(tables)) => {
            let names = tables.iter().map(|table| table.name.as_str());
            error.suggesting(name, names.filter(|known| *known != name))
        }
        // The usual hint points to `table list`, which then reports this failure.
        Ok(Err(_)) | Err(_) => error,
    }
}
