//! Inputs cut into chunks of whole records, so that decoding can go on in parallel.

use std::collections::VecDeque;
use std::io::Read;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use bytes::Bytes;
use tidegate_change::temp_rows::HeldRows;
use tidegate_change::{Code, Error, Result};

use crate::flat::{CsvLayout, Header};
use crate::input::{FileFormat, Input, Opened, identify, unreadable, untold};
use crate::parquet_file::{GroupRows, ParquetCutter, ParquetFile};
use crate::paths::{PathValue, path_values};
use crate::plan::{DecodePlan, Envelope};
use crate::syntax::csv::CsvRecords;
use crate::syntax::frames::{BrokenArray, Context, frame, plain_lines};

pub(crate) mod parts;
pub(crate) mod profile;
mod rest;

/// Bytes of text in a chunk, about.
const CHUNK_BYTES: usize = 8 << 20;
/// Longest line or CSV record.
const RECORD_BYTES_MAX: usize = 64 << 20;
/// Lines at a chunk's end that are searched for the first half of a key change.
const PAIR_LINES: usize = 4;

/// A part of an input: whole records with their place.
#[derive(Debug)]
pub struct Chunk {
    pub(crate) name: Arc<str>,
    pub(crate) content: Content,
    pub(crate) first_row: u64,
    pub(crate) first_line: u64,
    /// For JSON that was rewritten as lines: the file line of each, relative to `first_line`.
    line_offsets: Option<Arc<[u64]>>,
    /// The values of the file's partition directories.
    pub(crate) path: Arc<[PathValue]>,
}

/// The line in the file of each line of a chunk.
#[derive(Clone, Debug)]
pub(crate) struct LineNumbers {
    first: u64,
    offsets: Option<Arc<[u64]>>,
    next: usize,
}

impl Iterator for LineNumbers {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let offset = match &self.offsets {
            Some(offsets) => *offsets.get(self.next)?,
            None => self.next as u64,
        };
        self.next += 1;
        Some(self.first + offset)
    }
}

#[derive(Debug)]
pub(crate) enum Content {
    Lines(Bytes),
    /// Lines whose rows are text in a record.
    Records(Bytes),
    Csv {
        header: Arc<CsvLayout>,
        bytes: Bytes,
    },
    Parquet {
        file: ParquetFile,
        rows: GroupRows,
    },
    Arrow(RecordBatch),
}

impl Chunk {
    pub(crate) fn lines(&self) -> LineNumbers {
        LineNumbers {
            first: self.first_line,
            offsets: self.line_offsets.clone(),
            next: 0,
        }
    }

    /// Number of the first record in the file, from 0.
    #[must_use]
    pub fn first_row(&self) -> u64 {
        self.first_row
    }

    /// Bytes of text that the chunk holds; 0 where it only points into a file.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match &self.content {
            Content::Lines(bytes) | Content::Records(bytes) | Content::Csv { bytes, .. } => {
                bytes.len()
            }
            Content::Parquet { .. } | Content::Arrow(_) => 0,
        }
    }
}

/// The chunks of an input, in order.
pub struct Chunks {
    name: Arc<str>,
    path: Arc<[PathValue]>,
    cutter: Cutter,
    row: u64,
    line: u64,
    failed: bool,
    /// The number of the first record that is yielded.
    first_row: u64,
    /// Whether it is text that can be read from any offset.
    is_verbatim: bool,
    /// Bytes of the input that were taken.
    taken: Arc<AtomicU64>,
}

enum Cutter {
    Lines {
        text: TextCutter,
        envelope: Envelope,
        are_records: bool,
    },
    Csv {
        text: TextCutter,
        /// None for a file without records.
        header: Option<Arc<CsvLayout>>,
    },
    Parquet(ParquetCutter),
    Held {
        batches: std::vec::IntoIter<RecordBatch>,
        /// The average size of a batch.
        batch_bytes: u64,
    },
    Arrow(Box<StreamReader<std::io::Take<Box<dyn Read + Send>>>>),
}

impl std::fmt::Debug for Chunks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chunks")
            .field("name", &self.name)
            .field("row", &self.row)
            .finish()
    }
}

/// Opens an input of a table's source; `name` is its name in messages and in `_source_file`.
///
/// Memory holds a chunk, never the input: a Parquet file that must be unpacked first goes to a nameless
/// file in `scratch` if it is large.
///
/// # Errors
/// `UNSUPPORTED` for a kind of file that this build does not read; `INVALID_RECORD` for a file that
/// contradicts its format; `IO` or `STORAGE_FULL` when it cannot be read or unpacked;
/// `RESOURCE_EXHAUSTED` when it must be unpacked and there is no `scratch`.
pub fn open(
    plan: &DecodePlan,
    format: Option<FileFormat>,
    name: &str,
    input: Input,
    scratch: Option<&Path>,
) -> Result<Chunks> {
    open_with(
        plan,
        format,
        name,
        input,
        scratch,
        (path_values(name, None), None),
    )
}

/// Like [`open`], for a local file. Partition directories above `name` fill columns too.
///
/// # Errors
/// As [`open`].
pub fn open_path(
    plan: &DecodePlan,
    format: Option<FileFormat>,
    name: &str,
    path: &Path,
    scratch: Option<&Path>,
) -> Result<Chunks> {
    let input = Input::File(std::fs::File::open(path).map_err(|e| Error::io(name, e))?);
    open_with(
        plan,
        format,
        name,
        input,
        scratch,
        (path_values(name, Some(path)), None),
    )
}

/// Like [`open`], for rows that are in memory.
///
/// # Errors
/// As [`open`] for an Arrow stream.
pub fn open_rows(plan: &DecodePlan, name: &str, rows: &HeldRows) -> Result<Chunks> {
    plan.check_kind(FileFormat::Arrow)?;
    Ok(Chunks {
        taken: Arc::default(),
        name: name.into(),
        cutter: Cutter::Held {
            batches: rows.batches.clone().into_iter(),
            batch_bytes: (rows.bytes / rows.batches.len().max(1)) as u64,
        },
        row: 0,
        line: 1,
        path: Vec::new().into(),
        failed: false,
        first_row: 0,
        is_verbatim: false,
    })
}

fn open_with(
    plan: &DecodePlan,
    format: Option<FileFormat>,
    name: &str,
    input: Input,
    scratch: Option<&Path>,
    (path, row_groups): (Vec<PathValue>, Option<Range<usize>>),
) -> Result<Chunks> {
    let (mut line, mut is_verbatim) = (1, false);
    let mut taken = Arc::new(AtomicU64::new(0));
    let cutter = match identify(format, name, input, scratch, plan.files.encoding)? {
        Opened::Text(opened) => {
            (taken, is_verbatim) = (opened.taken, opened.is_verbatim);
            let mut text = TextCutter::new(opened.reader);
            match opened.format {
                FileFormat::Csv => {
                    plan.check_kind(FileFormat::Csv)
                        .map_err(|e| e.context(name))?;
                    let header =
                        text.header(plan.of_rows(), name, &path, opened.is_guessed, &mut line);
                    let header = header.map_err(|e| e.context(format!("{name} line {line}")))?;
                    Cutter::Csv { text, header }
                }
                format => Cutter::Lines {
                    text,
                    envelope: plan.envelope,
                    are_records: format == FileFormat::Records,
                },
            }
        }
        Opened::Arrow(input) => {
            plan.check_kind(FileFormat::Arrow)?;
            // The limit only counts the bytes read.
            let reader = StreamReader::try_new(input.take(u64::MAX), None);
            Cutter::Arrow(Box::new(reader.map_err(unreadable_upload)?))
        }
        Opened::Parquet(input) => {
            let cutter = plan.check_kind(FileFormat::Parquet);
            let cutter = cutter.and_then(|()| ParquetCutter::new(input, row_groups));
            Cutter::Parquet(cutter.map_err(|e| e.context(name))?)
        }
    };
    Ok(Chunks {
        taken,
        name: name.into(),
        cutter,
        row: 0,
        line,
        path: path.into(),
        failed: false,
        first_row: 0,
        is_verbatim,
    })
}

fn unreadable_upload(error: ArrowError) -> Error {
    Error::new(Code::Io, "failed to read the spooled upload").with_source(error)
}

impl Iterator for Chunks {
    type Item = Result<Chunk>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let next = self
            .cut_rest()
            .map_err(|e| e.context(format!("{} line {}", self.name, self.line)));
        self.failed = next.is_err();
        next.transpose()
    }
}

impl Chunks {
    /// The same chunks, or fewer larger ones where these are cheaper to decode: so that each of so many readers gets
    /// one, and none decodes to more than these bytes, about.
    #[must_use]
    pub fn for_readers(mut self, readers: usize, decoded_bytes_max: u64) -> Self {
        if let Cutter::Parquet(cutter) = &mut self.cutter {
            cutter.allow(decoded_bytes_max, readers);
        }
        self
    }

    /// Bytes of the input that were taken so far, compressed as they are; for progress.
    #[must_use]
    pub fn bytes_taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    fn cut(&mut self) -> Result<Option<Chunk>> {
        match &mut self.cutter {
            Cutter::Lines {
                text,
                envelope,
                are_records,
            } => {
                let pairs = *envelope == Envelope::Debezium;
                let Some(piece) = text.json(pairs, &mut self.line)? else {
                    return Ok(None);
                };
                let rows = piece.records + if pairs { piece.blank } else { 0 };
                let bytes = if rows == 0 { Bytes::new() } else { piece.bytes };
                // An envelope's decoder knows records by itself.
                let content = match *are_records && !pairs {
                    true => Content::Records(bytes),
                    false => Content::Lines(bytes),
                };
                Ok(Some(Chunk {
                    line_offsets: piece.line_offsets,
                    ..self.chunk(content, rows, piece.lines)
                }))
            }
            Cutter::Csv { header: None, .. } => Ok(None),
            Cutter::Csv {
                text,
                header: Some(header),
            } => {
                let header = Arc::clone(header);
                let Some(Piece {
                    bytes,
                    records,
                    lines,
                    ..
                }) = text.csv(&header)?
                else {
                    return Ok(None);
                };
                Ok(Some(self.chunk(
                    Content::Csv { header, bytes },
                    records,
                    lines,
                )))
            }
            Cutter::Held {
                batches,
                batch_bytes,
            } => {
                let Some(batch) = batches.next() else {
                    return Ok(None);
                };
                self.taken.fetch_add(*batch_bytes, Ordering::Relaxed);
                let rows = batch.num_rows() as u64;
                Ok(Some(self.chunk(Content::Arrow(batch), rows, rows)))
            }
            Cutter::Arrow(reader) => {
                let batch = reader.next().transpose().map_err(unreadable_upload)?;
                self.taken
                    .store(u64::MAX - reader.get_ref().limit(), Ordering::Relaxed);
                let rows = batch.as_ref().map_or(0, RecordBatch::num_rows) as u64;
                Ok(batch.map(|batch| self.chunk(Content::Arrow(batch), rows, rows)))
            }
            Cutter::Parquet(cutter) => {
                let Some((file, rows, bytes)) = cutter.next() else {
                    return Ok(None);
                };
                self.taken.fetch_add(bytes, Ordering::Relaxed);
                let count = u64::try_from(rows.count).unwrap_or(u64::MAX);
                Ok(Some(self.chunk(
                    Content::Parquet { file, rows },
                    count,
                    count,
                )))
            }
        }
    }

    fn chunk(&mut self, content: Content, rows: u64, lines: u64) -> Chunk {
        let chunk = Chunk {
            name: Arc::clone(&self.name),
            content,
            first_row: self.row,
            first_line: self.line,
            line_offsets: None,
            path: Arc::clone(&self.path),
        };
        self.row += rows;
        self.line += lines;
        chunk
    }
}

/// Complete records of a text.
#[derive(Default)]
struct Piece {
    bytes: Bytes,
    records: u64,
    blank: u64,
    /// Lines of the file that they span.
    lines: u64,
    line_offsets: Option<Arc<[u64]>>,
}

/// Reads text and cuts it at the end of a record.
struct TextCutter {
    reader: Box<dyn Read + Send>,
    rest: Vec<u8>,
    /// The buffers of earlier chunks, oldest first; each is reused once its chunk is dropped.
    lent: VecDeque<Bytes>,
    context: Context,
    /// Bytes that were read, including those in `rest`.
    read: u64,
    started: bool,
    ended: bool,
}

impl TextCutter {
    fn new(reader: Box<dyn Read + Send>) -> Self {
        Self {
            reader,
            rest: Vec::new(),
            lent: VecDeque::new(),
            context: Context::Start,
            read: 0,
            started: false,
            ended: false,
        }
    }

    /// Consumes the lines up to the first CSV data record, and adds them to `line`.
    fn header(
        &mut self,
        plan: &DecodePlan,
        name: &str,
        path: &[PathValue],
        is_guessed: bool,
        line: &mut u64,
    ) -> Result<Option<Arc<CsvLayout>>> {
        self.fill(CHUNK_BYTES)?;
        let header = Header::find(plan, name, &self.rest, path)?;
        if !self.ended
            && header
                .as_ref()
                .is_none_or(|header| header.data.position() == self.rest.len())
        {
            return Err(Error::new(
                Code::ResourceExhausted,
                "no complete CSV header in the first 8 MiB",
            ));
        }
        let Some(header) = header else {
            return Ok(None);
        };
        *line = 1 + header.line;
        if is_guessed && header.is_single() {
            return Err(untold());
        }
        let layout = header.layout(plan, path)?;
        *line = 1 + header.data.lines();
        let consumed = header.data.position();
        self.rest.drain(..consumed);
        Ok(Some(Arc::new(layout)))
    }

    fn csv(&mut self, layout: &CsvLayout) -> Result<Option<Piece>> {
        self.fill(CHUNK_BYTES)?;
        while !self.rest.is_empty() {
            let extent = CsvRecords::extent(&self.rest, layout.dialect, self.ended);
            if extent.bytes > 0 {
                let bytes = self.take(extent.bytes);
                return Ok(Some(Piece {
                    bytes,
                    records: extent.records,
                    lines: extent.lines,
                    ..Piece::default()
                }));
            }
            self.grow().map_err(|e| match self.rest.contains(&b'\n') {
                true => e.with_hint("check this record for a missing closing quote"),
                false => e,
            })?;
        }
        Ok(None)
    }

    /// JSON with one record per line; with `pairs`, the halves of a key change stay together.
    fn json(&mut self, pairs: bool, line: &mut u64) -> Result<Option<Piece>> {
        self.fill(CHUNK_BYTES)?;
        while !self.rest.is_empty() {
            let end = if self.ended {
                self.rest.len()
            } else {
                line_boundary(&self.rest, pairs)
            };
            let whole = self
                .rest
                .get(..end)
                .filter(|_| end > 0 && self.context != Context::Array);
            if let Some((lines, blank)) = whole.and_then(plain_lines) {
                if lines > blank {
                    self.context = Context::Records;
                }
                return Ok(Some(Piece {
                    bytes: self.take(end),
                    records: lines - blank,
                    blank,
                    lines,
                    line_offsets: None,
                }));
            }
            let mut frames =
                frame(&self.rest, self.context, self.ended).map_err(|BrokenArray(at)| {
                    *line += at;
                    Error::new(
                        Code::InvalidRecord,
                        "the JSON array is malformed, truncated or nested too deeply",
                    )
                })?;
            if !self.ended {
                frames.text.truncate(line_boundary(&frames.text, pairs));
            }
            let (count, blank) = (
                memchr::memchr_iter(b'\n', &frames.text).count(),
                count_blank(&frames.text),
            );
            let end = frames.starts.get(count).copied().unwrap_or(frames.end);
            self.context = end.context;
            self.rest.drain(..end.offset);
            if count > 0 {
                return Ok(Some(Piece {
                    bytes: frames.text.into(),
                    records: count as u64 - blank,
                    blank,
                    lines: end.line,
                    line_offsets: Some(frames.starts.iter().map(|start| start.line).collect()),
                }));
            }
            *line += end.line;
            self.grow()?;
        }
        match self.context {
            Context::Array => Err(Error::new(
                Code::InvalidRecord,
                "the JSON array is truncated",
            )),
            Context::Start | Context::Records => Ok(None),
        }
    }

    fn take(&mut self, bytes: usize) -> Bytes {
        let free = self
            .lent
            .iter()
            .position(Bytes::is_unique)
            .and_then(|at| self.lent.remove(at));
        let mut tail = free.map(Vec::from).unwrap_or_default();
        tail.clear();
        tail.extend(self.rest.drain(bytes..));
        let chunk = Bytes::from(std::mem::replace(&mut self.rest, tail));
        self.lent.push_back(chunk.clone());
        chunk
    }

    /// Reads more, because the buffer holds no complete record.
    fn grow(&mut self) -> Result<()> {
        if self.rest.len() >= RECORD_BYTES_MAX {
            return Err(Error::new(
                Code::ResourceExhausted,
                "a record exceeds the limit of 64 MiB",
            ));
        }
        self.fill(
            self.rest
                .len()
                .saturating_mul(2)
                .clamp(CHUNK_BYTES, RECORD_BYTES_MAX),
        )
    }

    fn fill(&mut self, wanted: usize) -> Result<()> {
        let missing = wanted.saturating_sub(self.rest.len());
        if self.ended || missing == 0 {
            return Ok(());
        }
        self.rest.reserve(missing);
        let limit = u64::try_from(missing).unwrap_or(u64::MAX);
        let read = self.reader.by_ref().take(limit).read_to_end(&mut self.rest);
        let read = read.map_err(unreadable)?;
        self.ended = read < missing;
        self.read += read as u64;
        if !self.started {
            self.started = true;
            if self.rest.starts_with(b"\xef\xbb\xbf") {
                self.rest.drain(..3);
            }
        }
        Ok(())
    }
}

/// The end of the last whole line; with `pairs` not between the halves of a key change, which only
/// their place ties together once a sink has dropped the headers.
fn line_boundary(bytes: &[u8], pairs: bool) -> usize {
    let end = memchr::memrchr(b'\n', bytes).map_or(0, |last| last + 1);
    if !pairs {
        return end;
    }
    let mut cut = end;
    for _ in 0..PAIR_LINES {
        let head = bytes.get(..cut.saturating_sub(1)).unwrap_or_default();
        let start = head
            .iter()
            .rposition(|b| *b == b'\n')
            .map_or(0, |last| last + 1);
        let line = bytes.get(start..cut).unwrap_or_default();
        if contains(line, &[b"\"op\"", b":", b"\"d\""]) {
            return if start > 0 { start } else { end };
        }
        let null = line.trim_ascii().len() <= 4
            || line.len() < 4096 && contains(line, &[b":", b"null", b"}"]);
        if !null || start == 0 {
            break;
        }
        cut = start;
    }
    end
}

/// Whether a line holds these parts of JSON one after the other, with or without space between them.
fn contains(line: &[u8], parts: &[&[u8]]) -> bool {
    (0..line.len()).any(|start| {
        let mut rest = line.get(start..).unwrap_or_default();
        parts.iter().all(|part| match rest.strip_prefix(*part) {
            Some(after) => {
                rest = after.trim_ascii_start();
                true
            }
            None => false,
        })
    })
}

fn count_blank(bytes: &[u8]) -> u64 {
    let lines = bytes.split_inclusive(|b| *b == b'\n');
    u64::try_from(lines.filter(|line| line.trim_ascii().is_empty()).count()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halves_of_a_key_change_stay_in_one_chunk() {
        let first = "{\"op\":\"c\"}\n";
        for (delete, null) in [
            ("{\"op\":\"d\"}\n", "null\n"),
            ("{\"op\": \"d\"}\n", "{\"key\": 1, \"value\": null}\n"),
            ("{ \"op\" : \"d\" }\n", "{\"value\" : null }\n"),
        ] {
            let text = format!("{first}{delete}{null}{{\"op\"");
            assert_eq!(line_boundary(text.as_bytes(), true), first.len(), "{text}");
        }
        let text = format!("{first}{first}");
        assert_eq!(line_boundary(text.as_bytes(), true), text.len());
    }
}
