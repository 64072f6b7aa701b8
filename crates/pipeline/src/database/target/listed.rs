//! Keeps a renamed column from escaping a setting that lists it.
//!
//! An alter renames the column in the settings too. A new copy or a merged table sees only that one column is gone and
//! another is new, so the user must say what the new one is.

use std::collections::BTreeSet;

use tidegate_capture::Layout;
use tidegate_capture::mirror::Alteration;
use tidegate_change::spec::{ColumnSpec, ResolvedSpec, SOURCE_TABLE};
use tidegate_change::{Error, Result, TableSpec, Warning, WarningCode};

use super::{columns_of, renamed};
use crate::session::Session;
use crate::spec::invalid;

const SETTINGS: [&str; 3] = ["except_column_list", "mask", "column_list"];
const EXCLUDED: usize = 0;
const MASKED: usize = 1;
const SELECTED: usize = 2;

/// The lowercase names in each of [`SETTINGS`], in the pipeline file or in the table.
pub(crate) struct Listed<'a> {
    names: [BTreeSet<String>; 3],
    settings: TableSpec,
    stored: Option<&'a ResolvedSpec>,
}

impl<'a> Listed<'a> {
    pub(crate) fn of(
        session: &Session,
        table: &str,
        stored: Option<&'a ResolvedSpec>,
    ) -> Result<Self> {
        let target = session.target(table);
        let settings = target
            .ok_or_else(|| Error::internal("unknown target table"))?
            .settings()?;
        let mut names = <[BTreeSet<String>; 3]>::default();
        let lowercase = |name: &String| name.to_lowercase();
        for spec in stored.map(|own| &own.spec).into_iter().chain([&settings]) {
            names[EXCLUDED].extend(spec.except_column_list.iter().flatten().map(lowercase));
            names[SELECTED].extend(spec.column_list.iter().flatten().map(lowercase));
            // The batches of another table check its masks.
            if session.is_merged(table) {
                names[MASKED].extend(
                    spec.mask
                        .keys()
                        .map(|own| renamed(spec, own).to_lowercase()),
                );
            }
        }
        names[SELECTED].remove(SOURCE_TABLE);
        Ok(Self {
            names,
            settings,
            stored,
        })
    }

    fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    fn counts<'c>(&self, columns: impl Iterator<Item = &'c ColumnSpec>) -> [usize; 3] {
        let columns = BTreeSet::from_iter(columns.map(|own| own.name.to_lowercase()));
        self.names
            .each_ref()
            .map(|own| own.intersection(&columns).count())
    }

    /// The first column that the table lacks, and that a setting does not list.
    fn unlisted<'c>(&self, setting: usize, columns: &'c [ColumnSpec]) -> Option<&'c ColumnSpec> {
        let stored = self.stored?;
        columns.iter().find(|own| {
            stored.find_column(&own.name).is_none()
                && !self.names[setting].contains(&own.name.to_lowercase())
        })
    }

    /// Fails if one of a source's new columns may be a hidden one under another name, and warns if a selected one.
    pub(crate) async fn admit(
        &self,
        session: &mut Session,
        table: &str,
        layout: &Layout,
    ) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        let (source, columns) = (&layout.source, columns_of(layout, &self.settings)?);
        let counts = &session.progress(table).listed;
        // A new source is compared with the others, or else with the table.
        let before = counts
            .get(source)
            .or_else(|| counts.values().max())
            .copied();
        let known = self.stored.iter().flat_map(|own| &own.columns);
        let before = before.unwrap_or_else(|| self.counts(known.map(|own| &own.column)));
        let now = self.counts(columns.iter());
        for (at, setting) in SETTINGS.into_iter().enumerate() {
            let Some(new) = (now[at] < before[at])
                .then(|| self.unlisted(at, &columns))
                .flatten()
            else {
                continue;
            };
            let (name, type_name) = (&new.name, &new.type_name);
            let message =
                format!("{source} lacks a column in `{setting}`, and has the new column {name}");
            let advice = format!(
                "if the source renamed it, add the new name to `{setting}` and keep the old one"
            );
            if at != SELECTED {
                return Err(invalid(message).with_hint(format!(
                    "{advice}; otherwise run: ALTER TABLE {table} ADD COLUMN `{name}` {type_name}"
                )));
            }
            let warning = Warning::new(WarningCode::PossibleRename, format!("{message}; {advice}"));
            session.warn(Some(table), warning).await?;
        }
        session.progress(table).listed.insert(source.clone(), now);
        Ok(())
    }
}

/// Gives a replacing spec the names that a table's lists have followed, because the pipeline file has the first ones.
pub(super) fn carry_over(stored: &TableSpec, spec: &mut TableSpec, is_same_file: bool) {
    let add = |list: &mut Option<Vec<String>>, name: &String| {
        list.iter_mut()
            .filter(|own| !own.contains(name))
            .for_each(|own| own.push(name.clone()));
    };
    for name in stored.except_column_list.iter().flatten() {
        add(&mut spec.except_column_list, name);
        let columns = spec.schema.iter().flatten();
        for column in columns.filter(|own| own.name.eq_ignore_ascii_case(name)) {
            add(&mut spec.except_column_list, &column.name);
        }
    }
    for name in stored.column_list.iter().flatten().filter(|_| is_same_file) {
        add(&mut spec.column_list, name);
    }
}

/// As [`Listed::admit`], unless the table is merged.
pub(super) async fn admit_only_source(
    session: &mut Session,
    table: &str,
    layout: &Layout,
) -> Result<()> {
    if session.is_merged(table) || session.stored(table).is_none() {
        return Ok(());
    }
    let stored = session.host.sink.resolved(table).await?;
    Listed::of(session, table, Some(&stored))?
        .admit(session, table, layout)
        .await
}

/// Notes the columns that a source has after an alter, which knows every rename.
pub(crate) async fn note_alter(
    session: &mut Session,
    table: &str,
    change: &Alteration,
) -> Result<()> {
    let stored = session.host.sink.resolved(table).await?;
    let (listed, mut layout) = (
        Listed::of(session, table, Some(&stored))?,
        change.layout.clone(),
    );
    for field in &mut layout.fields {
        if let Some((from, _)) = change.renames.iter().find(|(_, to)| to == field.name()) {
            field.set_name(from);
        }
    }
    if !listed.is_empty() {
        let counts = listed.counts(columns_of(&layout, &listed.settings)?.iter());
        session.progress(table).listed.insert(layout.source, counts);
    }
    Ok(())
}
