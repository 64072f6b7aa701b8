//! Finds the changes in a rows event that make a foreign key act.

use tidegate_capture::{ParentChanges, Values};
use tidegate_change::Result;

use super::changes::split;
use super::charset::Charsets;
use super::table_map::TableMap;
use crate::catalog::shape::is_same_name;
use crate::wire::Fields;
use crate::{Shape, Watch};

/// Deletes or updates of a watched table.
pub(super) struct ParentEvent<'a> {
    pub(super) map: &'a TableMap,
    /// None if they lack columns.
    pub(super) rows: Option<Fields<'a>>,
    pub(super) is_update: bool,
}

impl<'a> ParentEvent<'a> {
    /// Notes its effect on a child table.
    pub(super) fn note(
        &self,
        watch: &Watch,
        (child, charsets): (&Shape, &Charsets),
        parents: &mut ParentChanges,
    ) -> Result<()> {
        if watch.table.is_versioned {
            // Its deletes are logged as updates that keep the key.
            parents.is_unknown = true;
            return Ok(());
        }
        if !(if self.is_update {
            watch.effects.1
        } else {
            watch.effects.0
        }) {
            return Ok(());
        }
        let position =
            |(number, name): (usize, &String)| match (&watch.order, self.map.columns.len()) {
                _ if !self.map.names.is_empty() => self
                    .map
                    .names
                    .iter()
                    .position(|own| is_same_name(own, name)),
                // A row may lack columns that were added since. The caller notices those that moved.
                ((positions, width), logged) => positions
                    .get(number)
                    .copied()
                    .filter(|at| *at < logged && logged <= *width),
            };
        let positions = watch.columns.iter().enumerate().map(position);
        let Some((positions, rows)) = positions.collect::<Option<Vec<_>>>().zip(self.rows) else {
            parents.is_unknown = true;
            return Ok(());
        };
        let images = self.changed(rows, &positions)?;
        if images.is_empty() {
            return Ok(());
        } else if !watch.is_direct {
            parents.indirect.insert(watch.reference.parent.clone());
            return Ok(());
        }
        // The columns of a foreign key have the types of those that they refer to.
        let mut columns = Vec::new();
        for (number, (name, at)) in watch.reference.columns.iter().zip(positions).enumerate() {
            let stored = &self.map.columns[at];
            let Some(column) = child
                .columns
                .iter()
                .find(|own| own.name == *name && stored.fits(own.kind()) && !stored.lacks_labels())
            else {
                parents.is_unknown = true;
                return Ok(());
            };
            let (charset, mut values) = (
                charsets.get(column.charset.as_deref())?,
                Values::new(&column.data_type()),
            );
            for image in &images {
                let value = stored.decode(image[number], column.kind(), &charset)?;
                parents.is_unknown |= values.push(value.cell()).is_err();
            }
            columns.push(values.finish());
        }
        parents.add(&watch.reference, &columns)
    }

    /// The old and new values at some positions, of the rows in which they changed. No row refers to a NULL.
    fn changed(&self, mut rows: Fields<'a>, positions: &[usize]) -> Result<Vec<Vec<&'a [u8]>>> {
        let (mut images, mut row) = (Vec::new(), Vec::new());
        while !rows.is_empty() {
            let mut image = || {
                let values = |row: &[Option<&'a [u8]>]| {
                    positions
                        .iter()
                        .map(|at| *row.get(*at)?)
                        .collect::<Option<Vec<_>>>()
                };
                split(self.map, &mut rows, &mut row).map(|()| values(&row))
            };
            let old = image()?;
            let new = if self.is_update { image()? } else { None };
            if old.is_some() && old != new {
                images.extend(old.into_iter().chain(new));
            }
        }
        Ok(images)
    }
}
