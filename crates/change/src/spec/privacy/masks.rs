//! Columns whose values are replaced before they are stored.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use crate::Result;
use crate::spec::{ColumnChange, ResolvedSpec, SourceFormat, TableSpec};

/// What replaces the values of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Mask {
    /// HMAC-SHA256 of the text, in hexadecimal. NULL stays NULL.
    Hash,
    /// NULL.
    Null,
}

/// YAML reads an unquoted `null` as no value.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<BTreeMap<String, Mask>, D::Error> {
    let masks = BTreeMap::<String, Option<Mask>>::deserialize(input)?.into_iter();
    Ok(masks
        .map(|(name, mask)| (name, mask.unwrap_or(Mask::Null)))
        .collect())
}

impl TableSpec {
    pub(crate) fn check_masks(&self) -> Result<()> {
        for (name, mask) in &self.mask {
            let is_in = |names: &[String]| names.iter().any(|own| own.eq_ignore_ascii_case(name));
            let problem = if self
                .sequence_by
                .as_ref()
                .is_some_and(|own| is_in(own.names()))
            {
                "orders the events"
            } else if is_in(&self.keys) && *mask == Mask::Null {
                "is a key, which cannot be NULL"
            } else if is_in(&self.keys) && self.source.format == SourceFormat::Postgres {
                "is a key, by which the mirror finds its rows"
            } else if *mask == Mask::Hash && self.mask_secret.is_none() {
                let error = self.invalid(&format!(
                    "mask: the hash of column {name} requires mask_secret"
                ));
                return Err(error.with_hint("set it to env:NAME or file:PATH"));
            } else {
                continue;
            };
            return Err(self.invalid(&format!("mask: column {name} {problem}")));
        }
        Ok(())
    }
}

impl ResolvedSpec {
    /// The masks by lowercase name: of each column, of its new name after a rename, and of the fields that fill it.
    #[must_use]
    pub fn masks(&self) -> BTreeMap<String, Mask> {
        let mut masks = BTreeMap::new();
        let changes = self
            .column_changes
            .iter()
            .filter(|change| !change.is_unmasked);
        let changes = Vec::from_iter(changes.cloned());
        for (name, mask) in &self.spec.mask {
            let mut changed = changes.iter().map(|change| &change.name);
            let spelled = changed
                .find(|own| own.eq_ignore_ascii_case(name))
                .unwrap_or(name);
            let names = ColumnChange::follow(&changes, spelled)
                .into_iter()
                .chain([name.as_str()]);
            masks.extend(names.map(|own| (own.to_lowercase(), *mask)));
        }
        // A name that returned after a rename is masked too, and may have been renamed again.
        for change in &changes {
            let mask = masks.get(&change.name.to_lowercase()).copied();
            if let Some((target, mask)) = change.target().zip(mask) {
                masks.entry(target.to_lowercase()).or_insert(mask);
            }
        }
        let renames = changes
            .iter()
            .rev()
            .filter_map(|change| Some((&change.name, change.target()?)));
        let mapped = self
            .spec
            .source
            .columns
            .iter()
            .map(|(field, column)| (field, column.as_str()));
        for (field, column) in renames.chain(mapped) {
            let (field, column) = (field.to_lowercase(), column.to_lowercase());
            // A mask may name the source's field instead of the column.
            if let Some(mask) = masks.get(&column).or_else(|| masks.get(&field)).copied() {
                masks.extend([(field, mask), (column, mask)]);
            }
        }
        if let Some(prefix) = self.before_image_prefix() {
            let before = Vec::from_iter(
                masks
                    .iter()
                    .map(|(name, mask)| (format!("{prefix}{name}"), *mask)),
            );
            masks.extend(before);
        }
        masks
    }

    /// Keeps the masks that were added to `before` from spreading to other columns through names that were reused.
    pub(crate) fn confine_new_masks(&mut self, before: &Self) {
        if self.spec.mask == before.spec.mask {
            return;
        }
        let old = before.masks();
        let new = self.masks();
        let is_mirror = self.spec.source.format == SourceFormat::Postgres;
        for change in &mut self.column_changes {
            let name = change.name.to_lowercase();
            let is_named = self.spec.mask.keys().any(|own| own.to_lowercase() == name);
            // A mirror sends no events under a former name.
            let is_reused = before.find_column(&name).is_some() || (is_mirror && is_named);
            let is_changed = new
                .get(&name)
                .is_some_and(|mask| old.get(&name) != Some(mask));
            change.is_unmasked |= is_reused && is_changed;
        }
        // A column keeps the mask that it had through such a name.
        let confined = self.masks();
        for name in self.columns.iter().map(|known| &known.column.name) {
            let lowercase = name.to_lowercase();
            let is_lost = new.contains_key(&lowercase) && !confined.contains_key(&lowercase);
            if let Some(mask) = old.get(&lowercase).filter(|_| is_lost) {
                self.spec.mask.insert(name.clone(), *mask);
            }
        }
    }

    /// The lowercase prefix of the DMS columns that hold a row's previous values.
    pub(super) fn before_image_prefix(&self) -> Option<String> {
        let source = &self.spec.source;
        let prefix = source.before_prefix.as_deref().unwrap_or("BI_");
        (source.format == SourceFormat::Dms).then(|| prefix.to_lowercase())
    }
}
