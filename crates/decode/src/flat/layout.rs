//! Detects the delimiter, header row and decimal separator of a CSV file from its first records.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::datatypes::DataType;
use tidegate_change::spec::TextExport;
use tidegate_change::{Code, Error, Result};

use super::text_export;
use crate::column::{decimal_separator_of, is_ambiguous, normalize};
use crate::paths::PathValue;
use crate::plan::DecodePlan;
use crate::rows::INVALID_ENCODING;
use crate::syntax::csv::{BrokenCsv, CsvCell, CsvRecords, Dialect};
use crate::syntax::escapes::{self, Escapes};

const DELIMITERS: &[u8] = b",;\t|";
/// Records searched for the header.
const HEADER_RECORDS: usize = 32;
/// Records searched for decimal commas and trailing delimiters.
const SAMPLE_RECORDS: usize = 256;
/// Bytes after the first backslash and quote that decide whether it is an escape.
const ESCAPE_SAMPLE_BYTES: usize = 64 << 10;

/// How to read the records of a CSV file.
#[derive(Debug)]
pub(crate) struct CsvLayout {
    /// Field names by position; empty for an unnamed column.
    pub(crate) names: Vec<String>,
    pub(crate) dialect: Dialect,
    /// Declared, or evident from the first records.
    pub(crate) decimal_separator: Option<char>,
    /// `source.null_value`.
    null_value: Option<String>,
    empty_is_null: bool,
    /// The positions of the cells that hold bytes instead of text.
    binary_cells: Option<Arc<[usize]>>,
    /// Whether this is a DMS transaction file, whose records belong to several tables.
    pub(crate) mixes_tables: bool,
    /// By position: the type of the column, if there is one.
    types: Vec<Option<DataType>>,
    /// The decimal separator, unless it is declared.
    detected_separator: Option<char>,
    /// Cells up to the last named one.
    width: usize,
    /// Cells that a record may have, including those after trailing delimiters.
    width_max: usize,
}

impl CsvLayout {
    pub(crate) fn records<'a>(&self, bytes: &'a [u8]) -> CsvRecords<'a> {
        CsvRecords::new(bytes, self.dialect).with_binary_cells(self.binary_cells.clone())
    }

    /// The text export that these records look like, although the spec names none.
    pub(super) fn undeclared_export(&self, plan: &DecodePlan, bytes: &[u8]) -> Option<TextExport> {
        if plan.change.source.text_export.is_some() {
            return None;
        }
        let reads_null = self.null_value.as_deref() == Some(escapes::NULL);
        text_export::recognize(bytes, self.dialect.delimiter, reads_null)
    }

    /// Whether the spec says how the file spells NULL.
    pub(super) fn has_null_value(&self) -> bool {
        self.null_value.is_some()
    }

    pub(crate) fn is_null(&self, cell: &CsvCell<'_>) -> bool {
        !cell.quoted
            && ((self.empty_is_null && cell.text.is_empty())
                || self.null_value.as_deref() == Some(&*cell.text)
                || (self.dialect.escapes.is_some() && cell.text == escapes::NULL))
    }

    /// Whether a record has a cell for each name, and no data after them.
    pub(crate) fn fits(&self, cells: &[CsvCell<'_>]) -> bool {
        let extra = cells.get(self.width..);
        cells.len() <= self.width_max && extra.is_some_and(|extra| extra.iter().all(is_blank))
    }

    /// Rewrites the cells whose meaning depends on this file, so that a quarantined record can be replayed alone.
    pub(crate) fn detach(&self, cells: &mut [CsvCell<'_>]) {
        for (cell, data_type) in cells.iter_mut().zip(&self.types) {
            match data_type {
                None | Some(DataType::Utf8 | DataType::Binary) => {}
                Some(_) if is_blank(cell) => {
                    let null = self.null_value.clone().filter(|_| !self.empty_is_null);
                    *cell = CsvCell {
                        text: null.unwrap_or_default().into(),
                        quoted: false,
                    }
                }
                Some(data_type) => {
                    if data_type.is_numeric()
                        && is_ambiguous(&cell.text)
                        && let Some(number) = normalize(&cell.text, self.detected_separator)
                    {
                        cell.text = number.into();
                    }
                }
            }
        }
    }

    /// The number of cells that a record needs.
    pub(crate) fn width(&self) -> usize {
        self.width
    }

    /// Whether a record is an empty row, or repeats the header as in concatenated files.
    pub(crate) fn is_filler(&self, cells: &[CsvCell<'_>]) -> bool {
        let texts = cells
            .iter()
            .map(|cell| cell.text.trim_start_matches('\u{feff}').trim());
        if let Some(syntax) = self.dialect.escapes {
            // Empty cells are empty strings. `pg_dump` ends the rows with an escaped point.
            return match cells {
                [cell] if cell.quoted => syntax == Escapes::Postgres && cell.text == ".",
                [cell] => self.width > 1 && is_blank(cell),
                _ => texts.eq(self.names.iter().map(String::as_str)),
            };
        }
        self.width > 1
            && (cells.iter().all(|cell| !cell.quoted && is_blank(cell))
                || is_client_output(cells)
                || texts.eq(self.names.iter().map(String::as_str)))
    }
}

fn is_blank(cell: &CsvCell<'_>) -> bool {
    cell.text.trim_start_matches([' ', '\t', '\x1a']).is_empty()
}

/// A record that may be the header, as read with one delimiter.
#[derive(Clone, Debug)]
pub(crate) struct Header<'a> {
    names: Vec<String>,
    broken: Option<BrokenCsv>,
    dialect: Dialect,
    /// Its line, from 0.
    pub(crate) line: u64,
    /// Positioned at the first data record.
    pub(crate) data: CsvRecords<'a>,
}

impl<'a> Header<'a> {
    /// The most plausible header of a file; None if it has no records.
    pub(crate) fn find(
        plan: &DecodePlan,
        file: &str,
        bytes: &'a [u8],
        path: &[PathValue],
    ) -> Result<Option<Self>> {
        if let Some(names) = crate::cdc::transaction_names(plan, file)? {
            // The delimiter follows the operation's letter.
            let seen = bytes.iter().take(8).find(|byte| DELIMITERS.contains(byte));
            let declared = plan.files.delimiter.as_ref();
            let delimiter = *declared.or(seen).unwrap_or(&b',');
            let (dialect, data) = start_of(plan, bytes, delimiter);
            return Ok(Some(Self::given(names, dialect, 0, data)));
        }
        let declared = plan.files.delimiter.as_ref().map(std::slice::from_ref);
        let mut readings = Vec::new();
        let usual = plan
            .files
            .text_export
            .map_or(DELIMITERS, |_| text_export::DELIMITERS);
        let delimiters = declared.unwrap_or(usual);
        // With a wrong delimiter, a header is one cell, and would pass for the row of a file with one column.
        let has_header = || {
            let is_header = |delimiter: &u8| {
                let (dialect, start) = start_of(plan, bytes, *delimiter);
                let rows = Self::candidates(start, dialect);
                rows.first()
                    .is_some_and(|row| !row.is_single() && row.known(plan) > 0)
            };
            plan.files.headerless.is_none() && delimiters.iter().any(is_header)
        };
        for delimiter in delimiters {
            let (dialect, start) = start_of(plan, bytes, *delimiter);
            if let Some(names) = export_names(plan, start.clone()) {
                return Ok(Some(Self::given(names, dialect, start.lines(), start)));
            }
            let rows = Self::candidates(start.clone(), dialect);
            if let Some(first) = rows.first()
                && let Some(names) = given_names(plan, file, &first.names)?
                && !(first.is_single() && has_header())
            {
                return Ok(Some(Self::given(names, dialect, first.line, start)));
            }
            readings.push(rows);
        }
        // Of equal candidates, `max_by_key` returns the last, so reversing prefers commas.
        let firsts = readings.iter().rev().filter_map(|rows| rows.first());
        let Some(fallback) = firsts.max_by_key(|row| (row.known(plan), row.names.len())) else {
            return Ok(None);
        };
        if let Some(names) = &plan.files.headerless {
            // The first record has the wrong number of cells; it is rejected like any other.
            let (_, data) = start_of(plan, bytes, fallback.dialect.delimiter);
            let header = Self::given(names.clone(), fallback.dialect, fallback.line, data);
            return Ok(Some(header));
        }
        let named = readings
            .iter()
            .filter_map(|rows| by_names(plan, rows, path));
        let header = match named.min_by_key(|row| {
            (
                row.line,
                std::cmp::Reverse((row.known(plan), row.names.len())),
            )
        }) {
            None if plan.columns.is_empty() => by_shape(plan, &readings)?,
            header => header,
        };
        Ok(Some(header.unwrap_or(fallback).clone()))
    }

    /// The names of a file that has no header.
    fn given(names: Vec<String>, dialect: Dialect, line: u64, data: CsvRecords<'a>) -> Self {
        Self {
            names,
            broken: None,
            dialect,
            line,
            data,
        }
    }

    fn candidates(mut records: CsvRecords<'a>, dialect: Dialect) -> Vec<Self> {
        let (mut rows, mut cells) = (Vec::new(), Vec::new());
        while rows.len() < HEADER_RECORDS
            && let Some(record) = records.next(&mut cells)
        {
            let (Ok(line) | Err((line, _))) = record;
            if record.is_err() || !cells.iter().all(is_blank) {
                rows.push(Self {
                    names: cells
                        .iter()
                        .map(|cell| cell.text.trim().to_owned())
                        .collect(),
                    broken: record.err().map(|(_, broken)| broken),
                    dialect,
                    line,
                    data: records.clone(),
                });
            }
        }
        rows
    }

    fn known(&self, plan: &DecodePlan) -> usize {
        let is_known = |name: &&String| plan.names.get(name).is_some() || plan.needs.includes(name);
        self.names.iter().filter(is_known).count()
    }

    fn filled(&self) -> usize {
        self.names.iter().filter(|name| !name.is_empty()).count()
    }

    /// Whether the header has one cell, which is true of any text.
    pub(crate) fn is_single(&self) -> bool {
        self.names.len() == 1
    }

    /// Validates the header and samples the records after it.
    pub(crate) fn layout(&self, plan: &DecodePlan, path: &[PathValue]) -> Result<CsvLayout> {
        let invalid =
            |what: &str| Error::new(Code::InvalidRecord, format!("invalid CSV header: {what}"));
        if let Some(broken) = self.broken {
            return Err(invalid(describe(broken)));
        }
        plan.needs.check(&self.names, path)?;
        let mut seen = HashSet::new();
        if let Some(name) = self
            .names
            .iter()
            .find(|name| !name.is_empty() && !seen.insert(*name))
        {
            return Err(invalid(&format!("duplicate column {name}")));
        }
        let source = &plan.change.source;
        let export_null = self.dialect.escapes.map(|_| escapes::NULL.to_owned());
        let mut layout = CsvLayout {
            names: self.names.clone(),
            dialect: self.dialect,
            decimal_separator: plan.files.decimal_separator,
            width: self
                .names
                .iter()
                .rposition(|name| !name.is_empty())
                .map_or(0, |last| last + 1),
            types: plan
                .names
                .bind(&self.names)
                .into_iter()
                .map(|column| Some(plan.columns.get(column?)?.data_type.clone()))
                .collect(),
            null_value: source.null_value.clone().or(export_null),
            empty_is_null: source
                .empty_is_null
                .unwrap_or_else(|| self.dialect.escapes.is_none()),
            binary_cells: self.binary_cells(plan),
            mixes_tables: crate::cdc::names_tables(&self.names),
            detected_separator: None,
            width_max: self.names.len(),
        };
        if !layout.mixes_tables {
            self.sample(&mut layout);
        }
        Ok(layout)
    }

    /// MySQL exports the bytes of a binary value, unless the query encoded them.
    fn binary_cells(&self, plan: &DecodePlan) -> Option<Arc<[usize]>> {
        let is_transcoded = plan
            .files
            .encoding
            .is_some_and(|encoding| encoding != encoding_rs::UTF_8);
        if is_transcoded || !matches!(self.dialect.escapes, Some(Escapes::Mysql { .. })) {
            return None;
        }
        let columns = plan.names.bind(&self.names).into_iter().enumerate();
        let positions = columns.filter_map(|(position, column)| {
            let column = plan.columns.get(column?)?;
            (column.data_type == DataType::Binary && column.rules.encoding.is_none())
                .then_some(position)
        });
        Some(positions.collect())
    }

    fn sample(&self, layout: &mut CsvLayout) {
        let is_numeric = |known: &Option<DataType>| {
            known
                .as_ref()
                .map_or(self.dialect.delimiter == b';', DataType::is_numeric)
        };
        let numeric: Vec<bool> = layout.types.iter().map(is_numeric).collect();
        let (mut records, mut cells) = (self.data.clone(), Vec::new());
        let (mut separators, mut widths) = (HashSet::new(), Vec::new());
        for _ in 0..SAMPLE_RECORDS {
            if matches!(records.next(&mut cells), Some(Ok(_))) && !layout.is_filler(&cells) {
                let numbers = cells
                    .iter()
                    .zip(&numeric)
                    .filter(|(_, is_numeric)| **is_numeric);
                separators.extend(numbers.filter_map(|(cell, _)| decimal_separator_of(&cell.text)));
                widths.push(cells.len());
            }
        }
        // An extra cell in only a few records is more likely an unquoted delimiter that shifts their values.
        widths.sort_unstable();
        let usual = widths.get(widths.len().saturating_sub(1) / 2);
        layout.width_max = layout.width_max.max(usual.copied().unwrap_or(0));
        if layout.decimal_separator.is_none() && separators.len() == 1 {
            layout.decimal_separator = separators.into_iter().next();
            layout.detected_separator = layout.decimal_separator;
        }
    }
}

/// The field names of a text export without a header, if its first record has as many cells. Those may be binary.
fn export_names(plan: &DecodePlan, mut records: CsvRecords<'_>) -> Option<Vec<String>> {
    plan.files.text_export?;
    let mut width = 0;
    records.next_raw(|_, _| width += 1)?.ok()?;
    if plan.files.numbers_columns {
        return Some((0..width).map(text_export::numbered_column).collect());
    }
    plan.files
        .headerless
        .clone()
        .filter(|names| names.len() == width)
}

/// The field names of a file without a header, if `first` is its first data record.
fn given_names(plan: &DecodePlan, file: &str, first: &[String]) -> Result<Option<Vec<String>>> {
    match &plan.files.headerless {
        Some(names) if names.len() == first.len() => Ok(Some(names.clone())),
        _ => crate::cdc::headerless_names(plan, file, first),
    }
}

/// The dialect for a delimiter, and the records after `source.skip_rows`.
fn start_of<'a>(plan: &DecodePlan, bytes: &'a [u8], delimiter: u8) -> (Dialect, CsvRecords<'a>) {
    let dialect = plan
        .files
        .text_export
        .and_then(|export| text_export::dialect_of(export, bytes, delimiter))
        .unwrap_or_else(|| csv_dialect(plan, bytes, delimiter));
    let mut records = CsvRecords::sampling(bytes, dialect);
    while records.lines() < plan.files.skip_rows.unwrap_or(0) && records.skip_line() {}
    (dialect, records)
}

fn csv_dialect(plan: &DecodePlan, bytes: &[u8], delimiter: u8) -> Dialect {
    let mut probe = CsvRecords::sampling(
        bytes,
        Dialect {
            delimiter,
            bare_cr: true,
            padded: false,
            backslash: false,
            escapes: None,
        },
    );
    probe.next(&mut Vec::new());
    let bare_cr = bytes
        .get(..probe.position())
        .is_some_and(|first| first.ends_with(b"\r"));
    let mut dialect = Dialect {
        delimiter,
        bare_cr,
        padded: false,
        backslash: false,
        escapes: None,
    };
    dialect.backslash = plan
        .files
        .backslash
        .unwrap_or_else(|| needs_backslash(bytes, dialect));
    dialect.padded = is_padded(CsvRecords::sampling(bytes, dialect));
    dialect
}

/// Whether quoting is broken by RFC 4180, and intact with backslash escapes.
fn needs_backslash(bytes: &[u8], dialect: Dialect) -> bool {
    let Some(first) = memchr::memmem::find(bytes, b"\\\"") else {
        return false;
    };
    let is_broken = |backslash: bool| {
        let mut records = CsvRecords::sampling(
            bytes,
            Dialect {
                backslash,
                ..dialect
            },
        );
        let mut cells = Vec::new();
        while records.position() < first + ESCAPE_SAMPLE_BYTES
            && let Some(record) = records.next(&mut cells)
        {
            if matches!(
                record,
                Err((_, BrokenCsv::TextAfterQuote | BrokenCsv::UnclosedQuote))
            ) {
                return true;
            }
        }
        false
    };
    is_broken(false) && !is_broken(true)
}

/// The line under the header and the row count that `sqlcmd` and `psql` print.
fn is_client_output(cells: &[CsvCell<'_>]) -> bool {
    match cells {
        [cell] => cell
            .text
            .strip_prefix('(')
            .and_then(|text| text.split_once(' '))
            .is_some_and(|(count, rest)| {
                count.parse::<u64>().is_ok()
                    && matches!(rest, "rows affected)" | "row affected)" | "rows)" | "row)")
            }),
        _ => {
            cells.iter().all(|cell| {
                !cell.quoted && !cell.text.is_empty() && cell.text.bytes().all(|b| b == b'-')
            }) && cells.iter().any(|cell| cell.text.len() > 1)
        }
    }
}

/// Whether a space precedes every unquoted value after a delimiter, in the header and the first records.
fn is_padded(mut records: CsvRecords<'_>) -> bool {
    let (mut cells, mut padded_records) = (Vec::new(), 0);
    for _ in 0..HEADER_RECORDS {
        records.next(&mut cells);
        let mut values = cells
            .iter()
            .skip(1)
            .filter(|cell| !cell.quoted && !cell.text.is_empty())
            .peekable();
        padded_records += usize::from(values.peek().is_some());
        if !values.all(|cell| cell.text.starts_with(' ')) {
            return false;
        }
        // The header is quoted without padding.
        if padded_records == 0 && cells.iter().skip(1).any(|cell| cell.quoted) {
            return false;
        }
    }
    padded_records > 1
}

/// The first row that has the required columns. Rows above it must be narrower, or they could be data.
fn by_names<'r, 'a>(
    plan: &DecodePlan,
    rows: &'r [Header<'a>],
    path: &[PathValue],
) -> Option<&'r Header<'a>> {
    let searched = if plan.files.skip_rows.is_some() {
        1
    } else {
        rows.len()
    };
    let mut title_cells = 0;
    rows.iter().take(searched).find(|row| {
        let is_widest = row.filled() > title_cells;
        if !row
            .names
            .first()
            .is_some_and(|first| first.starts_with('#'))
        {
            title_cells = title_cells.max(row.filled());
        }
        is_widest && row.known(plan) > 0 && plan.needs.check(&row.names, path).is_ok()
    })
}

/// Without known names: the delimiter that splits the header and most records into the same number of cells.
fn by_shape<'r, 'a>(
    plan: &DecodePlan,
    readings: &'r [Vec<Header<'a>>],
) -> Result<Option<&'r Header<'a>>> {
    let is_title = |row: &&Header<'_>| {
        plan.files.skip_rows.is_none() && row.names.iter().skip(1).all(String::is_empty)
    };
    let tables = readings.iter().filter_map(|rows| {
        let titles = rows.iter().take_while(is_title).count();
        let (header, data) = rows.get(titles..)?.split_first()?;
        let alike = data
            .iter()
            .filter(|row| row.names.len() == header.names.len())
            .count();
        let has_numbers = header.names.iter().any(|name| name.parse::<f64>().is_ok());
        let is_table =
            !header.is_single() && alike * 2 > data.len() && (titles == 0 || !has_numbers);
        is_table.then_some(header)
    });
    let mut tables: Vec<_> = tables.collect();
    tables.sort_by_key(|header| header.line);
    match tables.as_slice() {
        [first, second, ..] if first.line == second.line => Err(Error::new(
            Code::InvalidRecord,
            "the CSV delimiter is ambiguous",
        )
        .with_hint("set source.delimiter")),
        tables => Ok(tables.first().copied()),
    }
}

pub(super) fn describe(broken: BrokenCsv) -> &'static str {
    match broken {
        BrokenCsv::UnclosedQuote => "a quoted cell has no closing quote",
        BrokenCsv::TextAfterQuote => {
            "unexpected text after a closing quote; double the quotes inside a cell, or set source.escape"
        }
        BrokenCsv::Encoding => INVALID_ENCODING,
    }
}
