//! RFC 4180 records with any delimiter and line ending, and the records of text exports.
//!
//! Unlike the `csv` crate, this parser reports whether a cell was quoted, which distinguishes NULL from the empty
//! string, and rejects broken quoting.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use super::escapes::{self, Escapes};
use crate::scan::find_any;

/// How cells and records are separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dialect {
    /// An ASCII character.
    pub(crate) delimiter: u8,
    /// Whether a carriage return alone ends a record. LF and CRLF always do.
    pub(crate) bare_cr: bool,
    /// Whether one space after a delimiter belongs to it.
    pub(crate) padded: bool,
    /// Whether a backslash escapes quotes and backslashes in a quoted cell, as Spark writes them.
    pub(crate) backslash: bool,
    /// Set for a text export, which has no blank lines: an empty line is an empty string.
    pub(crate) escapes: Option<Escapes>,
}

impl Dialect {
    /// The dialect of a text export.
    pub(crate) fn of_export(delimiter: u8, escapes: Escapes) -> Self {
        Self {
            delimiter,
            bare_cr: false,
            padded: false,
            backslash: true,
            escapes: Some(escapes),
        }
    }
}

/// One cell of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CsvCell<'a> {
    pub(crate) text: Cow<'a, str>,
    /// Whether it has quotes or escapes, so that it is text and not NULL.
    pub(crate) quoted: bool,
}

impl<'a> CsvCell<'a> {
    /// The text, if it is part of the buffer.
    pub(crate) fn borrowed(&self) -> Option<&'a str> {
        match self.text {
            Cow::Borrowed(text) => Some(text),
            Cow::Owned(_) => None,
        }
    }
}

/// Why a record cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BrokenCsv {
    UnclosedQuote,
    TextAfterQuote,
    Encoding,
}

/// The complete records at the start of a buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) bytes: usize,
    pub(crate) records: u64,
    pub(crate) lines: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Quoting {
    None,
    Plain,
    Doubled,
    Escaped,
}

/// The records of a buffer.
#[derive(Clone, Debug)]
pub(crate) struct CsvRecords<'a> {
    bytes: &'a [u8],
    /// The same buffer if all of it is valid UTF-8; otherwise each cell is validated.
    text: Option<&'a str>,
    dialect: Dialect,
    /// The positions of an export's cells that hold bytes instead of text.
    binary_cells: Option<Arc<[usize]>>,
    position: usize,
    line: u64,
}

impl<'a> CsvRecords<'a> {
    pub(crate) fn new(bytes: &'a [u8], dialect: Dialect) -> Self {
        Self {
            text: std::str::from_utf8(bytes).ok(),
            ..Self::sampling(bytes, dialect)
        }
    }

    /// Like [`Self::new`], but faster when only a few records are read.
    pub(crate) fn sampling(bytes: &'a [u8], dialect: Dialect) -> Self {
        Self {
            bytes,
            text: None,
            dialect,
            binary_cells: None,
            position: 0,
            line: 0,
        }
    }

    /// Returns the cells of an export at these positions as hex.
    pub(crate) fn with_binary_cells(mut self, positions: Option<Arc<[usize]>>) -> Self {
        self.binary_cells = positions;
        self
    }

    /// Measures the complete records. Unless `is_last`, more input may follow the buffer.
    pub(crate) fn extent(bytes: &'a [u8], dialect: Dialect, is_last: bool) -> Extent {
        Self::extent_of(bytes, dialect, is_last, u64::MAX)
    }

    /// The same for at most so many records.
    pub(crate) fn extent_of(
        bytes: &'a [u8],
        dialect: Dialect,
        is_last: bool,
        count: u64,
    ) -> Extent {
        // A trailing CR may be the first half of a CRLF.
        let bytes = bytes
            .strip_suffix(b"\r")
            .filter(|_| !is_last)
            .unwrap_or(bytes);
        let mut records = Self::sampling(bytes, dialect);
        let may_span_lines = dialect.escapes.is_some() || memchr::memchr(b'"', bytes).is_some();
        let mut extent = Extent::default();
        loop {
            records.skip_blank_lines();
            (extent.bytes, extent.lines) = (records.position, records.line);
            if records.rest().is_empty() || extent.records == count {
                return extent;
            }
            let is_open =
                may_span_lines && records.cells(|_, _| {}) == Err(BrokenCsv::UnclosedQuote);
            let is_terminated = records.skip_line();
            if !is_last && (is_open || !is_terminated) {
                return extent;
            }
            extent.records += 1;
        }
    }

    /// Reads the next record that is not blank, and returns its line, from 0.
    pub(crate) fn next(
        &mut self,
        cells: &mut Vec<CsvCell<'a>>,
    ) -> Option<Result<u64, (u64, BrokenCsv)>> {
        cells.clear();
        if let Some(syntax) = self.dialect.escapes {
            return self.next_unescaped(syntax, cells);
        }
        self.skip_blank_lines();
        if self.rest().is_empty() {
            return None;
        }
        let (line, bytes, validated) = (self.line, self.bytes, self.text);
        let mut encoding = Ok(line);
        let read = self.cells(|range, quoting| {
            let text = match validated {
                Some(text) => text.get(range),
                None => bytes
                    .get(range)
                    .and_then(|cell| std::str::from_utf8(cell).ok()),
            };
            match text {
                Some(text) => cells.push(CsvCell {
                    text: match quoting {
                        Quoting::Doubled => Cow::Owned(text.replace("\"\"", "\"")),
                        Quoting::Escaped => Cow::Owned(unescape(text)),
                        Quoting::None | Quoting::Plain => Cow::Borrowed(text),
                    },
                    quoted: quoting != Quoting::None,
                }),
                None => encoding = Err(BrokenCsv::Encoding),
            }
        });
        self.skip_line();
        Some(read.and(encoding).map_err(|broken| (line, broken)))
    }

    /// Reads the next record, and visits each cell as it is written, with whether quotes enclosed it.
    pub(crate) fn next_raw(
        &mut self,
        mut each: impl FnMut(&'a [u8], bool),
    ) -> Option<Result<(), BrokenCsv>> {
        if self.rest().is_empty() {
            return None;
        }
        let bytes = self.bytes;
        let read = self.cells(|range, quoting| {
            each(
                bytes.get(range).unwrap_or_default(),
                quoting != Quoting::None,
            );
        });
        self.skip_line();
        Some(read)
    }

    fn next_unescaped(
        &mut self,
        syntax: Escapes,
        cells: &mut Vec<CsvCell<'a>>,
    ) -> Option<Result<u64, (u64, BrokenCsv)>> {
        let line = self.line;
        let binary_cells = self.binary_cells.clone();
        let binary_cells = binary_cells.as_deref().unwrap_or_default();
        let mut encoding = Ok(line);
        let read = self.next_raw(|raw, is_quoted| {
            match export_cell(syntax, raw, is_quoted, binary_cells.contains(&cells.len())) {
                Some(cell) => cells.push(cell),
                None => encoding = Err(BrokenCsv::Encoding),
            }
        })?;
        Some(read.and(encoding).map_err(|broken| (line, broken)))
    }

    /// The number of bytes consumed.
    pub(crate) fn position(&self) -> usize {
        self.position
    }

    /// The number of lines consumed.
    pub(crate) fn lines(&self) -> u64 {
        self.line
    }

    /// Moves past the next line ending; false if the buffer ends first.
    pub(crate) fn skip_line(&mut self) -> bool {
        let rest = self.rest();
        let end = match self.dialect.escapes {
            // No cell ends at a backslash, so this is the length of the line.
            Some(syntax) => Some(syntax.cell_length(rest, b'\\')).filter(|end| *end < rest.len()),
            None if self.dialect.bare_cr => memchr::memchr2(b'\n', b'\r', rest),
            None => memchr::memchr(b'\n', rest),
        };
        self.position += end.unwrap_or(rest.len());
        self.position += self.line_ending(self.rest());
        self.line += 1;
        end.is_some()
    }

    fn rest(&self) -> &'a [u8] {
        self.bytes.get(self.position..).unwrap_or_default()
    }

    /// The length of the line ending that `rest` starts with, or 0.
    fn line_ending(&self, rest: &[u8]) -> usize {
        if let Some(syntax) = self.dialect.escapes {
            return syntax.line_ending(rest);
        }
        match rest {
            [b'\r', b'\n', ..] => 2,
            [b'\n', ..] => 1,
            [b'\r', ..] if self.dialect.bare_cr => 1,
            _ => 0,
        }
    }

    fn skip_blank_lines(&mut self) {
        while self.dialect.escapes.is_none()
            && let length @ 1.. = self.line_ending(self.rest())
        {
            self.position += length;
            self.line += 1;
        }
    }

    /// Visits the cells of one record. Stops before the line ending, or at the start of a broken cell.
    fn cells(&mut self, mut each: impl FnMut(Range<usize>, Quoting)) -> Result<(), BrokenCsv> {
        loop {
            let (range, quoting) = match (self.rest(), self.dialect.escapes) {
                ([b'"', quoted @ ..], syntax) if syntax.is_none_or(Escapes::is_quoted) => {
                    self.quoted_cell(quoted)?
                }
                (rest, Some(syntax)) => (self.escaped_cell(rest, syntax), Quoting::None),
                (rest, None) => (self.plain_cell(rest), Quoting::None),
            };
            each(range, quoting);
            if self.rest().first() != Some(&self.dialect.delimiter) {
                return Ok(());
            }
            self.position += 1;
            if self.dialect.padded && self.rest().first() == Some(&b' ') {
                self.position += 1;
            }
        }
    }

    #[inline(always)]
    fn plain_cell(&mut self, rest: &[u8]) -> Range<usize> {
        let Dialect {
            delimiter, bare_cr, ..
        } = self.dialect;
        let other = if bare_cr { b'\r' } else { b'\n' };
        let end = find_any(rest, [delimiter, b'\n', other]);
        let (cell, after) = rest.split_at(end.unwrap_or(rest.len()));
        let has_cr = cell.last() == Some(&b'\r') && after.first() != Some(&delimiter);
        let start = self.position;
        self.position += cell.len() - usize::from(has_cr);
        start..self.position
    }

    fn escaped_cell(&mut self, rest: &[u8], syntax: Escapes) -> Range<usize> {
        let length = syntax.cell_length(rest, self.dialect.delimiter);
        let breaks = rest.iter().take(length).filter(|byte| **byte == b'\n');
        self.line += breaks.count() as u64;
        self.position += length;
        self.position - length..self.position
    }

    fn quoted_cell(&mut self, bytes: &[u8]) -> Result<(Range<usize>, Quoting), BrokenCsv> {
        let (mut length, mut quoting) = (0, Quoting::Plain);
        loop {
            let rest = bytes.get(length..).unwrap_or_default();
            length += memchr::memchr(b'"', rest).ok_or(BrokenCsv::UnclosedQuote)?;
            if self.dialect.backslash {
                quoting = Quoting::Escaped;
                let before = bytes.get(..length).unwrap_or_default().iter().rev();
                if before
                    .take_while(|b| **b == b'\\')
                    .count()
                    .is_multiple_of(2)
                {
                    break;
                }
                length += 1;
                continue;
            }
            if bytes.get(length + 1) != Some(&b'"') {
                break;
            }
            quoting = Quoting::Doubled;
            length += 2;
        }
        let after = bytes.get(length + 1..).unwrap_or_default();
        if after
            .first()
            .is_some_and(|next| *next != self.dialect.delimiter)
            && self.line_ending(after) == 0
        {
            return Err(BrokenCsv::TextAfterQuote);
        }
        let breaks = memchr::memchr2_iter(b'\n', b'\r', bytes.get(..length).unwrap_or_default());
        // A CRLF is counted at its LF.
        let lines = breaks.filter(|at| self.line_ending(bytes.get(*at..).unwrap_or_default()) == 1);
        self.line += lines.count() as u64;
        let start = self.position + 1;
        self.position = start + length + 1;
        Ok((start..start + length, quoting))
    }
}

/// None if a text is not UTF-8.
fn export_cell(
    syntax: Escapes,
    raw: &[u8],
    is_quoted: bool,
    is_binary: bool,
) -> Option<CsvCell<'_>> {
    let (text, quoted) = if !is_quoted && raw == escapes::NULL.as_bytes() {
        (Cow::Borrowed(escapes::NULL), false)
    } else {
        match syntax.unescape(raw) {
            bytes if is_binary => (Cow::Owned(escapes::hex(&bytes)), true),
            Cow::Borrowed(bytes) => (Cow::Borrowed(std::str::from_utf8(bytes).ok()?), is_quoted),
            Cow::Owned(bytes) => (Cow::Owned(String::from_utf8(bytes).ok()?), true),
        }
    };
    Some(CsvCell { text, quoted })
}

fn unescape(text: &str) -> String {
    let parts: Vec<String> = text
        .split("\\\\")
        .map(|part| part.replace("\\\"", "\""))
        .collect();
    parts.join("\\")
}
