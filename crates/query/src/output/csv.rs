//! CSV by RFC 4180, in the form that `apply` reads back.

use std::fmt;

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::Schema;
use tidegate_change::Result;
use tidegate_change::json::Encoder;

use super::{Output, RowWriter, failed};

/// Text that is gathered before it is written, bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// Writes a header and a record a row.
pub(super) struct CsvWriter {
    output: Output,
    escapes_formulas: bool,
    escaped_cells: u64,
}

impl CsvWriter {
    pub(super) fn new(schema: &Schema, mut output: Output, escapes_formulas: bool) -> Result<Self> {
        let mut header = Vec::new();
        let mut escaped_cells = 0;
        for (position, field) in schema.fields().iter().enumerate() {
            if position > 0 {
                header.push(b',');
            }
            let mut name = field.name().as_bytes().to_vec();
            if escapes_formulas && is_formula(&name) {
                name.insert(0, b'\'');
                escaped_cells += 1;
            }
            write_cell(&name, &mut header);
        }
        header.extend_from_slice(b"\n");
        output.write_all(&header).map_err(failed)?;
        Ok(Self {
            output,
            escapes_formulas,
            escaped_cells,
        })
    }
}

impl RowWriter for CsvWriter {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let columns = batch
            .columns()
            .iter()
            .map(|column| Ok((column.logical_nulls(), Encoder::new(column)?)))
            .collect::<Result<Vec<_>>>()?;
        let (mut text, mut cell) = (Vec::with_capacity(CHUNK_BYTES + 4096), Vec::new());
        for row in 0..batch.num_rows() {
            for (position, (nulls, encoder)) in columns.iter().enumerate() {
                if position > 0 {
                    text.push(b',');
                }
                if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
                    cell.clear();
                    encoder.write_text(row, &mut cell);
                    if self.escapes_formulas && is_formula(&cell) {
                        cell.insert(0, b'\'');
                        self.escaped_cells += 1;
                    }
                    write_cell(&cell, &mut text);
                }
            }
            text.push(b'\n');
            if text.len() >= CHUNK_BYTES {
                self.output.write_all(&text).map_err(failed)?;
                text.clear();
            }
        }
        self.output.write_all(&text).map_err(failed)
    }

    fn flush(&mut self) -> Result<()> {
        self.output.flush().map_err(failed)
    }

    fn take_escaped_cells(&mut self) -> u64 {
        std::mem::take(&mut self.escaped_cells)
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        self.flush()
    }
}

/// Whether a spreadsheet would run a cell.
///
/// It also evaluates text that starts with `+`, `-` or `@`, but that can do harm only with a call or a link. Numbers, phone
/// numbers such as `+1 (555) 0100` and handles such as `@ann` therefore stay exact.
fn is_formula(cell: &[u8]) -> bool {
    match cell.trim_ascii_start() {
        [b'=', ..] => true,
        [b'+' | b'-' | b'@', rest @ ..] => has_call(rest) || has_link(rest),
        _ => false,
    }
}

/// Whether a parenthesis follows a name, as in `SUM(`, `LOG10 (` or `СУММ(`.
fn has_call(text: &[u8]) -> bool {
    let mut starts = text.split(|byte| *byte == b'(').rev().skip(1);
    starts.any(|start| {
        let mut bytes = start.trim_ascii_end().iter().rev();
        bytes
            .find(|byte| !matches!(byte, b'0'..=b'9' | b'.' | b'_'))
            .is_some_and(|byte| byte.is_ascii_alphabetic() || !byte.is_ascii())
    })
}

/// Whether it refers to another program or file, as in `program|topic!item` or `[book]sheet!A1`.
fn has_link(text: &[u8]) -> bool {
    let mut parts = text.split(|byte| *byte == b'!');
    let has_program = parts.next().is_some_and(|start| start.contains(&b'|'));
    parts.any(|item| has_program || item.first().is_some_and(|byte| !byte.is_ascii_whitespace()))
}

/// A value: quoted where it is empty (an unquoted empty cell is NULL) or holds what separates.
fn write_cell(value: &[u8], text: &mut Vec<u8>) {
    let needs_quotes = value.is_empty()
        || value
            .iter()
            .any(|byte| matches!(byte, b',' | b'"' | b'\n' | b'\r'));
    if !needs_quotes {
        text.extend_from_slice(value);
        return;
    }
    text.push(b'"');
    for byte in value {
        if *byte == b'"' {
            text.push(b'"');
        }
        text.push(*byte);
    }
    text.push(b'"');
}

impl fmt::Debug for CsvWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CsvWriter").finish_non_exhaustive()
    }
}
