//! Ends the flows that `COPY INTO` left running before protocol 13.
//!
//! Such a flow took files while no statement ran, so a `TRUNCATE` before the next statement lost their rows. Its pipeline keeps
//! its ledger, with which the next statement continues, as does a flow of the same name.

use std::collections::BTreeMap;

use serde_json::Value;
use tidegate_change::quoting::suggested_name;
use tidegate_change::{Code, Result, Warning, WarningCode};
use tidegate_cluster::Consensus;
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::{ChangePipeline, Entry, PipelineChange};

use super::TableEngine;
use crate::lineage::FLOW_PREFIX;

/// The digits of the digest that ends the name of such a flow.
const NAME_DIGITS: usize = 16;

/// The flows that an upgrade has ended: by table, the statements that would continue them.
#[derive(Debug, Default)]
pub struct EndedCopies(BTreeMap<String, Vec<String>>);

/// The table of a stored pipeline and the statement that continues it, if it is such a flow.
fn continuation(pipeline: &str, definition: &str) -> Option<(String, String)> {
    let (table, digest) = pipeline.strip_prefix(FLOW_PREFIX)?.rsplit_once("-copy_")?;
    if digest.len() != NAME_DIGITS || !digest.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }

    let definition: Value = serde_json::from_str(definition).ok()?;
    let text = |pointer| definition.pointer(pointer).and_then(Value::as_str);
    let query = match text("/tables/0/transform") {
        // The script ends with a line that sets the schema and has the query.
        Some(script) => script
            .rsplit_once("\nUSE ")?
            .1
            .split_once("; ")?
            .1
            .to_owned(),
        None => {
            let path = text("/source/path")?
                .replace('\\', "\\\\")
                .replace('\'', "\\'");
            let format =
                text("/source/file_format").map(|format| format!(", format => '{format}'"));
            format!(
                "SELECT * FROM STREAM read_files('{path}'{})",
                format.unwrap_or_default()
            )
        }
    };
    let name = Vec::from_iter(table.split('.').map(suggested_name)).join(".");
    Some((
        table.to_owned(),
        format!("CREATE FLOW copy_{digest} AS INSERT INTO {name} BY NAME {query}"),
    ))
}

impl EndedCopies {
    /// Ends them, unless protocol 13 is already active. Call it before the upgrade, and [`Self::report`] after it.
    ///
    /// # Errors
    /// Those of the metadata log.
    pub async fn end(tables: &TableEngine) -> Result<Self> {
        let (state, mut ended) = (tables.cluster().state().await?, Self::default());
        for (name, record) in state
            .pipelines
            .iter()
            .filter(|_| !Feature::RERUNS.is_in(state.protocol))
        {
            if let Some((table, statement)) = record
                .definition
                .as_ref()
                .and_then(|text| continuation(name, text))
            {
                let change = ChangePipeline {
                    name: name.clone(),
                    change: PipelineChange::Undefine,
                };
                tables.member().propose(Entry::Pipeline(change)).await?;
                ended.0.entry(table).or_default().push(statement);
            }
        }
        Ok(ended)
    }

    /// Gives each of their tables a lasting warning.
    ///
    /// # Errors
    /// Storage failures.
    pub async fn report(self, tables: &TableEngine) -> Result<()> {
        for (table, statements) in self.0 {
            let message = format!(
                "COPY INTO no longer loads files after its statement has ended; run it on a schedule, or keep loading with: {}",
                statements.join("; ")
            );
            tracing::warn!(table, "{message}");
            let warning = Warning::new(WarningCode::CopyFlowEnded, message);
            match tables.coordinator.notes.warn(&table, &warning).await {
                Err(error) if !matches!(error.code(), Code::TableNotFound | Code::Quarantined) => {
                    return Err(error);
                }
                _ => tables.after_commit(&table).await,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flow_of_a_copy_statement_is_continued() {
        let name = "flow-s.t-copy_0123456789abcdef";
        let direct = r#"{"source": {"path": "/it's", "file_format": "jsonl"}, "tables": [{"transform": null}]}"#;
        let statement = r"CREATE FLOW copy_0123456789abcdef AS INSERT INTO s.t BY NAME SELECT * FROM STREAM read_files('/it\'s', format => 'jsonl')";
        assert_eq!(
            continuation(name, direct),
            Some(("s.t".to_owned(), statement.to_owned()))
        );

        let query = r#"{"tables": [{"transform": "-- flow {}\nUSE a.b; SELECT x FROM STREAM read_files('p')"}]}"#;
        assert!(
            continuation(name, query)
                .unwrap()
                .1
                .ends_with("BY NAME SELECT x FROM STREAM read_files('p')")
        );
        assert_eq!(continuation("flow-t-copy_of_orders", direct), None);
    }
}
