//! The console's read-only queries, and its refreshes of views.

use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::access::Caller;
use tidegate_server::extension::{ConsoleResult, ConsoleSql, SqlCall};

use super::{Service, collect};
use crate::error::{at, invalid};
use crate::script::run::parse;
use crate::session::Session;
use crate::syntax::quote_name;

impl ConsoleSql for Service {
    fn query<'a>(
        &'a self,
        caller: &'a Caller,
        sql: &'a str,
        max_rows: usize,
    ) -> BoxFuture<'a, Result<Vec<ConsoleResult>>> {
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
            let (mut results, mut session) = (Vec::new(), None);
            let mut steps = script.into_iter().peekable();
            while let Some(step) = steps.next() {
                let is_shown = step.part.is_query || (steps.peek().is_none() && results.is_empty());
                let mut context = self.context(call.clone());
                context.session = Session::decode(session.as_deref())?;
                let outcome = context.run(vec![step]).await?;
                session = outcome.session;
                let rows = collect(outcome.rows.limited(Some(max_rows as u64))).await?;
                results.extend(is_shown.then(|| (rows, outcome.warnings.all())));
            }
            if results.is_empty() {
                return Err(invalid("expected a SQL statement, found none"));
            }
            Ok(results)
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
