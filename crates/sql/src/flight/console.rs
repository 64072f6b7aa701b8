//! The console's read-only queries, and its refreshes of views.

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result, Warning};
use tidegate_engine::access::Caller;
use tidegate_server::extension::{ConsoleSql, SqlCall};

use super::{Service, collect};
use crate::error::at;
use crate::script::run::parse;
use crate::syntax::quote_name;

impl ConsoleSql for Service {
    fn query<'a>(
        &'a self,
        caller: &'a Caller,
        sql: &'a str,
        max_rows: usize,
    ) -> BoxFuture<'a, Result<(RecordBatch, Vec<Warning>)>> {
        Box::pin(async move {
            let script = parse(sql, 0).await?;
            if let Some(write) = script.iter().find(|step| step.part.writes) {
                let error = Error::new(Code::PermissionDenied, "the console is read-only")
                    .with_hint("run the statement with `tidegate sql`");
                return Err(at(write.located.start, error));
            }
            let call = SqlCall {
                caller: caller.clone(),
                timeout: self.node.config().limits.query_timeout.duration(),
                consistency: None,
            };
            let outcome = self.context(call).run(script).await?;
            let rows = collect(outcome.rows.limited(Some(max_rows as u64))).await?;
            Ok((rows, outcome.warnings.all()))
        })
    }

    fn refresh<'a>(&'a self, caller: &'a Caller, view: &'a str) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move {
            let parts: Vec<_> = view.split('.').map(quote_name).collect();
            let sql = format!("REFRESH MATERIALIZED VIEW {}", parts.join("."));
            let script = parse(&sql, 0).await?;
            let call = SqlCall {
                caller: caller.clone(),
                timeout: self.node.config().limits.query_timeout.duration(),
                consistency: None,
            };
            Ok(self
                .context(call)
                .run(script)
                .await?
                .message
                .unwrap_or_default())
        })
    }
}
