//! The output of `table describe`.

use std::io::Write;

use indicatif::HumanBytes;
use tidegate_change::Result;
use tidegate_query::output::OutputFormat;
use tidegate_server::TableDescription;

use super::members::Members;
use super::{cell, failed, lines, object, yaml};
use crate::commands::warnings;
use crate::context::Context;

/// Prints a summary and the spec as YAML; other output formats get every field unchanged.
pub(crate) fn description(context: &Context, table: &TableDescription) -> Result<()> {
    if context.format != OutputFormat::Table {
        return object(context, table);
    }
    let mut summary = Vec::new();
    for (name, value) in Members::of(table)?.0 {
        let text = match value.as_u64() {
            Some(bytes) if name.ends_with("bytes") => HumanBytes(bytes).to_string(),
            _ => cell(&value),
        };
        let has_own_lines = ["spec", "warnings", "iceberg", "catalogs"].contains(&name.as_str());
        if !has_own_lines && !name.contains("_per_") && !text.is_empty() {
            summary.push(vec![name, text]);
        }
    }
    if let Some(status) = &table.iceberg {
        let known = Members::of(status)?
            .0
            .into_iter()
            .filter(|(_, value)| !value.is_null());
        summary.extend(known.map(|(name, value)| vec![format!("iceberg_{name}"), cell(&value)]));
    }
    for entry in &table.catalogs {
        let lag = (entry.lag_versions > 0).then(|| {
            format!(
                ", {} versions and {:.0} s behind",
                entry.lag_versions, entry.lag_seconds
            )
        });
        let error = entry.error.as_ref().map(|error| format!(": {error}"));
        let text = format!(
            "{}{}{}",
            entry.name,
            lag.unwrap_or_default(),
            error.unwrap_or_default()
        );
        summary.push(vec![format!("catalog_{}", entry.kind), text]);
    }
    // Include inferred columns. Metadata columns come from `source` and cannot be declared.
    let mut spec = table.spec.spec.clone();
    let mut columns: Vec<_> = table
        .spec
        .columns
        .iter()
        .map(|own| own.column.clone())
        .collect();
    columns.retain(|column| {
        !spec
            .source
            .metadata_columns
            .values()
            .any(|name| *name == column.name)
    });
    spec.schema = Some(columns).filter(|columns| !columns.is_empty());
    let spec = yaml::to_string(&spec)?.trim_end().replace('\n', "\n  ");
    let mut output = context.output();
    writeln!(output, "{}\nspec:\n  {spec}", lines(&summary))
        .and_then(|()| output.flush())
        .map_err(failed)?;
    drop(output);
    warnings::print(context, "", &table.warnings)
}
