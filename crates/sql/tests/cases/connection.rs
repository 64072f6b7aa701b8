//! A SQL session that returns rows, messages and warnings as lines of text.

use async_trait::async_trait;
use serde_json::Value;
use sqllogictest::{AsyncDB, DBOutput, DefaultColumnType};
use tidegate_change::{Error, Result, json};
use tidegate_query::Rows;
use tidegate_rpc::sql::SqlTicket;
use tidegate_sql::{Engine, ScriptFile, split};

pub(crate) struct Connection {
    engine: Engine,
    session: Option<String>,
}

impl Connection {
    pub(crate) fn new(engine: Engine) -> Self {
        Self {
            engine,
            session: None,
        }
    }

    /// Returns what `tidegate sql` would print for the script.
    async fn run_script(&mut self, text: &str) -> Result<Vec<Vec<String>>> {
        let file = ScriptFile {
            name: None,
            text: text.to_owned(),
        };
        let script = split(vec![file], self.session.as_deref()).await?;
        let mut output: Vec<_> = script.warnings.into_iter().map(|line| vec![line]).collect();
        for part in script.parts {
            let ticket = SqlTicket {
                sql: part.sql,
                line_offset: part.line_offset,
                session: self.session.clone(),
                ..SqlTicket::default()
            };
            let outcome = Box::pin(self.engine.run(&ticket)).await?;
            self.session = outcome.session;
            match outcome.message {
                Some(_) if part.is_implicit => {}
                Some(message) => output.extend(message.lines().map(|line| vec![line.to_owned()])),
                None => output.extend(format_rows(outcome.rows).await?),
            }
            for warning in outcome.warnings.all() {
                output.push(vec![warning.to_string()]);
            }
        }
        Ok(output)
    }
}

#[async_trait]
impl AsyncDB for Connection {
    type Error = Error;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<DBOutput<DefaultColumnType>> {
        let rows = self.run_script(sql).await.map_err(|error| {
            let hint = error.hint().map(|hint| format!("; hint: {hint}"));
            let text = format!("{}: {error}{}", error.code(), hint.unwrap_or_default());
            Error::new(error.code(), text)
        })?;
        let types = Vec::new();
        Ok(DBOutput::Rows { types, rows })
    }

    async fn shutdown(&mut self) {}
}

async fn format_rows(mut rows: Rows) -> Result<Vec<Vec<String>>> {
    let mut formatted = Vec::new();
    while let Some(batch) = rows.next_batch().await? {
        for row in 0..batch.num_rows() {
            let columns = batch.columns().iter();
            let cells = columns.map(|column| json::value_at(column, row).map(format_value));
            formatted.push(cells.collect::<Result<_>>()?);
        }
    }
    Ok(formatted)
}

fn format_value(value: Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::String(text) if text.is_empty() => "(empty)".to_owned(),
        Value::String(text) => text,
        other => other.to_string(),
    }
}
