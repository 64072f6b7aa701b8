//! Reports the other tables whose rejects may hold a table's records.
//!
//! A pipeline cannot tell which table a malformed record belongs to, so it quarantines the record in every table of its
//! file or topic. Those tables are only named: a value in such a record does not prove whose record it is.

use std::collections::BTreeSet;

use futures::{FutureExt, StreamExt, stream};
use tidegate_apply::erasure::has_malformed_rejects;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Result, Warning, WarningCode};

use crate::reader::{Reader, resolved_spec};

/// Most tables need only one listing, so latency dominates.
const CONCURRENT_READS: usize = 16;

async fn has_shared_rejects(reader: &Reader, table: &str) -> Result<bool> {
    if !has_malformed_rejects(&reader.root(table)?).await? {
        return Ok(false);
    }
    let snapshot = reader.snapshot(table, None).await?;
    // Plain rows are routed by their topic or directory.
    Ok(resolved_spec(table, &snapshot)?.spec.source.format != SourceFormat::Flat)
}

/// Checks the tables that share a pipeline with the erased one.
pub(super) async fn warnings(reader: &Reader, tables: &BTreeSet<String>) -> Vec<Warning> {
    let reads = Vec::from_iter(
        tables
            .iter()
            .map(|table| has_shared_rejects(reader, table).boxed()),
    );
    let results: Vec<_> = stream::iter(reads)
        .buffered(CONCURRENT_READS)
        .collect()
        .await;
    let mut warnings = Vec::new();
    let mut holders = Vec::new();
    for (table, result) in tables.iter().zip(results) {
        match result {
            Ok(has_records) => holders.extend(has_records.then_some(table.as_str())),
            Err(error) if error.code() == Code::TableNotFound => {}
            Err(error) => {
                let message = format!(
                    "failed to check the rejects of table {table} for malformed records of this table ({}); repeat the command",
                    error.code()
                );
                warnings.push(Warning::new(WarningCode::ErasureIncomplete, message));
            }
        }
    }
    if !holders.is_empty() {
        let message = format!(
            "this table's pipeline quarantined malformed records in other tables, which were not searched: {}; check \
             `tidegate rejects TABLE`; `tidegate table hide TABLE --derived` removes the text of a table's rejects, and its earlier versions",
            holders.join(", ")
        );
        warnings.push(Warning::new(WarningCode::ErasureIncomplete, message));
    }
    warnings
}
