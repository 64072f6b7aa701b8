//! Writes the masks and exclusions that follow a source's columns into the spec of its table.

use tidegate_capture::Layout;
use tidegate_change::spec::{Hiding, ResolvedSpec};
use tidegate_change::{Result, TableSpec, Warning, WarningCode};
use tidegate_engine::Sink;
use tidegate_privacy::identity::Followed;
use tidegate_stream::session::Session;
use tidegate_stream::spec::keep_hidden;

use super::{renamed, unused_columns};

/// Gives a replacing spec the names that a table's settings have followed, because the pipeline file has the first ones.
pub(super) fn carry_over(stored: &ResolvedSpec, spec: &mut TableSpec, is_same_file: bool) {
    keep_hidden(spec, stored);
    let masks = stored.masks();
    for name in stored.columns.iter().map(|known| &known.column.name) {
        let is_listed = spec
            .mask
            .keys()
            .any(|masked| masked.eq_ignore_ascii_case(name));
        let mask = masks.get(&name.to_lowercase()).filter(|_| !is_listed);
        spec.mask.extend(mask.map(|mask| (name.clone(), *mask)));
    }
    if spec.mask_secret.is_none() {
        spec.mask_secret.clone_from(&stored.spec.mask_secret);
    }
    if let Some(selected) = spec.column_list.as_mut().filter(|_| is_same_file) {
        for name in stored.spec.column_list.iter().flatten() {
            if !selected.contains(name) {
                selected.push(name.clone());
            }
        }
    }
}

/// Excludes the columns that `except_column_list` names in another case, or by the source's name for them.
pub(super) fn spell_exclusions(spec: &mut TableSpec, layout: &Layout) {
    for field in layout.source_fields() {
        let column = renamed(spec, field.name()).to_owned();
        let is_meant = |name: &String| {
            name.eq_ignore_ascii_case(&column) || (name == field.name() && !spec.declares(name))
        };
        if !spec.excludes(&column) && spec.except_column_list.iter().flatten().any(is_meant) {
            spec.hide(&column, Hiding::Excluded);
        }
    }
}

/// The names that the pipeline file excludes.
pub(crate) fn exclusions(session: &Session, table: &str) -> Result<Vec<String>> {
    let Some(target) = session.target(table) else {
        return Ok(Vec::new());
    };
    let mut settings = target.settings()?;
    target.layers.add_hiding(&mut settings, None);
    Ok(settings.except_column_list.unwrap_or_default())
}

/// Hides those of the followed names that no stored column has.
pub(crate) async fn hide_new_names(sink: &Sink, table: &str, followed: &Followed) -> Result<()> {
    if followed.columns.is_empty() {
        return Ok(());
    }
    let derive = |stored: &ResolvedSpec| {
        let mut lacking = followed.lacking_in(stored);
        lacking
            .columns
            .retain(|name, _| stored.find_column(name).is_none());
        let mut spec = stored.spec.clone();
        lacking.apply_to(&mut spec);
        Ok(spec)
    };
    sink.alter(table, &derive).await
}

/// The warning for a table with `column_list` whose source has replaced a selected column with an unselected one.
pub(crate) fn unselected_successor(
    stored: &ResolvedSpec,
    settings: &TableSpec,
    layout: &Layout,
) -> Option<Warning> {
    settings.column_list.as_ref()?;
    let mut unused = unused_columns(stored, layout).into_iter();
    let missing = unused.find(|name| !stored.spec.excludes(name))?;
    let mut names = layout
        .source_fields()
        .iter()
        .map(|field| renamed(settings, field.name()));
    let new = names.find(|name| settings.excludes(name) && stored.find_column(name).is_none())?;
    let message = format!(
        "{} lacks the column {missing} of `column_list`, and has the new column {new}; if the source renamed it, add \
         the new name to `column_list` and keep the old one",
        layout.source
    );
    Some(Warning::new(WarningCode::PossibleRename, message))
}
