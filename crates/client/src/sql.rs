//! SQL statements.

use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use futures::StreamExt;
use tidegate_change::Result;
use tidegate_rpc::flight::to_json;
use tidegate_rpc::sql::{MESSAGE, SESSION, SqlTicket};

use crate::client::Client;
use crate::repeat::Repeat;
use crate::rows::{BatchStream, invalid_data};

/// The result of the last statement of a script.
#[derive(Debug)]
pub struct SqlOutput {
    /// The rows of a query, or a summary of any other statement.
    pub rows: BatchStream,
    /// What the statement did; None for a query.
    pub message: Option<String>,
    /// The session to run the next statement in.
    pub session: Option<String>,
}

impl Client {
    /// Runs a script. A call whose outcome is unknown is retried only if the ticket has an id.
    ///
    /// # Errors
    /// The error of the first statement that fails; errors of a running query come with its rows.
    pub async fn run_sql(&self, ticket: &SqlTicket) -> Result<SqlOutput> {
        let repeat = if ticket.id.is_some() || ticket.retry_id.is_some() {
            Repeat::Always
        } else {
            Repeat::WhenNotDone
        };
        let mut rows = self.fetch(&to_json("a ticket", ticket)?, repeat).await?;

        let mut metadata = std::mem::take(&mut Arc::make_mut(&mut rows.schema).metadata);
        let schema = Arc::clone(&rows.schema);
        let without_metadata = move |batch: Result<RecordBatch>| {
            let (_, columns, count) = batch?.into_parts();
            let options = RecordBatchOptions::new().with_row_count(Some(count));
            RecordBatch::try_new_with_options(Arc::clone(&schema), columns, &options)
                .map_err(invalid_data)
        };
        rows.batches = rows.batches.map(without_metadata).boxed();
        Ok(SqlOutput {
            rows,
            message: metadata.remove(MESSAGE),
            session: metadata.remove(SESSION),
        })
    }
}
