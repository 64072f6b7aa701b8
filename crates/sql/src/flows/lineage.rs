//! The tables that one batch of a flow reads.

use datafusion::logical_expr::LogicalPlan;
use tidegate_change::Result;
use tidegate_engine::lineage::LineageInput;

use crate::plan::Planner;
use crate::plan::lineage::{key_columns, united_tables};

/// The lookup tables of a plan and, if the batch is from a table of this lake, that `source`.
pub(super) fn inputs_of(
    planner: &Planner<'_>,
    plan: &LogicalPlan,
    source: Option<&LineageInput>,
) -> Result<Vec<LineageInput>> {
    let mut inputs = planner.lineage(plan)?.inputs;
    // The other streams were opened too, but their own batches record how far they have been read.
    inputs.retain(|input| !planner.streams.has_table(&input.name));
    let Some(mut source) = source.cloned() else {
        return Ok(inputs);
    };
    let mut keys: Vec<_> = std::mem::take(&mut source.key_columns)
        .into_keys()
        .collect();
    if let Some(scan) = planner.pinned.get(&source.name) {
        keys.extend(key_columns(scan)?);
    }
    let columns = planner.result_schema(plan)?;
    let copied = planner.streams.copied_columns(plan);
    let copies_of = |column: &str| -> Vec<String> {
        let results = columns.fields().iter().zip(&copied);
        results
            .filter(|(_, sources)| sources.iter().any(|name| name.eq_ignore_ascii_case(column)))
            .map(|(field, _)| field.name().clone())
            .collect()
    };
    source.map_copies(copies_of);
    for key in keys {
        let copies = copies_of(&key);
        if !copies.is_empty() {
            source.key_columns.insert(key, copies);
        }
    }
    if united_tables(plan)?.is_none() {
        source.joined = planner
            .pinned
            .keys()
            .filter(|name| **name != source.name)
            .cloned()
            .collect();
    }
    inputs.push(source);
    Ok(inputs)
}
