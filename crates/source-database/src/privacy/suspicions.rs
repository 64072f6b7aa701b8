//! Has a table's guard check the columns that may hold hidden values, and reads which of them it has let in.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::AsArray;
use tidegate_change::Result;
use tidegate_change::quoting::{quote_name, quote_text};
use tidegate_change::spec::{ResolvedSpec, SOURCE_TABLE};
use tidegate_privacy::identity::{Lineage, Rules, SourceIdentity, Suspicions, reused_names};
use tidegate_query::ReadOptions;
use tidegate_stream::session::Session;

/// Guards the stored columns whose names may have passed to others, and returns them. What the user allowed for the
/// former column does not apply to the new one.
pub(super) async fn guard_reused_names(
    session: &mut Session,
    identity: &mut SourceIdentity,
    lineage: &Lineage<'_>,
) -> Result<BTreeSet<String>> {
    let rules = lineage.own;
    let is_merged = rules
        .stored
        .as_ref()
        .is_some_and(|stored| stored.spec.is_merged());
    let reused = reused_names(identity, lineage, is_merged);
    if !reused.is_empty() {
        let derive = |stored: &ResolvedSpec| {
            let mut spec = stored.spec.clone();
            for name in reused
                .iter()
                .filter(|name| !stored.spec.keys.contains(name))
            {
                spec.mark_new(name);
            }
            Ok(spec)
        };
        session.host.sink.alter(&rules.table, &derive).await?;
        session.reread(&rules.table).await?;
    }
    Ok(reused)
}

/// Whether a stored column has values, which the guard compared with the hidden ones when they arrived. A single text
/// may be the default of a column that waits to be filled. With `member`, only the rows of that source count.
async fn has_guarded_values(
    session: &Session,
    stored: &ResolvedSpec,
    name: &str,
    member: Option<&str>,
) -> Result<bool> {
    let table = &stored.spec.name;
    // A failing table may have been stopped by the guard.
    let Some(known) = stored
        .column(name)
        .filter(|_| !session.stops().has_failed(table) && !stored.spec.excludes(name))
    else {
        return Ok(false);
    };
    let condition = if known.column.type_name == "string" {
        "<> ''"
    } else {
        "IS NOT NULL"
    };
    let scope = member
        .map(|source| format!(" AND {SOURCE_TABLE} = {}", quote_text(source)))
        .unwrap_or_default();
    let options = ReadOptions {
        columns: Some(vec![name.to_owned()]),
        filter: Some(format!("{} {condition}{scope}", quote_name(name))),
        ..ReadOptions::default()
    };
    let sink = &session.host.sink;
    let (snapshot, _) = sink.latest(table).await?;
    let root = sink.tables().reader().root(table)?;
    let mut rows = tidegate_query::read(&root, &snapshot, &options)?;
    let mut first = None;
    while let Some(batch) = rows.next_batch().await? {
        let has_values = match batch.column(0).as_string_opt::<i32>() {
            Some(texts) => texts
                .iter()
                .flatten()
                .any(|text| first.get_or_insert_with(|| text.to_owned()).as_str() != text),
            None => batch.num_rows() > 0,
        };
        if has_values {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The columns that stop a table, each with a hidden column whose values it may hold.
pub(super) async fn open_suspicions(
    session: &Session,
    source: &str,
    rules: &Rules,
    suspicions: Suspicions,
) -> Result<BTreeMap<String, String>> {
    let mut open = suspicions.open;
    for added in suspicions.added {
        let name = rules.column_name(&added.field);
        let member = added.is_shared.then_some(source);
        if let Some(stored) = &rules.stored
            && has_guarded_values(session, stored, name, member).await?
        {
            open.remove(&added.field);
        }
    }
    Ok(open)
}
