//! The console's read-only queries.

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result};
use tidegate_server::access::Caller;
use tidegate_server::extension::{ReadOnlySql, SqlCall};

use super::{Service, collect};
use crate::engine::parse;
use crate::error::at;

impl ReadOnlySql for Service {
    fn query<'a: 'f, 'b: 'f, 'c: 'f, 'f>(
        &'a self,
        caller: &'b Caller,
        sql: &'c str,
        max_rows: usize,
    ) -> BoxFuture<'f, Result<RecordBatch>> {
        self.read_only(caller, sql, max_rows)
    }
}

impl Service {
    fn read_only<'a>(
        &'a self,
        caller: &'a Caller,
        sql: &'a str,
        max_rows: usize,
    ) -> BoxFuture<'a, Result<RecordBatch>> {
        Box::pin(async move {
            let script = parse(sql, 0).await?;
            if let Some(write) = script.iter().find(|located| located.statement.writes()) {
                let error = Error::new(Code::PermissionDenied, "the console is read-only")
                    .with_hint("run the statement with `tidegate sql`");
                return Err(at(write.start, error));
            }
            let call = SqlCall {
                caller: caller.clone(),
                timeout: self.node.config().limits.query_timeout.duration(),
            };
            collect(
                self.context(call)
                    .run(script)
                    .await?
                    .rows
                    .limited(Some(max_rows as u64)),
            )
            .await
        })
    }
}
