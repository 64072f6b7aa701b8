//! Splits a large file into parts that different machines decode, with the same records and numbers as one reader.
//!
//! Parquet is split by row group and an Arrow stream by batch. Uncompressed CSV and JSON lines are split by byte range,
//! after their records are counted. A count guesses that its range starts after a newline, which is wrong inside a quoted
//! CSV value. It is valid only if it starts where the valid count before it ends; the caller repeats the others.

use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use arrow::ipc::reader::StreamReader;
use arrow::ipc::{MessageHeader, root_as_message};
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};

use super::{
    CHUNK_BYTES, Chunks, Cutter, RECORD_BYTES_MAX, TextCutter, line_boundary, open_with,
    unreadable_upload,
};
use crate::input::{FileFormat, Input};
use crate::parquet_file::ParquetFile;
use crate::paths::path_values;
use crate::plan::{DecodePlan, Envelope};
use crate::syntax::csv::CsvRecords;
use crate::syntax::frames::plain_lines;

/// Bytes at the start of a text file that decide its format, its header and its dialect.
pub const HEAD_BYTES: u64 = CHUNK_BYTES as u64;
/// Bytes before a range that are searched for the end of a line.
const LOOKBACK_BYTES: u64 = 64 << 10;
/// Bytes at the start of a Parquet file that identify it.
const SIGNATURE_BYTES: u64 = 512;
/// Bytes of text that are counted at a time, which fit in the CPU's cache.
const COUNT_BYTES: u64 = 1 << 20;

/// A file or bytes in memory, with what [`crate::open`] needs to know.
#[derive(Debug)]
pub struct NamedInput<'a> {
    /// Its name in messages and in `_source_file`.
    pub name: &'a str,
    /// Its format, if the user specified one.
    pub format: Option<FileFormat>,
    /// The path whose directories may fill partition columns.
    pub path: Option<&'a Path>,
    /// Its size.
    pub bytes: u64,
    /// Its content. Only the ranges that an operation names need to be present.
    pub input: Input,
}

/// Consecutive records of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePart {
    /// The bytes that hold them.
    pub bytes: Range<u64>,
    /// Other bytes that decoding reads: the header or the footer.
    pub shared: Vec<Range<u64>>,
    /// The number of the first record, from 0.
    pub first_row: u64,
    /// The number of the first line, from 1.
    pub first_line: u64,
    /// Set for Parquet.
    pub row_groups: Option<Range<usize>>,
}

/// How a file can be split.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileOutline {
    /// It cannot: it is compressed, transcoded or invalid.
    Whole,
    /// Into these parts.
    Parts(Vec<FilePart>),
    /// By [`count_text`].
    Text {
        /// The offset of the first record.
        start: u64,
        /// Its line.
        first_line: u64,
        /// Describes how records end. Counts stay valid for another plan that has the same outline.
        framing: String,
    },
}

/// The messages of an Arrow stream.
#[derive(Clone, Debug, Default)]
pub struct StreamLayout {
    /// The bytes of its schema.
    pub schema: Vec<Range<u64>>,
    /// The bytes and rows of each batch.
    pub batches: Vec<(Range<u64>, u64)>,
}

impl StreamLayout {
    /// The stream in parts of about `part_bytes`.
    #[must_use]
    pub fn outline(&self, part_bytes: u64) -> FileOutline {
        let parts = grouped(&self.batches, part_bytes, &self.schema).into_iter();
        FileOutline::Parts(parts.map(|(_, part)| part).collect())
    }
}

/// A range of text whose records are counted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextRange {
    /// The records that end in these bytes.
    pub bytes: Range<u64>,
    /// Whether a record is known to start at the first byte.
    pub is_exact: bool,
}

/// The records that end in a range of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextCount {
    /// The offset at which the first was assumed to start.
    pub start: u64,
    /// The offset after the last; None if the text cannot be split from `start`.
    pub end: Option<u64>,
    /// Records.
    pub rows: u64,
    /// Lines.
    pub lines: u64,
}

impl TextRange {
    /// The bytes that counting reads, apart from the file's head.
    #[must_use]
    pub fn needed(&self) -> Range<u64> {
        match self.is_exact {
            true => self.bytes.clone(),
            false => self.bytes.start.saturating_sub(LOOKBACK_BYTES)..self.bytes.end,
        }
    }
}

impl NamedInput<'_> {
    fn failed(&self, error: io::Error) -> Error {
        Error::io(self.name, error)
    }

    fn shared_input(&self) -> Result<Input> {
        let input = self.input.share().map_err(|e| self.failed(e))?;
        input.ok_or_else(|| self.failed(io::ErrorKind::NotSeekable.into()))
    }

    /// Appends a range of the bytes.
    fn read(&self, range: Range<u64>, to: &mut Vec<u8>) -> Result<()> {
        to.reserve(usize::try_from(range.end - range.start).unwrap_or_default());
        let section = self.input.section(range, &Arc::default());
        let read = section.and_then(|mut section| section.read_to_end(to));
        read.map(drop).map_err(|e| self.failed(e))
    }

    fn open(&self, plan: &DecodePlan, row_groups: Option<Range<usize>>) -> Result<Chunks> {
        let place = (path_values(self.name, self.path), row_groups);
        open_with(
            plan,
            self.format,
            self.name,
            self.shared_input()?,
            None,
            place,
        )
    }
}

/// The footer of a file of so many bytes that ends with these eight; None unless it is Parquet.
#[must_use]
pub fn footer_of(tail: &[u8], bytes: u64) -> Option<Range<u64>> {
    let length = tail.strip_suffix(b"PAR1")?.last_chunk()?;
    Some(bytes.checked_sub(8 + u64::from(u32::from_le_bytes(*length)))?..bytes)
}

/// Finds how a file splits into parts of about `part_bytes`. Reads its head and its footer, or all of an Arrow stream's
/// message headers.
///
/// # Errors
/// As [`crate::open`].
pub fn outline(plan: &DecodePlan, file: &NamedInput<'_>, part_bytes: u64) -> Result<FileOutline> {
    if plan.skips_file(file.name) {
        return Ok(FileOutline::Whole);
    }
    let (mut head, mut tail) = (Vec::new(), Vec::new());
    file.read(0..4, &mut head)?;
    file.read(file.bytes.saturating_sub(8)..file.bytes, &mut tail)?;
    if file.format == Some(FileFormat::Arrow) {
        return arrow_outline(file, part_bytes);
    }
    if let Some(footer) = footer_of(&tail, file.bytes).filter(|_| head == b"PAR1") {
        let groups = ParquetFile::open(file.shared_input()?)?.row_groups();
        let shared = vec![0..SIGNATURE_BYTES.min(file.bytes), footer];
        let parts = grouped(&groups, part_bytes, &shared);
        let part = |(row_groups, part)| FilePart {
            row_groups: Some(row_groups),
            ..part
        };
        return Ok(FileOutline::Parts(parts.into_iter().map(part).collect()));
    }
    if head.starts_with(&[0x1f, 0x8b]) || head == [0x28, 0xb5, 0x2f, 0xfd] {
        return Ok(FileOutline::Whole);
    }
    let mut chunks = file.open(plan, None)?;
    let (text, framing) = match &mut chunks.cutter {
        Cutter::Lines { text, envelope, .. } => (text, format!("{envelope:?}")),
        Cutter::Csv {
            text,
            header: Some(header),
        } => (text, format!("{:?}", header.dialect)),
        _ => return Ok(FileOutline::Whole),
    };
    // This skips a byte order mark.
    text.fill(4)?;
    Ok(match chunks.is_verbatim {
        true => FileOutline::Text {
            start: text.read - text.rest.len() as u64,
            first_line: chunks.line,
            framing,
        },
        false => FileOutline::Whole,
    })
}

/// Joins consecutive units, each with its bytes and rows. Returns the units of each part too.
fn grouped(
    units: &[(Range<u64>, u64)],
    part_bytes: u64,
    shared: &[Range<u64>],
) -> Vec<(Range<usize>, FilePart)> {
    let (mut parts, mut first_row) = (Vec::<(Range<usize>, FilePart)>::new(), 0u64);
    for (number, (bytes, rows)) in units.iter().enumerate() {
        match parts.last_mut() {
            Some((own, part)) if bytes.end.saturating_sub(part.bytes.start) <= part_bytes => {
                own.end = number + 1;
                part.bytes = part.bytes.start.min(bytes.start)..part.bytes.end.max(bytes.end);
            }
            Some(_) | None => {
                let part = FilePart {
                    bytes: bytes.clone(),
                    shared: shared.to_vec(),
                    first_row,
                    first_line: first_row.saturating_add(1),
                    row_groups: None,
                };
                parts.push((number..number + 1, part));
            }
        }
        first_row = first_row.saturating_add(*rows);
    }
    parts
}

/// Walks the messages of a stream. One with dictionaries is not split.
fn arrow_outline(file: &NamedInput<'_>, part_bytes: u64) -> Result<FileOutline> {
    let (mut at, mut schema, mut batches) = (0, Vec::new(), Vec::new());
    while at < file.bytes {
        let (mut prefix, mut header) = (Vec::new(), Vec::new());
        file.read(at..at + 8, &mut prefix)?;
        let length = prefix
            .strip_prefix(&[0xff; 4])
            .and_then(<[u8]>::first_chunk);
        let Some(length) = length.map(|length| u64::from(u32::from_le_bytes(*length))) else {
            return Ok(FileOutline::Whole);
        };
        if length == 0 {
            break;
        }
        file.read(at + 8..(at + 8 + length).min(file.bytes), &mut header)?;
        let Ok(message) = root_as_message(&header) else {
            return Ok(FileOutline::Whole);
        };
        let end = (at + 8 + length).saturating_add(message.bodyLength().unsigned_abs());
        match message.header_as_record_batch() {
            Some(batch) => batches.push((at..end, batch.length().unsigned_abs())),
            None if message.header_type() == MessageHeader::Schema => schema.push(at..end),
            None => return Ok(FileOutline::Whole),
        }
        at = end;
    }
    Ok(StreamLayout { schema, batches }.outline(part_bytes))
}

/// Counts the records that end in a range of a file whose outline is text.
///
/// # Errors
/// As [`crate::open`].
pub fn count_text(
    plan: &DecodePlan,
    file: &NamedInput<'_>,
    range: &TextRange,
) -> Result<TextCount> {
    let cutter = file.open(plan, None)?.cutter;
    let pairs = matches!(
        cutter,
        Cutter::Lines {
            envelope: Envelope::Debezium,
            ..
        }
    );
    let (needed, mut buffer) = (range.needed(), Vec::new());
    file.read(needed.start..range.bytes.start, &mut buffer)?;
    let skipped = line_boundary(&buffer, pairs);
    buffer.drain(..skipped);
    let start = needed.start + skipped as u64;
    let mut count = TextCount {
        start,
        end: None,
        rows: 0,
        lines: 0,
    };
    let mut read = range.bytes.start;
    while read < range.bytes.end {
        // A long record doubles the buffer, so that it is scanned only a few times.
        let end = (read + COUNT_BYTES.max(buffer.len() as u64)).min(range.bytes.end);
        file.read(std::mem::replace(&mut read, end)..end, &mut buffer)?;
        let complete = complete_records(&cutter, &buffer, read == file.bytes);
        let Some((bytes, rows, lines)) = complete else {
            return Ok(count);
        };
        buffer.drain(..bytes);
        (count.rows, count.lines) = (count.rows + rows, count.lines + lines);
        if buffer.len() >= RECORD_BYTES_MAX {
            return Ok(count);
        }
    }
    count.end = Some(read - buffer.len() as u64);
    Ok(count)
}

/// The bytes, records and lines of the complete records in a buffer; None for JSON that is not one record a line.
fn complete_records(cutter: &Cutter, buffer: &[u8], is_last: bool) -> Option<(usize, u64, u64)> {
    match cutter {
        Cutter::Csv { header, .. } => {
            let extent = CsvRecords::extent(buffer, header.as_ref()?.dialect, is_last);
            Some((extent.bytes, extent.records, extent.lines))
        }
        Cutter::Lines { envelope, .. } => {
            let pairs = *envelope == Envelope::Debezium;
            let end = match is_last {
                true => buffer.len(),
                false => line_boundary(buffer, pairs),
            };
            let (lines, blank) = plain_lines(buffer.get(..end)?)?;
            Some((end, if pairs { lines } else { lines - blank }, lines))
        }
        Cutter::Parquet(_) | Cutter::Arrow(_) | Cutter::Held { .. } => None,
    }
}

/// Like [`crate::open`], for a part of a file, or for all of it.
///
/// # Errors
/// As [`crate::open`].
pub fn open_part(
    plan: &DecodePlan,
    file: NamedInput<'_>,
    part: Option<&FilePart>,
    scratch: Option<&Path>,
) -> Result<Chunks> {
    let Some(part) = part else {
        let place = (path_values(file.name, file.path), None);
        return open_with(plan, file.format, file.name, file.input, scratch, place);
    };
    let mut chunks = file.open(plan, part.row_groups.clone())?;
    (chunks.row, chunks.line, chunks.taken) = (part.first_row, part.first_line, Arc::default());
    let section = |range: &Range<u64>| {
        let section = file.input.section(range.clone(), &chunks.taken);
        section.map_err(|e| file.failed(e))
    };
    match &mut chunks.cutter {
        Cutter::Lines { text, .. } | Cutter::Csv { text, .. } => {
            *text = TextCutter {
                started: true,
                ..TextCutter::new(section(&part.bytes)?)
            };
        }
        Cutter::Arrow(reader) => {
            let schema = section(&part.shared.first().cloned().unwrap_or_default())?;
            let stream: Box<dyn Read + Send> = Box::new(schema.chain(section(&part.bytes)?));
            **reader =
                StreamReader::try_new(stream.take(u64::MAX), None).map_err(unreadable_upload)?;
        }
        Cutter::Parquet(_) | Cutter::Held { .. } => {}
    }
    Ok(chunks)
}
