//! The values that the source's `ADD COLUMN` gave to existing rows.

use tidegate_change::spec::layout::ResolvedColumn;
use tidegate_change::spec::{
    ChangeKind, ColumnSpec, ResolvedSpec, SchemaEvolution, SourceFormat, TableMode,
};
use tidegate_change::{Result, Warning, types};

use super::announced::{Announced, Origin};
use super::definition::Fill;
use super::outlines::{is_shared, other_default};
use super::{is_reserved, warnings};
use crate::findings::Findings;
use crate::names::same_name;

impl Findings {
    /// The added columns whose value the rows of this table should have, and do not.
    /// In the `first` batch that includes columns which every event has, because older events may still arrive.
    fn open_fills<'a>(
        &'a self,
        spec: &ResolvedSpec,
        first: bool,
    ) -> Vec<(&'a Announced, &'a Fill)> {
        let is_open = |own: &&Announced| {
            let name = current_name(spec, own);
            match spec.find_column(name) {
                // Rows that are as old as the column have values of their own.
                Some(known) => {
                    known.column.default.is_none()
                        && (first || known.since > 0 || self.lacking.contains(&known.column.name))
                }
                None => {
                    spec.spec.schema_evolution != SchemaEvolution::None
                        && !spec.columns.is_empty()
                        && !spec.is_dropped(name)
                }
            }
        };
        let all = self.ddl.columns.iter();
        let all = all.filter(|own| self.may_own(&own.origin)).filter(is_open);
        all.filter_map(|own| Some((own, own.fill.as_ref()?)))
            .collect()
    }

    /// Makes those values defaults where they are certain. A column that no event has shown yet is added `since`.
    pub(super) fn adopt_fills(
        &self,
        next: &mut ResolvedSpec,
        since: u32,
        first: bool,
    ) -> Result<()> {
        for (own, fill) in self.open_fills(next, first) {
            let (name, source) = (&current_name(next, own).to_owned(), &next.spec.source);
            let is_certain = match &own.origin {
                Origin::Only => true,
                // The first source table to add a column decides its default.
                Origin::OneOfSeveral => own
                    .table
                    .as_ref()
                    .is_some_and(|table| !is_shared(&self.ddl.outlines, table, name)),
                Origin::Named(table) => self.tables.contains(table),
            };
            // Maxwell can omit NULLs, which would then take the default.
            let hides_nulls = source.format == SourceFormat::Maxwell && fill.is_nullable;
            let is_mapped = source.columns.keys().any(|from| same_name(from, name));
            if !is_certain || hides_nulls || is_mapped || is_reserved(next, name) {
                continue;
            }
            let mut columns = next.columns.iter_mut().map(|own| &mut own.column);
            if let Some(column) = columns.find(|own| same_name(&own.name, name)) {
                if !next.spec.declares(&column.name) {
                    column.default = fill.value(&column.data_type()?);
                }
            } else if let Some(data_type) = fill.data_type()
                && let Some(default) = fill.value(&data_type)
            {
                let column = ColumnSpec {
                    name: name.clone(),
                    type_name: types::type_name(&data_type)?,
                    default: Some(default),
                    encoding: None,
                    scale: None,
                    format: None,
                };
                next.columns.push(ResolvedColumn { column, since });
            }
        }
        Ok(())
    }

    /// The warnings for the values that did not become defaults.
    pub(super) fn fill_warnings(&self, spec: &ResolvedSpec) -> Vec<Warning> {
        let mut found = Vec::new();
        let added = self
            .ddl
            .columns
            .iter()
            .filter(|own| own.change.kind == ChangeKind::Added);
        for own in added.filter(|_| spec.spec.mode != TableMode::Append) {
            let name = current_name(spec, own);
            let column = spec.find_column(name).map(|known| &known.column);
            if let Some((table, column)) = own.table.as_ref().zip(column)
                && self.ddl.outlines.contains_key(table)
                && !spec.spec.omits_column(name)
                && (column.default.is_some() || is_shared(&self.ddl.outlines, table, name))
            {
                let value = own
                    .fill
                    .as_ref()
                    .and_then(|fill| fill.value(&column.data_type().ok()?));
                found.extend(other_default(spec, table, name, value.as_ref()));
            }
        }
        for (own, _) in self.open_fills(spec, false) {
            found.push(warnings::not_filled(spec, current_name(spec, own)).at(own.at.to_string()));
        }
        found
    }
}

/// The name that an added column has after any later rename.
fn current_name<'a>(spec: &'a ResolvedSpec, own: &'a Announced) -> &'a str {
    let renamed = spec
        .former_names()
        .find(|(old, _)| same_name(old, &own.change.name));
    renamed.map_or(&own.change.name, |(_, new)| new)
}
