//! Keeps a wildcard from copying a table that was excluded or transformed under its former name.

use std::collections::BTreeSet;

use tidegate_change::Result;
use tidegate_privacy::identity::{Descent, Identities, SourceIdentity, extends_name};
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::source::{Listing, Omission};
use tidegate_stream::spec::match_line;
use tidegate_stream::spec::{StreamSpec, invalid};

/// Whether the pipeline has created a table for a source.
pub(crate) fn has_stored_target(spec: &StreamSpec, checkpoint: &Checkpoint, source: &str) -> bool {
    spec.matching_targets(source).iter().any(|target| {
        let progress = checkpoint.tables.get(&target.name);
        progress.is_some_and(|progress| progress.id.is_some())
    })
}

/// Whether every target of a source gets only the result of a query.
fn is_transformed(spec: &StreamSpec, source: &str) -> bool {
    let targets = spec.targets(source);
    !targets.is_empty()
        && targets
            .iter()
            .all(|target| target.transform.is_some() && target.filter.is_none())
}

/// What keeps the values of an ancestor out of the lake, if a source cannot inherit that.
pub(super) fn restriction(
    spec: &StreamSpec,
    source: &str,
    ancestor: &str,
    descent: Descent,
) -> Option<&'static str> {
    if spec.exclusion(ancestor).is_some() {
        // Applications create tables like an empty template.
        return (descent != Descent::Copied).then_some("is excluded");
    }
    (is_transformed(spec, ancestor) && !is_transformed(spec, source)).then_some("has a transform")
}

/// Marks such tables as omitted until an entry names them, and returns their names.
pub(crate) fn withhold(
    spec: &StreamSpec,
    checkpoint: &Checkpoint,
    identities: &Identities,
    listing: &mut Listing,
) -> BTreeSet<String> {
    let mut withheld = BTreeSet::new();
    for (source, identity) in identities {
        for (ancestor, descent) in &identity.ancestors {
            let Some(restriction) = restriction(spec, source, ancestor, *descent) else {
                continue;
            };
            let is_selected = listing.names.contains(source) && !spec.targets(source).is_empty();
            if !is_selected
                || spec.names_table(source)
                || has_stored_target(spec, checkpoint, source)
            {
                continue;
            }
            let relation = match descent {
                Descent::Renamed => "was renamed from",
                Descent::Copied => "was created from",
                Descent::Resembles => "may have been renamed from",
            };
            let omission = Omission {
                reason: format!("it {relation} {ancestor}, which {restriction}"),
                remedy: format!("add an entry with `{}`", match_line(source)),
            };
            listing.omitted.insert(source.clone(), omission);
            withheld.insert(source.clone());
        }
    }
    withheld
}

/// Fails if an excluded table has taken the name of a mirrored one, unless it is named like a rebuild of that table.
pub(super) fn check_replacement(
    spec: &StreamSpec,
    checkpoint: &Checkpoint,
    source: &str,
    identity: &SourceIdentity,
) -> Result<()> {
    if !identity.is_replacement || !has_stored_target(spec, checkpoint, source) {
        return Ok(());
    }
    for (former, descent) in &identity.ancestors {
        let is_rebuild =
            extends_name(former, source) || former.rsplit('.').next() == source.rsplit('.').next();
        if let Some(pattern) = spec
            .exclusion(former)
            .filter(|_| *descent == Descent::Renamed && !is_rebuild)
        {
            let message = format!("{source} may now be the table that was excluded as {former}");
            return Err(invalid(message).with_hint(format!(
"add {source} to `exclude`; to mirror it, remove the pattern {pattern}, or drop this table and name the source in an entry"
)));
        }
    }
    Ok(())
}
