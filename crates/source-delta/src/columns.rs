//! Follows the columns that a source version renames, drops or adds again. Such a version has no feed rows for them.

use std::collections::BTreeMap;

use arrow::datatypes::Schema;
use tidegate_change::quoting::{shell_word, suggested_name};
use tidegate_change::spec::{ColumnSpec, ResolvedSpec, SchemaEvolution, TableMode};
use tidegate_change::{Code, Error, Result, TableSpec, Warning, WarningCode, types};
use tidegate_stream::session::Session;

use crate::column_types::{self, target_column};

/// What one version did to the source's columns.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ColumnChanges {
    pub(crate) dropped: Vec<String>,
    /// New names by old name.
    pub(crate) renamed: BTreeMap<String, String>,
    pub(crate) added: Vec<String>,
    /// Columns whose values were converted, which no alter reproduces.
    pub(crate) diverged: Vec<String>,
    /// Columns in which a nested field was renamed or dropped, or that exchanged their names.
    pub(crate) stale: Vec<String>,
    /// Columns that have their earlier values again, which the feed may not show.
    pub(crate) restored: Vec<String>,
    /// Columns with a wider type, by their new name.
    pub(crate) widened: Vec<String>,
    /// Columns whose new type may not hold their earlier values.
    pub(crate) retyped: Vec<String>,
    /// Whether a long became a double. Earlier versions must then be read with their own types.
    pub(crate) has_conversion: bool,
    /// Whether a column has a narrower type, in which the version's removed rows cannot be read.
    pub(crate) has_narrowing: bool,
}

impl ColumnChanges {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the version at most added new columns.
    pub(crate) fn only_adds(mut self) -> bool {
        self.added.clear();
        self.is_empty()
    }

    /// The renames, each after the one that frees its new name. Columns that exchange names become stale.
    pub(crate) fn ordered_renames(&mut self) -> Vec<(String, String)> {
        let (mut open, mut ordered) = (self.renamed.clone(), Vec::new());
        while let Some((from, _)) = open.iter().find(|(_, to)| !open.contains_key(*to)) {
            let from = from.clone();
            ordered.extend(open.remove_entry(&from));
        }
        self.stale.extend(open.into_keys());
        ordered
    }
}

/// Alters a target before it gets the version's rows, which have `schema`. A retry repeats nothing.
pub(crate) async fn follow(
    session: &mut Session,
    table: &str,
    mut changes: ColumnChanges,
    renames: &[(String, String)],
    schema: &Schema,
) -> Result<()> {
    let mut widened = std::mem::take(&mut changes.widened);
    let waiting = &crate::progress::of_table(session, table).widened;
    widened.extend(
        waiting
            .iter()
            .filter_map(|name| changes.renamed.get(name).cloned()),
    );
    column_types::warn_of_void(session, table, schema, Some(&changes.added)).await?;
    follow_names(session, table, changes, renames, schema).await?;
    for field in schema.fields() {
        if widened.contains(field.name()) {
            Box::pin(column_types::follow_widening(session, table, field)).await?;
        }
    }
    Ok(())
}

async fn follow_names(
    session: &mut Session,
    table: &str,
    mut changes: ColumnChanges,
    renames: &[(String, String)],
    schema: &Schema,
) -> Result<()> {
    let sink = session.host.sink.clone();
    let stored = sink.resolved(table).await?;
    check_converted(session, table, &stored, &changes.diverged).await?;
    check_retyped(session, table, &stored, &changes.retyped).await?;
    // An append table is a record of past events, which keep their values.
    if stored.spec.mode == TableMode::Append {
        changes.dropped.clear();
    }
    let is_frozen = session.transform_of(table).is_some()
        || stored.spec.schema_evolution == SchemaEvolution::None;
    check_hidden(&stored, &changes, if is_frozen { &[] } else { renames })?;
    if is_frozen {
        let drops = changes.dropped.iter().map(|name| (name, None));
        let all = drops.chain(renames.iter().map(|(from, to)| (from, Some(to))));
        let has_transform = session.transform_of(table).is_some();
        let warnings = all.filter_map(|(name, to)| {
            let column = column_of(&stored, name)?;
            // Without a transform, nothing can give the column its values any more.
            let is_split = to.is_some() && !has_transform && !stored.spec.omits_column(&column);
            Some(not_followed(table, &column, to, is_split))
        });
        return crate::restore::stop_or_warn(session, table, warnings.collect()).await;
    }
    for name in &changes.dropped {
        sink.alter(table, &|stored| Ok(dropping(stored, name, renames)))
            .await?;
    }
    for (from, to) in renames {
        sink.alter(table, &|stored| Ok(renaming(stored, from, to)))
            .await?;
    }
    let settings = session
        .target(table)
        .map(|target| target.settings())
        .transpose()?;
    let listed = settings
        .and_then(|settings| settings.column_list)
        .unwrap_or_default();
    for name in &changes.added {
        sink.alter(table, &|stored| adding_again(stored, name, schema, &listed))
            .await?;
    }
    Ok(())
}

/// Fails if a hidden column gets a name that the target would store, unless its hiding follows one of the `renames`.
fn check_hidden(
    stored: &ResolvedSpec,
    changes: &ColumnChanges,
    renames: &[(String, String)],
) -> Result<()> {
    let hidden = stored.hidden();
    for (from, to) in &changes.renamed {
        let is_taken = column_of(stored, to).is_some();
        let is_free = !is_taken || changes.dropped.contains(to) || changes.renamed.contains_key(to);
        let is_followed = is_free
            && column_of(stored, from).is_some()
            && renames.iter().any(|(name, _)| name == from);
        let is_ignored = !is_taken && stored.spec.schema_evolution == SchemaEvolution::None;
        let is_safe =
            is_followed || is_ignored || hidden.get(to).is_some() || stored.spec.allows(to);
        if hidden.get(from).is_some() && !is_safe {
            let reason = format!("the source renamed the hidden column {from}");
            return Err(stored.spec.uncertain_column(to, &reason));
        }
    }
    Ok(())
}

/// A number that the source has converted has other text, such as `7.500000` for `7.5`. As a key, it would name another row.
async fn check_converted(
    session: &mut Session,
    table: &str,
    stored: &ResolvedSpec,
    columns: &[String],
) -> Result<()> {
    let message = "the source converted this column's numbers without feed rows, so old and new rows can write one number \
                   differently";
    let mut warnings = Vec::new();
    for name in columns {
        let code = match target_column(stored, name) {
            Some(own) if own.type_name == "string" && stored.spec.keys.contains(&own.name) => {
                WarningCode::StaleValues
            }
            None if session.transform_of(table).is_none() => continue,
            _ => WarningCode::SourceColumnDiverged,
        };
        let warning = Warning::new(code, message)
            .with_remedy(crate::restore::RELOAD)
            .in_column(name);
        warnings.push(warning);
    }
    crate::restore::stop_or_warn(session, table, warnings).await
}

/// The rows that the version removes arrive in its new types, in which a key may name another row.
async fn check_retyped(
    session: &mut Session,
    table: &str,
    stored: &ResolvedSpec,
    columns: &[String],
) -> Result<()> {
    for name in columns {
        if stored.spec.mode == TableMode::Append || session.transform_of(table).is_some() {
            let message = "the source changed this column's type, so the rows that it removed have converted values or \
                           NULL; if the table's key depends on the column, drop the table to reload it";
            let warning = Warning::new(WarningCode::SourceColumnDiverged, message).in_column(name);
            session.warn(Some(table), warning).await?;
        } else if column_of(stored, name).is_some_and(|column| {
            stored
                .spec
                .keys
                .iter()
                .any(|key| key.eq_ignore_ascii_case(&column))
        }) {
            let message =
                format!("key column {name} changed its type, so earlier rows cannot be matched");
            return Err(Error::new(Code::SourceReset, message));
        }
    }
    Ok(())
}

/// The name of the target's column for a source column.
fn column_of(stored: &ResolvedSpec, name: &str) -> Option<String> {
    Some(target_column(stored, name)?.name.clone())
}

fn dropping(stored: &ResolvedSpec, name: &str, renames: &[(String, String)]) -> TableSpec {
    let mut spec = stored.spec.clone();
    // In a retry, the name may already belong to a column that this version renamed.
    let is_reused = (renames.iter())
        .any(|(from, to)| to == name && stored.former_names().any(|(former, _)| former == from));
    if let Some(column) = column_of(stored, name).filter(|_| !is_reused) {
        spec.drop_column(&column);
    }
    spec
}

fn renaming(stored: &ResolvedSpec, from: &str, to: &str) -> TableSpec {
    let mut spec = stored.spec.clone();
    let Some(column) = column_of(stored, from).filter(|column| column != to) else {
        return spec;
    };
    match spec.source.columns.remove(from) {
        // The name that the user chose stays.
        Some(chosen) => drop(spec.source.columns.insert(to.to_owned(), chosen)),
        None => spec.rename_column(&column, to),
    }
    spec
}

/// The target ignores a dropped name and redirects a former one, until it is declared again. `listed` is the pipeline
/// file's `column_list`.
fn adding_again(
    stored: &ResolvedSpec,
    name: &str,
    schema: &Schema,
    listed: &[String],
) -> Result<TableSpec> {
    let own = stored.spec.source.columns.get(name).map_or(name, |own| own);
    let mut former = stored.former_names();
    let is_retired = stored.is_dropped(own) || former.any(|(old, _)| old.eq_ignore_ascii_case(own));
    let Some((_, field)) = schema.fields().find(name).filter(|_| is_retired) else {
        return Ok(stored.spec.clone());
    };
    let mut spec = stored.declaring(ColumnSpec {
        name: own.to_owned(),
        type_name: types::type_name(field.data_type())?,
        default: None,
        encoding: None,
        scale: None,
        format: None,
    });
    if spec.hides_columns() && listed.iter().all(|name| name != own) {
        spec.column_list.clone_from(&stored.spec.column_list);
    }
    Ok(spec)
}

fn not_followed(table: &str, column: &str, to: Option<&String>, is_split: bool) -> Warning {
    let name = suggested_name(column);
    let (what, clause) = match to {
        Some(to) => (
            "renamed",
            format!("RENAME COLUMN {name} TO {}", suggested_name(to)),
        ),
        None => ("dropped", format!("DROP COLUMN {name}")),
    };
    let cause = format!(
        "the source {what} this column, and a table with a transform or `schema_evolution: none` is not altered"
    );
    let remedy = format!(
        "to follow, run: tidegate sql {}",
        shell_word(&format!("ALTER TABLE {table} {clause}"))
    );
    let code = if is_split {
        WarningCode::ColumnSplit
    } else {
        WarningCode::SourceColumnDiverged
    };
    Warning::new(code, cause)
        .with_remedy(remedy)
        .in_column(column)
}
