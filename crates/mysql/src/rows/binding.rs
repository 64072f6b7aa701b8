//! Finds the columns of a mirrored table in the rows that a table map describes.

use tidegate_capture::{Cell, Lsn};
use tidegate_change::Result;

use super::changes::{Reading, Route};
use super::charset::Charset;
use super::stored::Stored;
use super::table_map::TableMap;
use super::value::Value;
use crate::catalog::shape::{Kind, is_same_name};

/// The end of a current row version is the greatest timestamp: in 2038, or from MariaDB 11.5 in 2106.
const OPEN_ENDS: [&[u8]; 2] = [
    b"\x7f\xff\xff\xff\x0f\x42\x3f",
    b"\xff\xff\xff\xff\x0f\x42\x3f",
];

/// Where a column's value is in logged rows.
pub(super) enum Origin {
    Logged(usize, Stored, Kind, Charset),
    /// The column was added later, with this value.
    Fill(Option<String>),
}

/// How to read a table's logged rows.
pub(super) struct Binding {
    pub(super) origins: Vec<Origin>,
    /// Where the rows of a system-versioned table have the end of their version.
    row_end: Option<usize>,
}

impl Binding {
    /// The binding for the rows of a transaction; none unless the table map has all columns.
    pub(super) fn new(
        route: &Route,
        map: &TableMap,
        lsn: Lsn,
        reading: &Reading,
    ) -> Result<Option<Self>> {
        let Some(origins) = origins(route, map, lsn, reading)? else {
            return Ok(None);
        };
        let is_versioned = route.shape.is_versioned;
        let row_end = match route.shape.row_end().and_then(|index| origins.get(index)) {
            Some(Origin::Logged(at, ..)) => Some(*at),
            None if is_versioned => map.hidden_row_end(),
            _ => None,
        };
        Ok((row_end.is_some() == is_versioned).then_some(Self { origins, row_end }))
    }

    /// Whether queries return a row, which they do not for the history of a system-versioned table.
    pub(super) fn is_current(&self, row: &[Option<&[u8]>]) -> bool {
        self.row_end
            .is_none_or(|at| matches!(row.get(at), Some(Some(end)) if OPEN_ENDS.contains(end)))
    }
}

/// The origin of each column in the rows of a transaction; none unless the table map has them all.
fn origins(
    route: &Route,
    map: &TableMap,
    lsn: Lsn,
    reading: &Reading,
) -> Result<Option<Vec<Origin>>> {
    let (former, columns) = (route.former.as_ref(), &route.shape.columns);
    let step = former.and_then(|own| Some((own, own.steps.iter().position(|(at, _)| lsn < *at)?)));
    let has_hidden_period = route.shape.is_versioned && route.shape.row_end().is_none();
    let period_width = if has_hidden_period { 2 } else { 0 };
    let by_position = |index: usize| {
        let (width, position) = match step {
            Some((former, step)) => former
                .orders
                .get(step)
                .map(|(width, own)| (*width, own.get(index).copied().flatten()))?,
            None => (columns.len(), Some(index)),
        };
        Some(map.first_visible(width + period_width, reading.server)? + position?)
    };
    let mut origins = Vec::new();
    for (index, column) in columns.iter().enumerate() {
        let Some(name) = step.map_or(Some(&column.name), |(former, step)| {
            former.steps[step].1.get(index)?.as_ref()
        }) else {
            origins.push(Origin::Fill(
                former.and_then(|own| own.fills.get(&column.name).cloned()),
            ));
            continue;
        };
        let found = match map.names.is_empty() {
            true => by_position(index).filter(|_| !route.has_column_grants),
            false => map.names.iter().position(|own| is_same_name(own, name)),
        };
        let (kind, found) = (
            column.kind(),
            found.and_then(|at| Some((at, map.columns.get(at)?))),
        );
        let Some((at, stored)) = found.filter(|(_, stored)| stored.fits(kind)) else {
            return Ok(None);
        };
        origins.push(match stored.lacks_labels() {
            true => Origin::Logged(at, stored.labelled(column), kind, Charset::Utf8),
            false => Origin::Logged(
                at,
                stored.clone(),
                kind,
                reading.charsets.get(column.charset.as_deref())?,
            ),
        });
    }
    Ok(Some(origins))
}

/// The values of a row; if `only` has positions, the others are NULL.
pub(super) fn decode<'a>(
    origins: &'a [Origin],
    row: &[Option<&'a [u8]>],
    only: &[usize],
) -> Result<Vec<Value<'a>>> {
    let mut values = Vec::with_capacity(origins.len());
    for (index, origin) in origins.iter().enumerate() {
        values.push(match origin {
            _ if !only.is_empty() && !only.contains(&index) => Value::NULL,
            Origin::Fill(text) => Value::Cell(Cell::of(text.as_deref())),
            Origin::Logged(at, column, kind, charset) => match row.get(*at) {
                Some(Some(bytes)) => column.decode(bytes, *kind, charset)?,
                _ => Value::NULL,
            },
        });
    }
    Ok(values)
}
