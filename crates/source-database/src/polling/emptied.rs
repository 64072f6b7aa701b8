//! Notices that a hidden column of a polled MySQL table has lost its values.
//!
//! `DROP note`, `RENAME email TO note` and `ADD email` can leave the definition as it was. Only the rows show the change.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::Dialect;
use tidegate_change::Result;
use tidegate_stream::spec::Target;

use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::rows::{Reader, Relation};

const SAMPLE_ROWS: usize = 100;

/// The source of each target, by the target's name.
pub(super) type Relations = BTreeMap<String, (Target, Result<Relation>)>;

/// What the first rows of a table show about some of its columns.
#[derive(Default)]
struct Sample {
    /// Those in which most rows have their own value.
    varied: BTreeSet<String>,
    /// Those with at most one value in several rows, as a column that was just added.
    uniform: BTreeSet<String>,
}

/// The database returns only counts.
async fn sample(
    reader: &mut Reader,
    relation: &Relation,
    names: &BTreeSet<String>,
) -> Result<Sample> {
    let mut sample = Sample::default();
    if names.is_empty() {
        return Ok(sample);
    }
    let quoted = |name: &String| relation.quoted(name).1;
    let digests = Vec::from_iter(
        names
            .iter()
            .map(quoted)
            .map(|name| format!("crc32({name}) AS {name}")),
    );
    let counts = Vec::from_iter(
        names
            .iter()
            .map(quoted)
            .map(|name| format!("count(DISTINCT {name})")),
    );
    let order = match relation.has_ranges {
        true => format!(
            "ORDER BY {}",
            Vec::from_iter(
                relation
                    .layout
                    .keys()
                    .iter()
                    .map(|key| format!("t.{}", quoted(key)))
            )
            .join(", ")
        ),
        false => String::new(),
    };
    let sql = format!(
        "SELECT count(*), {} FROM (SELECT {} FROM {} t {order} LIMIT {SAMPLE_ROWS}) s",
        counts.join(", "),
        digests.join(", "),
        relation.quoted("").0
    );
    let cells = reader.last_row(&sql).await?;
    let mut numbers = cells
        .iter()
        .map_while(|cell| cell.as_ref()?.parse::<usize>().ok());
    let rows = numbers.next().unwrap_or_default();
    for (name, values) in names.iter().zip(numbers) {
        if values > 1 && values * 2 >= rows {
            sample.varied.insert(name.clone());
        } else if values <= 1 && rows > 1 {
            sample.uniform.insert(name.clone());
        }
    }
    Ok(sample)
}

pub(super) async fn hidden_fields(
    session: &MirrorSession,
    target: &Target,
    relation: &Relation,
) -> Result<BTreeSet<String>> {
    let hidden = session.resolved_spec(target).await?.hidden();
    let names = relation
        .layout
        .source_fields()
        .iter()
        .map(|field| field.name());
    Ok(names
        .filter(|name| hidden.get(name).is_some())
        .cloned()
        .collect())
}

/// Samples the hidden columns, and suspects the neighbors of those that were emptied. An error becomes the target's.
pub(super) async fn suspect_neighbors(
    reader: &mut Reader,
    session: &mut MirrorSession,
    relations: &mut Relations,
) {
    let mut varied = BTreeMap::<String, BTreeSet<String>>::new();
    for (target, described) in relations.values_mut() {
        // A view has no creation time. Its definition chooses what each column holds, and its rows may be costly.
        let is_table = |relation: &&Relation| {
            relation.dialect() == Dialect::Mysql && relation.description().created.is_some()
        };
        let Some(relation) = described.as_ref().ok().filter(is_table) else {
            continue;
        };
        let source = relation.layout.source.clone();
        let sampled = match hidden_fields(session, target, relation).await {
            Ok(hidden) if hidden.is_empty() => continue,
            Ok(hidden) => sample(reader, relation, &hidden)
                .await
                .map(|found| (found, hidden)),
            Err(error) => Err(error),
        };
        match sampled {
            Ok((found, hidden)) => {
                let identities = session.checkpoint.database_mut().identities_mut(true);
                let identity = identities.get_or_default(source.as_str());
                for name in &identity.varied & &found.uniform {
                    identity.suspect_neighbors(&name, &hidden);
                }
                varied.entry(source).or_default().extend(found.varied);
            }
            Err(error) => *described = Err(error),
        }
    }
    let identities = session.checkpoint.database_mut().identities_mut(true);
    for (source, names) in varied {
        identities.get_or_default(source.as_str()).varied = names;
    }
}

/// Removes the sources in which a hidden column may have been emptied, so that the catalog is read before their commit.
pub(super) async fn remove_emptied(
    reader: &mut Reader,
    session: &MirrorSession,
    relations: &mut Relations,
) {
    let identities = session.checkpoint.database().identities(true);
    let mut changed = Vec::new();
    for (table, (_, described)) in relations.iter() {
        if let Ok(relation) = described
            && let Some(identity) = identities.get(&relation.layout.source)
            && !sample(reader, relation, &identity.varied)
                .await
                .is_ok_and(|found| found.uniform.is_empty())
        {
            changed.push(table.clone());
        }
    }
    relations.retain(|table, _| !changed.contains(table));
}
