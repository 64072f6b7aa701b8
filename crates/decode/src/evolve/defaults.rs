//! Defaults in an event's schema, which the source also gave to the rows that predate the column.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{json, types};

use crate::findings::Findings;

/// The default of a field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FieldDefault {
    /// As a spec declares it.
    pub(crate) value: Value,
    /// The columns that the same schema lacks.
    pub(crate) lacking: BTreeSet<String>,
}

/// Gives inferred columns the defaults of their fields, if some rows or events predate them.
pub(super) fn adopt(
    next: &mut ResolvedSpec,
    spec: &ResolvedSpec,
    findings: &Findings,
    first: bool,
) {
    for (name, default) in &findings.defaults {
        let is_new = match first {
            true => findings.lacking.contains(name),
            false => spec.column(name).is_none(),
        };
        if !is_new || spec.spec.declares(name) {
            continue;
        }
        let mut columns = next.columns.iter_mut().map(|own| &mut own.column);
        let Some(column) = columns.find(|own| own.name == *name && own.default.is_none()) else {
            continue;
        };
        let Ok(own) = column.data_type() else {
            continue;
        };
        // A renamed column keeps its default, but its rows have values of their own.
        let lacking = default.lacking.iter().filter_map(|name| spec.column(name));
        let may_be_renamed = lacking
            .filter_map(|other| other.column.data_type().ok())
            .any(|other| types::widens_to(&other, &own) || types::widens_to(&own, &other));
        if !may_be_renamed && json::scalar(&own, &default.value).is_ok() {
            column.default = Some(default.value.clone());
        }
    }
}
