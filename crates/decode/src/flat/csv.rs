//! CSV by RFC 4180 with a header: by default an empty cell is NULL, and `""` the empty string.

use std::sync::Arc;

use bytes::Bytes;
use tidegate_change::source::Place;
use tidegate_change::{Result, Warning, WarningCode, json};
use tidegate_privacy::guard::samples::ValueForm;

use super::layout::{CsvLayout, describe};
use super::misread::MisreadCells;
use crate::chunk::{Chunk, Content};
use crate::column::normalize;
use crate::findings::FieldOrder;
use crate::plan::{DecodePlan, Decoded};
use crate::records::CsvTexts;
use crate::rows::{BATCH_EVENTS, Cell, Event, Rows, Syntax};
use crate::syntax::csv::CsvCell;

/// Decodes records under a header. Those of another table are only counted, whatever their cells.
pub(crate) fn decode_csv(
    plan: &DecodePlan,
    chunk: &Chunk,
    header: &Arc<CsvLayout>,
    bytes: &Bytes,
    mut is_other_table: impl FnMut(&[CsvCell<'_>]) -> bool,
) -> Result<Decoded> {
    let source = CsvTexts::of(chunk, bytes, header);
    let mut fields = FieldOrder::new(plan, &chunk.name);
    let positions = Positions::of(plan, header);
    if !header.mixes_tables {
        fields.observe_fields(&header.names);
    }
    fields.require_known(positions.by_column.iter().any(Option::is_some), &chunk.path)?;
    if let Some(sampler) = &mut fields.sampler {
        sampler.set_positions(positions.by_column.iter().copied());
    }
    let new_rows = || -> Result<Rows<'_>> {
        let mut rows = Rows::new(plan, &source)?.with_path(&chunk.path);
        for builder in rows.builders() {
            builder.set_number_style(header.decimal_separator, header.dialect.delimiter == b';');
        }
        let is_in_file = |column: usize| matches!(positions.by_column.get(column), Some(Some(_)));
        Ok(rows.staging(Syntax::Text, is_in_file))
    };
    let (mut batches, mut rows) = (Vec::new(), new_rows()?);
    let (mut records, mut cells) = (header.records(bytes), Vec::new());
    let mut row = chunk.first_row;
    let mut advice = String::new();
    let export = header.undeclared_export(plan, bytes);
    let mut misread = MisreadCells::new(plan, (header, bytes), &positions.by_column, export);
    if let Some(export) = export {
        advice = format!(
            "; if the file is a database's text export, set `source.text_export: {}`",
            export.as_str()
        );
        let message = format!("backslash escapes were kept as text{advice}, and otherwise `none`");
        rows.warnings
            .push(Warning::new(WarningCode::TextEscapes, message).at(&*chunk.name));
    }
    while let Some(record) = records.next(&mut cells) {
        let (Ok(line) | Err((line, _))) = record;
        let line = chunk.first_line + line;
        let place = Place {
            row,
            line: Some(line),
            ..Place::default()
        };
        fields.at(line);
        if let Err((_, broken)) = record {
            rows.refuse(place, &format!("{}{advice}", describe(broken)));
        } else if header.is_filler(&cells) {
            rows.other.count("empty_row");
        } else if is_other_table(&cells) {
            rows.other.count("other_table");
        } else if let Some(fault) = positions.fault(header, &cells) {
            rows.refuse(place, &format!("{fault}{advice}"));
        } else {
            for warning in misread.check(&cells) {
                rows.warnings
                    .push(warning.at(format!("{} line {line}", chunk.name)));
            }
            for (position, name) in &positions.unknown {
                if let Some(cell) = cells.get(*position).filter(|cell| !header.is_null(cell)) {
                    observe(&mut fields, header, name, cell);
                }
            }
            if let Some(sampler) = &mut fields.sampler {
                sampler.add_row(|column| {
                    let cell = cells.get((*positions.by_column.get(column)?)?);
                    ValueForm::of(&cell.filter(|cell| !header.is_null(cell))?.text)
                });
            }
            push(&mut rows, header, place, &cells, &positions.by_column)?;
        }
        row += 1;
        if rows.len() >= BATCH_EVENTS {
            batches.push(fields.take(std::mem::replace(&mut rows, new_rows()?))?);
        }
    }
    batches.push(fields.take(rows)?);
    fields.observe_path(&chunk.path);
    Ok(Decoded {
        batches,
        findings: fields.findings(),
    })
}

impl DecodePlan {
    /// The position of the first column that a CSV header lacks, although it has an unknown name in that position.
    #[must_use]
    pub fn misnamed_column(&self, chunk: &Chunk) -> Option<usize> {
        let Content::Csv { header, .. } = &chunk.content else {
            return None;
        };
        let bound = self.names.bind(&header.names);
        let is_filled = |column: usize| {
            let mut directories = chunk.path.iter();
            bound.contains(&Some(column))
                || directories.any(|directory| self.names.get(&directory.name) == Some(&column))
        };
        (0..self.columns.len().min(header.width()))
            .find(|column| bound.get(*column) == Some(&None) && !is_filled(*column))
    }
}

/// What the cells of a record are, by position.
struct Positions<'a> {
    by_column: Vec<Option<usize>>,
    unknown: Vec<(usize, &'a str)>,
    /// Cells that must be empty. [`MisreadCells`] checks an unnamed first column.
    unnamed: Vec<usize>,
}

impl<'a> Positions<'a> {
    fn of(plan: &DecodePlan, header: &'a CsvLayout) -> Self {
        let mut positions = Self {
            by_column: vec![None; plan.columns.len()],
            unknown: Vec::new(),
            unnamed: Vec::new(),
        };
        // `source.columns` can name only one of several empty names.
        let first_unnamed = header.names.iter().position(String::is_empty);
        let named = first_unnamed.filter(|_| plan.renames.contains_key(""));
        for (position, (name, column)) in header
            .names
            .iter()
            .zip(plan.names.bind(&header.names))
            .enumerate()
        {
            let has_name = !name.is_empty() || named == Some(position);
            let column = column.filter(|_| has_name);
            match column.and_then(|column| positions.by_column.get_mut(column)) {
                Some(slot) => *slot = Some(position),
                None if has_name => positions.unknown.push((position, name)),
                None if position > 0 => positions.unnamed.push(position),
                None => {}
            }
        }
        positions
    }

    fn fault(&self, header: &CsvLayout, cells: &[CsvCell<'_>]) -> Option<String> {
        let is_filled = |position: &&usize| {
            cells
                .get(**position)
                .is_some_and(|cell| !cell.text.trim().is_empty())
        };
        match self.unnamed.iter().find(is_filled) {
            Some(position) => Some(format!(
                "cell {} has a value, but no name in the header",
                position + 1
            )),
            None if header.fits(cells) => None,
            None => Some(format!(
                "expected {} cells, found {}",
                header.width(),
                cells.len()
            )),
        }
    }
}

fn observe(fields: &mut FieldOrder<'_>, header: &CsvLayout, name: &str, cell: &CsvCell<'_>) {
    if !cell.quoted && !header.has_null_value() && cell.text.eq_ignore_ascii_case("NULL") {
        return fields.observe_null_word(name);
    }
    if header.decimal_separator != Some(',') || !cell.text.contains(['.', ',']) {
        return fields.observe_text(name, &cell.text, cell.quoted);
    }
    // Points alone do not make a number: `10.100.200.201` is an address.
    match normalize(&cell.text, Some(','))
        .filter(|_| cell.text.contains(',') && !cell.text.starts_with('+'))
    {
        Some(number) => fields.observe_text(name, &number, cell.quoted),
        None => fields.observe_text(name, &cell.text, true),
    }
}

fn push<'a>(
    rows: &mut Rows<'a>,
    header: &CsvLayout,
    place: Place,
    cells: &[CsvCell<'a>],
    by_column: &[Option<usize>],
) -> Result<()> {
    let event = Event::flat(place);
    let value = |position: usize| cells.get(position).filter(|cell| !header.is_null(cell));
    // A cell that was unescaped does not outlive its record.
    if cells.iter().all(|cell| cell.borrowed().is_some()) {
        let values = by_column.iter().map(|own| value((*own)?)?.borrowed());
        return rows.stage(&event, values, |_| Cell::NotAuthored);
    }
    let cell = |index: usize| match by_column.get(index) {
        Some(Some(position)) => value(*position).map_or(Cell::Null, |cell| Cell::Text(&cell.text)),
        // The file's schema lacks the column (R-N5).
        _ => Cell::NotAuthored,
    };
    rows.push(&event, cell, None)
}

/// A record as a JSON object of its cells.
pub(crate) fn cells_json(header: &CsvLayout, cells: &[CsvCell<'_>]) -> String {
    let mut out = b"{".to_vec();
    for (name, cell) in header
        .names
        .iter()
        .zip(cells)
        .filter(|(name, _)| !name.is_empty())
    {
        if out.len() > 1 {
            out.push(b',');
        }
        json::write_string(name, &mut out);
        out.push(b':');
        if header.is_null(cell) {
            out.extend_from_slice(b"null");
        } else {
            json::write_string(&cell.text, &mut out);
        }
    }
    out.push(b'}');
    String::from_utf8_lossy(&out).into_owned()
}

/// A text as a JSON string.
pub(crate) fn json_text(text: &str) -> String {
    let mut out = Vec::new();
    json::write_string(text, &mut out);
    String::from_utf8_lossy(&out).into_owned()
}
