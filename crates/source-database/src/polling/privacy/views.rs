//! Follows the definitions of polled views, which can put a hidden column under the name of a stored one.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_change::Result;
use tidegate_privacy::identity::{Entries, Identities, dependencies};
use tidegate_stream::spec::Target;

use super::definitions::{read_entries, signature, trace};
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::rows::{Reader, Relation};

/// The source of each target, by the target's name.
pub(super) type Relations = BTreeMap<String, (Target, Result<Relation>)>;

/// The fields that a target hides, first without and then with the names that its source lacks at present.
pub(super) async fn hidden_fields(
    session: &MirrorSession,
    target: &Target,
    relation: &Relation,
) -> Result<(BTreeSet<String>, BTreeSet<String>)> {
    let resolved = session.resolved_spec(target).await?;
    let hidden = resolved.hidden();
    let fields = relation
        .layout
        .source_fields()
        .iter()
        .map(|field| field.name());
    let present = BTreeSet::from_iter(fields.filter(|name| hidden.get(name).is_some()).cloned());
    let mut names = present.clone();
    names.extend(resolved.spec.mask.into_keys());
    names.extend(resolved.spec.except_column_list.into_iter().flatten());
    Ok((present, names))
}

/// The names that the targets of a view hide, including those that it lacks at present.
async fn hidden_names(
    session: &MirrorSession,
    relations: &Relations,
    view: &str,
) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for (target, relation) in relations.values() {
        if let Some(relation) = relation
            .as_ref()
            .ok()
            .filter(|relation| relation.layout.source == view)
        {
            let (_, hidden_names) = hidden_fields(session, target, relation).await?;
            names.extend(hidden_names);
        }
    }
    Ok(names)
}

/// Records what each view reads, and suspects the columns that read something else than `before`. The error of a view
/// becomes that of its targets.
pub(in crate::polling) async fn follow_views(
    reader: &mut Reader,
    session: &mut MirrorSession,
    before: &Identities,
    database: u32,
    relations: &mut Relations,
) -> Result<Entries> {
    let sources = Vec::from_iter(
        relations
            .values()
            .filter_map(|(_, relation)| relation.as_ref().ok()),
    );
    let entries = read_entries(reader, database, &sources).await?;
    let names = BTreeSet::from_iter(
        sources
            .iter()
            .map(|relation| relation.layout.source.clone()),
    );
    for source in names {
        let earlier = before.get(&source);
        let known = earlier.and_then(|identity| identity.view.as_ref());
        if entries
            .get(&source)
            .is_none_or(|entry| entry.definition.is_none())
        {
            continue;
        }
        let below = dependencies(&entries, &source);
        if known.is_some_and(|known| known.signature == signature(&below)) {
            continue;
        }
        let traced = trace(reader, &source, below).await;
        let hidden = hidden_names(session, relations, &source).await;
        let identity = session
            .checkpoint
            .database_mut()
            .identities_mut(true)
            .get_or_default(source.as_str());
        match (traced, hidden) {
            (Ok(lineage), Ok(hidden)) => identity.observe_view(&source, earlier, lineage, &hidden),
            (Err(error), _) | (_, Err(error)) => {
                if known.is_some() || earlier.is_none() {
                    identity.view = Some(known.cloned().unwrap_or_default());
                }
                for (_, relation) in relations.values_mut() {
                    if relation
                        .as_ref()
                        .is_ok_and(|relation| relation.layout.source == source)
                    {
                        *relation = Err(error.duplicate());
                    }
                }
            }
        }
    }
    Ok(entries)
}

/// Removes the views with hidden columns whose definitions have changed, so that the catalog is read before their commit.
pub(in crate::polling) async fn remove_redefined(
    reader: &mut Reader,
    session: &MirrorSession,
    relations: &mut Relations,
) -> Result<()> {
    let identities = session.checkpoint.database().identities(true);
    let mut changed = BTreeSet::new();
    for (table, (target, relation)) in relations.iter() {
        if let Ok(relation) = relation
            && let Some(identity) = identities.get(&relation.layout.source)
            && let Some(known) = &identity.view
            && !session
                .resolved_spec(target)
                .await
                .is_ok_and(|resolved| !resolved.spec.hides_columns())
        {
            let database = identity.id.map_or(0, |id| id.0);
            let entries = read_entries(reader, database, &[relation]).await?;
            // Without entries, a table has taken the view's name.
            if !entries.is_empty() && signature(&entries) != known.signature {
                changed.insert(table.clone());
            }
        }
    }
    relations.retain(|table, _| !changed.contains(table));
    Ok(())
}
