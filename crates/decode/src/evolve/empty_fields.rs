//! Gives a nested field its type when its first value arrives (R-E2).
//!
//! `{"fee": null, "sizes": []}` shows no types, but its struct needs them, so both fields start as strings, and the spec
//! lists them as empty. When `{"fee": 2.5}` follows, `fee` becomes a double and leaves the list. Every stored value of a
//! listed field is NULL, so the rewrite of the table converts none.

use std::collections::BTreeSet;

use arrow::datatypes::{DataType, Field};
use tidegate_change::spec::{ResolvedSpec, SchemaEvolution};
use tidegate_change::{Result, Warning, WarningCode, types};

use super::mistyped::TypeConversion;
use super::ordering_columns;
use crate::findings::Findings;
use crate::seen::{FIELDS_MAX, Seen};

type FieldPaths = BTreeSet<Vec<String>>;

/// Lists the fields without values among those that a column gains.
pub(super) fn remember(next: &mut ResolvedSpec, column: &str, seen: &Seen) {
    let may_change = *seen != Seen::Nothing
        && !next.spec.declares(column)
        && next.hidden().get(column).is_none()
        && ordering_columns(next).all(|name| name != column);
    if may_change {
        list_empty(seen, &[column.to_owned()], &mut next.empty_fields);
    }
}

fn list_empty(seen: &Seen, path: &[String], empty: &mut FieldPaths) {
    match seen {
        Seen::Nothing => _ = empty.insert(path.to_vec()),
        Seen::List(items) => list_empty(items, path, empty),
        Seen::Struct(members) if members.len() <= FIELDS_MAX => {
            for (name, member) in members {
                list_empty(member, &below(path, name), empty);
            }
        }
        _ => {}
    }
}

fn below(path: &[String], name: &str) -> Vec<String> {
    [path, &[name.to_owned()]].concat()
}

impl Findings {
    /// The spec in which the empty fields that received values have their types; None if none received any. Without
    /// `can_rewrite`, they stay strings.
    ///
    /// # Errors
    /// `INVALID_SPEC` if a stored type is invalid.
    pub fn type_empty_fields(
        &self,
        stored: &ResolvedSpec,
        can_rewrite: bool,
    ) -> Result<Option<TypeConversion>> {
        if self.filled.is_empty() {
            return Ok(None);
        }
        let spec = &stored.spec;
        let mut resolved = stored.clone();
        let mut warnings = Vec::new();

        for column in resolved.columns.iter_mut().map(|known| &mut known.column) {
            let Some(field) = self.filled.iter().find(|field| field.name == column.name) else {
                continue;
            };
            let before = column.data_type()?;
            let path = std::slice::from_ref(&field.name);
            let after = filled_type(&before, &field.seen, path, &mut resolved.empty_fields);
            let may_change = can_rewrite
                && spec.schema_evolution != SchemaEvolution::None
                && !spec.declares(&field.name)
                && stored.hidden().get(&field.name).is_none();
            if may_change && after != before {
                column.type_name = types::type_name(&after)?;
                warnings.push(typed().in_column(&field.name));
            } else if after != before {
                // The column stores text from now on, so none of its fields gets another type later.
                let paths = &mut resolved.empty_fields;
                paths.retain(|other| !other.starts_with(path));
            }
        }

        if resolved.columns != stored.columns {
            resolved.schema_number += 1;
        }
        Ok((resolved != *stored).then_some(TypeConversion { resolved, warnings }))
    }
}

/// The type with those of `seen` in place of its empty fields, which it replaces in the list.
fn filled_type(
    data_type: &DataType,
    seen: &Seen,
    path: &[String],
    empty: &mut FieldPaths,
) -> DataType {
    match (data_type, seen) {
        (DataType::Utf8, _) if empty.remove(path) => {
            list_empty(seen, path, empty);
            seen.data_type().unwrap_or(DataType::Utf8)
        }
        (DataType::List(item), Seen::List(items)) => {
            types::list_of(filled_type(item.data_type(), items, path, empty))
        }
        (DataType::Struct(fields), Seen::Struct(members)) => {
            let mut fields: Vec<Field> = fields.iter().map(|field| Field::clone(field)).collect();
            for field in &mut fields {
                if let Some((name, seen)) = members.iter().find(|(name, _)| name == field.name()) {
                    let filled = filled_type(field.data_type(), seen, &below(path, name), empty);
                    field.set_data_type(filled);
                }
            }
            DataType::Struct(fields.into())
        }
        _ => data_type.clone(),
    }
}

fn typed() -> Warning {
    let message = "a nested field received its first value, so the table is rewritten with that value's type; restart \
                   other engines' streams after that version";
    Warning::new(WarningCode::ColumnChanged, message)
}
