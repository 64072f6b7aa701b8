//! Requests to hide columns of an existing table, and the spec that results.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::hidden_columns::folded;
use crate::quoting::shell_option;
use crate::spec::column_changes::GENERATED_COLUMN;
use crate::spec::{ColumnChange, Hiding, Mask, RETIRED, ResolvedSpec, TableSpec};
use crate::{Code, Error, Result, SecretPlace};

/// A request to hide columns of an existing table. Without columns, it only removes traces of the hidden ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HideRequest {
    /// The columns by name.
    pub columns: BTreeMap<String, Hiding>,
    /// The key of the hashes, if the table has none yet.
    pub mask_secret: Option<SecretPlace>,
}

impl HideRequest {
    /// The stored columns that an edited spec hides and the table does not; None if there are none.
    #[must_use]
    pub fn between(stored: &ResolvedSpec, edited: &TableSpec) -> Option<Self> {
        let mut after = ResolvedSpec {
            spec: edited.clone(),
            ..stored.clone()
        };
        after.confine_new_masks(stored);
        let old_masks = stored.masks();
        let new_masks = after.masks();
        let added_hiding = |name: &String| {
            if edited.excludes(name) {
                return Some(Hiding::Excluded);
            }
            let old = old_masks.get(&folded(name));
            let new = new_masks.get(&folded(name))?;
            (old != Some(new) && old != Some(&Mask::Null)).then_some(Hiding::Masked(*new))
        };
        let names = stored.columns.iter().map(|known| &known.column.name);
        let columns: BTreeMap<_, _> = names
            .filter(|name| !stored.spec.excludes(name) && !stored.spec.is_control(name))
            .filter_map(|name| Some((name.clone(), added_hiding(name)?)))
            .collect();
        let needs_secret = stored.spec.mask_secret.is_none();
        (!columns.is_empty()).then(|| Self {
            columns,
            mask_secret: edited.mask_secret.clone().filter(|_| needs_secret),
        })
    }

    /// The hint that names the command for this request.
    #[must_use]
    pub fn hint(&self, table: &str) -> String {
        let options = self.columns.iter().map(|(name, hiding)| match hiding {
            Hiding::Masked(Mask::Hash) => shell_option("--mask", &format!("{name}=hash")),
            Hiding::Masked(Mask::Null) => shell_option("--mask", &format!("{name}=null")),
            Hiding::Excluded => shell_option("--exclude", name),
        });
        let secret = self.mask_secret.iter();
        let secret = secret.map(|place| shell_option("--mask-secret", &place.to_string()));
        let options = Vec::from_iter(options.chain(secret)).join(" ");
        format!(
            "run `tidegate table hide {table} {options}` first; it removes the stored values, and deletes all earlier \
             versions of the table"
        )
    }

    /// The spec of a table after the request. Applying it again changes nothing.
    ///
    /// # Errors
    /// `INVALID_ALTER` for a column that cannot be hidden afterwards, and `INVALID_SPEC` for an invalid result.
    pub fn apply_to(&self, stored: &ResolvedSpec) -> Result<ResolvedSpec> {
        let mut next = stored.clone();
        if self.mask_secret.is_some() {
            next.spec.mask_secret.clone_from(&self.mask_secret);
        }
        let hidden = stored.hidden();
        for (name, hiding) in &self.columns {
            let column = stored.column_of_field(name);
            let name = column.filter(|own| !own.contains(RETIRED)).unwrap_or(name);
            if hidden.get(name) == Some(*hiding) {
                continue;
            }
            check_hideable(stored, name, *hiding)?;
            let is_stored = stored.column(name).is_some() && !stored.spec.excludes(name);
            if *hiding == Hiding::Excluded && is_stored {
                // For the stored rows and their readers, this is a drop.
                next.column_changes.push(ColumnChange::new(name, None));
            }
            if let Hiding::Masked(mask) = hiding {
                // A mask under a former name would override the new one.
                for (masked, earlier) in &mut next.spec.mask {
                    if stored.column_of_field(masked) == Some(name) {
                        *earlier = *mask;
                    }
                }
            }
            next.spec.hide(name, *hiding);
        }
        next.confine_new_masks(stored);
        next.spec.validate()?;
        if stored.layout().is_ok() {
            next.layout()?;
        }
        Ok(next)
    }
}

fn check_hideable(stored: &ResolvedSpec, name: &str, hiding: Hiding) -> Result<()> {
    let column = stored.column(name).map(|known| &known.column);
    let outer = name.split_once('.').filter(|_| column.is_none());
    let data_type = column.map(|column| column.data_type()).transpose()?;
    let is_text = data_type.is_none_or(|own| own == arrow::datatypes::DataType::Utf8);
    let (problem, hint) = if stored.spec.properties.contains_key("view.definition") {
        (
            "the table is a view".to_owned(),
            "change its query or its inputs, refresh it, and then use --derived",
        )
    } else if let Some(setting) = stored.spec.controlling_setting(name) {
        (
            format!("{setting} uses it"),
            "create a new table that hides it, reload the data, and drop this table",
        )
    } else if stored.spec.pinned_by(name, false) == Some(GENERATED_COLUMN) {
        (
            "a generated column is computed from it".to_owned(),
            "drop the generated column first",
        )
    } else if outer.is_some_and(|(outer, _)| stored.find_column(outer).is_some()) {
        ("it is a nested field".to_owned(), "hide the whole column")
    } else if hiding == Hiding::Masked(Mask::Hash) && !is_text {
        (
            "a hash requires type string".to_owned(),
            "mask it with null, or exclude it",
        )
    } else if hiding == Hiding::Masked(Mask::Hash)
        && stored.masks().get(&folded(name)) == Some(&Mask::Null)
    {
        (
            "its values are already NULL".to_owned(),
            "to store hashes, create a new table and reload the data",
        )
    } else {
        return Ok(());
    };
    let message = format!(
        "table {}: cannot hide column {name}: {problem}",
        stored.spec.name
    );
    Err(Error::new(Code::InvalidAlter, message).with_hint(hint))
}
