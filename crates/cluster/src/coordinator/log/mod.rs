//! What a commit records in a table's Delta log, and how to read that back. Nothing here locks, proposes or commits.

pub mod answer;
pub(super) mod branches;
pub(super) mod draft;
pub(super) mod emptied;
pub(super) mod marks;
pub(super) mod presence;
pub(super) mod references;
pub(super) mod refresh_metrics;
pub(super) mod restores;
pub(super) mod sources;

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Error, Result};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{Action, DomainMetadata, SPEC_DOMAIN};

/// The spec that a version of a table stores.
pub(crate) fn resolved_spec(table: &str, snapshot: &TableSnapshot) -> Result<ResolvedSpec> {
    crate::format::check_table(table, snapshot)?;
    let text = snapshot.domains.get(SPEC_DOMAIN).ok_or_else(|| {
        Error::corrupt(format!(
            "table {table}: version {} holds no spec",
            snapshot.version
        ))
    })?;
    serde_json::from_str(text).map_err(|e| {
        Error::corrupt(format!("table {table}: failed to parse the stored spec")).with_source(e)
    })
}

/// The action that sets a domain.
pub(crate) fn domain(actions: &[Action], name: impl AsRef<str>) -> Option<&DomainMetadata> {
    let name = name.as_ref();
    actions.iter().find_map(|action| match action {
        Action::Domain(domain) if domain.domain == name => Some(domain),
        _ => None,
    })
}
