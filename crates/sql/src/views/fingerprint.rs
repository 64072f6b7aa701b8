//! Tells without planning whether the query of a view still reads the inputs that its last refresh recorded.
//!
//! A refresh stores a digest of everything that decides how names are resolved and how the plan is built. Any doubt
//! only costs a plan.

use std::collections::HashSet;

use serde_json::json;
use tidegate_change::{Digest, Result};
use tidegate_engine::Reader;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::{Lineage, LineageInput, PLANNER_REVISION, VIEW_PREFIX};

use super::query::{STATE_FORMAT, ViewQuery};
use crate::catalog::spec::declared_columns;

pub(super) fn is_permanent_view(input: &LineageInput) -> bool {
    input.name.starts_with(VIEW_PREFIX)
}

/// None if the plan can also depend on the statement, or on more than tables.
pub(super) fn fingerprint(
    view: &ViewQuery,
    reader: &Reader,
    lineage: &Lineage,
) -> Result<Option<String>> {
    let context = &view.context;
    let has_arguments = !context.parameters.is_empty() || !context.session.variables.is_empty();
    if has_arguments || lineage.has_other_inputs || view.stored.is_streaming {
        return Ok(None);
    }
    let mut parts = vec![
        format!(
            "{} {STATE_FORMAT} {PLANNER_REVISION}",
            env!("CARGO_PKG_VERSION")
        ),
        json!(view.spec.properties).to_string(),
    ];
    for column in declared_columns(&view.spec)?.fields() {
        parts.push(format!("{} {}", column.name(), column.data_type()));
    }
    // A name can come to mean a view, or a table in another case or with a qualifier.
    let names: HashSet<_> = lineage
        .inputs
        .iter()
        .map(|input| last_part(&input.name))
        .collect();
    for name in reader.names_after(None) {
        if name != view.spec.name && names.contains(&last_part(name)) {
            parts.push(name.to_owned());
        }
    }
    Ok(Some(Digest::of(parts.join("\n").as_bytes()).to_hex()))
}

fn last_part(table: &str) -> String {
    table
        .rsplit('.')
        .next()
        .unwrap_or(table)
        .to_ascii_lowercase()
}

/// Whether planning would find the recorded tables and permanent views again, and let the caller read them.
pub(super) async fn has_same_inputs(
    view: &ViewQuery,
    reader: &Reader,
    recorded: &Lineage,
) -> Result<bool> {
    let stored = recorded
        .refresh
        .as_ref()
        .and_then(|last| last.fingerprint.clone());
    if stored.is_none() || stored != fingerprint(view, reader, recorded)? {
        return Ok(false);
    }
    for input in &recorded.inputs {
        let name = input.name.strip_prefix(VIEW_PREFIX).unwrap_or(&input.name);
        let is_same = view.context.caller.allows(Permission::Read(name))
            && reader
                .identify(&input.name)
                .is_ok_and(|(id, _)| id.0 == input.id)
            && (!is_permanent_view(input)
                || reader.snapshot(&input.name, None).await?.version.0 == input.version);
        if !is_same {
            return Ok(false);
        }
    }
    Ok(true)
}
