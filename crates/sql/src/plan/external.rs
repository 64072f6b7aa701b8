//! ``delta.`path` ``: a Delta table that another engine writes.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::Result;
use tidegate_query::Rows;

use super::Planner;
use crate::sources::StreamedRows;

/// The path or URL in the name of such a table.
pub(super) fn location(name: &[String]) -> Option<String> {
    let (format, path) = name.split_first()?;
    Some(path.join(".")).filter(|path| format.eq_ignore_ascii_case("delta") && is_location(path))
}

/// Table names have no slash.
pub(super) fn is_location(table: &str) -> bool {
    table.contains('/')
}

impl Planner<'_> {
    /// The rows of the latest version, as the inserts of a change feed.
    pub(super) async fn external_inserts(&mut self, location: &str) -> Result<StreamedRows> {
        self.is_repeatable = false;
        self.reads_files = true;
        let path = self.context.session.path(location)?;
        let opened = self.context.engine.host.delta(&path).await;
        let table = opened.map_err(|error| error.context(location))?;
        let columns = Arc::clone(Box::pin(table.inserts()).await?.schema());
        let open = move || {
            let table = table.clone();
            stream::once(async move { table.inserts().await.map(Rows::into_stream) })
                .try_flatten()
                .boxed()
        };
        let description = format!("Delta table {location}");
        Ok(StreamedRows::new(
            description,
            &columns,
            vec![Arc::new(open)],
        ))
    }
}
