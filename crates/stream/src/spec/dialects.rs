//! The dialect of a pipeline's conditions and filters, where its file names none.
//!
//! An existing table keeps its dialect. A new table gets Spark's, unless the pipeline began before that was the default:
//! then it gets the legacy dialect, which the file was written for. The stored file records the default or, if only commands
//! run the pipeline, the checkpoint does. A pipeline keeps it when its file is replaced.

use serde_json::{Value, json};
use tidegate_change::spec::Dialect;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::PipelineRecord;
use tidegate_engine::TableEngine;
use tidegate_engine::reader::resolved_spec;

use super::{StreamSpec, pattern};

/// The field of a stored file that makes Spark's dialect its default.
pub const REVISION: &str = "revision";

fn parse(json: &str) -> Result<Value> {
    serde_json::from_str(json)
        .map_err(|e| Error::corrupt("invalid stored pipeline file").with_source(e))
}

/// Whether the new tables of a pipeline get Spark's dialect.
fn defaults_to_spark(record: Option<&PipelineRecord>) -> Result<bool> {
    Ok(match record {
        Some(PipelineRecord {
            definition: Some(file),
            ..
        }) => parse(file)?.get(REVISION).is_some(),
        Some(record) if !record.checkpoint.is_empty() => {
            parse(&record.checkpoint)?["defaults_to_spark"] == true
        }
        _ => true,
    })
}

impl StreamSpec {
    /// The file as the cluster stores it, given the `earlier` record of the pipeline.
    ///
    /// # Errors
    /// `CORRUPT` if the earlier file is not JSON.
    pub fn definition(&self, earlier: Option<&PipelineRecord>) -> Result<String> {
        let mut file = parse(&self.json)?;
        if defaults_to_spark(earlier)? {
            file[REVISION] = json!(1);
        } else if let Some(fields) = file.as_object_mut() {
            fields.remove(REVISION);
        }
        Ok(file.to_string())
    }

    /// Takes the default dialect from the stored pipeline of this name, and the dialects of filters from their tables.
    ///
    /// # Errors
    /// If the metadata or a table's spec cannot be read.
    pub async fn with_stored_dialects(mut self, tables: &TableEngine) -> Result<Self> {
        let state = tables.cluster().state().await?;
        let record = state.pipelines.get(self.name());
        self.defaults_to_spark = defaults_to_spark(record.map(|record| &**record))?;
        if !self.defaults_to_spark {
            self.default_dialect = Dialect::Legacy;
        }

        let filtered = self.rules.iter().filter(|rule| rule.filter.is_some());
        let names = filtered.map(|rule| pattern(&with_wildcards(&rule.name)));
        let names = names.collect::<Result<Vec<_>>>()?;
        for table in state.tables.values().filter(|table| table.head.is_some()) {
            if !names.iter().any(|name| name.is_match(&table.name)) {
                continue;
            }
            let snapshot = tables.cluster().known_snapshot(&table.name).await;
            match snapshot.and_then(|snapshot| resolved_spec(&table.name, &snapshot)) {
                Ok(stored) => {
                    self.kept_dialects
                        .insert(table.name.clone(), stored.spec.dialect());
                }
                // Such a table takes no batch, and must not stop the others.
                Err(error) if matches!(error.code(), Code::TableNotFound | Code::Corrupt) => {
                    tracing::warn!(table = %table.name, %error, "failed to read a table's dialect");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(self)
    }

    pub(super) fn implied_dialect(&self, table: &str) -> Dialect {
        let kept = self.kept_dialects.get(table).copied();
        kept.unwrap_or(self.default_dialect)
    }
}

/// The pattern for all names that a template can give.
fn with_wildcards(template: &str) -> String {
    let placeholders = super::rules::PLACEHOLDERS.iter();
    placeholders.fold(template.to_owned(), |text, name| text.replace(name, "?*"))
}
