//! Rewrites JSON arrays, pretty-printed objects and concatenated objects as one record per line.
//!
//! JSON Lines input is recognized by [`plain_lines`] and is never copied.

use std::borrow::Cow;
use std::ops::Range;

use crate::scan::{Kind, Scanner};

/// What precedes a position in the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Context {
    /// Nothing, or a complete array. Only here does `[` open an array of records.
    #[default]
    Start,
    /// A record outside any array.
    Records,
    /// An array that is not closed yet.
    Array,
}

/// A position in the input, from which framing can resume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) offset: usize,
    /// Lines before the position.
    pub(crate) line: u64,
    pub(crate) context: Context,
}

/// The complete records at the start of a buffer.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    /// One record per line. A malformed record is kept, for the decoder to reject.
    pub(crate) text: Vec<u8>,
    /// Where each line of `text` starts in the input.
    pub(crate) starts: Vec<Mark>,
    /// The first position that was not consumed.
    pub(crate) end: Mark,
}

/// An array is malformed or truncated at this line, from 0, so its remaining elements cannot be located.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BrokenArray(pub(crate) u64);

/// Where the lines are, without their line feeds. The last one follows the last line feed.
pub(crate) fn line_ranges(bytes: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut start = 0;
    let ends = memchr::memchr_iter(b'\n', bytes).chain([bytes.len()]);
    ends.map(move |end| std::mem::replace(&mut start, end + 1)..end)
}

/// Counts all lines and the blank ones, provided that each other line looks like exactly one record.
pub(crate) fn plain_lines(bytes: &[u8]) -> Option<(u64, u64)> {
    let (mut rest, mut lines, mut blank) = (bytes, 0, 0);
    loop {
        while let [b'\n', after @ ..] = rest {
            (rest, lines, blank) = (after, lines + 1, blank + 1);
        }
        if rest.is_empty() {
            break;
        }
        let end = memchr::memchr(b'\n', rest).map_or(rest.len(), |end| end + 1);
        let (line, after) = rest.split_at(end);
        match line.trim_ascii() {
            [] => blank += 1,
            [b'{', .., b'}'] | b"null" => {}
            _ => return None,
        }
        (rest, lines) = (after, lines + 1);
    }
    let joins_records = |at: usize| {
        let mut after = bytes.get(at + 1..).unwrap_or_default().iter();
        matches!(
            after.find(|b| !matches!(b, b' ' | b'\t' | b'\r')),
            Some(b'{' | b'n')
        )
    };
    (!memchr::memchr_iter(b'}', bytes).any(joins_records)).then_some((lines, blank))
}

/// Frames the complete records. Unless `is_last`, more input may follow the buffer.
pub(crate) fn frame(bytes: &[u8], context: Context, is_last: bool) -> Result<Frames, BrokenArray> {
    // A trailing CR may be the first half of a CRLF.
    let bytes = bytes
        .strip_suffix(b"\r")
        .filter(|_| !is_last)
        .unwrap_or(bytes);
    let text = with_placeholders(bytes);
    let mut framer = Framer {
        bytes,
        text: &text,
        is_last,
        frames: Frames::default(),
    };
    framer.frames.end.context = context;
    while framer.step()? {}
    match framer.frames.end {
        end if is_last && end.context == Context::Array => Err(BrokenArray(end.line)),
        _ => Ok(framer.frames),
    }
}

/// Replaces each byte of invalid UTF-8 with `?`, which preserves offsets.
fn with_placeholders(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Cow::Borrowed(text);
    }
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| '?'));
    }
    Cow::Owned(text)
}

/// Skips spaces, and the marks that tools leave between records: BOM, record separator and Ctrl-Z.
fn skip_padding(text: &str) -> &str {
    text.trim_start_matches([' ', '\t', '\u{feff}', '\x1e', '\x1a'])
}

fn line_end(text: &str) -> Option<usize> {
    memchr::memchr2(b'\n', b'\r', text.as_bytes())
}

fn after_line_ending(text: &str) -> Option<&str> {
    text.strip_prefix("\r\n")
        .or_else(|| text.strip_prefix(['\n', '\r']))
}

struct Framer<'a> {
    bytes: &'a [u8],
    text: &'a str,
    is_last: bool,
    frames: Frames,
}

impl<'a> Framer<'a> {
    /// Consumes a record or punctuation; false when more input is needed.
    fn step(&mut self) -> Result<bool, BrokenArray> {
        let Mark {
            offset, context, ..
        } = self.frames.end;
        let rest = skip_padding(self.text.get(offset..).unwrap_or_default());
        if let Some(after) = after_line_ending(rest) {
            // Some formats write a blank line for a tombstone, so it keeps its record number.
            if context != Context::Array {
                self.emit(rest, rest);
            }
            self.advance(after, context);
            return Ok(true);
        }
        let after = rest.get(1..).unwrap_or_default();
        match (rest.bytes().next(), context) {
            (None, _) => {
                if self.is_last {
                    self.advance(rest, context);
                }
                return Ok(false);
            }
            (Some(b','), Context::Array) => self.advance(after, context),
            (Some(b']'), Context::Array) => {
                if after.is_empty() && !self.is_last {
                    return Ok(false);
                }
                self.advance(after_line_ending(after).unwrap_or(after), Context::Start);
            }
            (Some(b'['), Context::Start)
                if after
                    .trim_start_matches([' ', '\t', '\r', '\n'])
                    .starts_with(['{', ']', 'n']) =>
            {
                self.advance(after, Context::Array);
            }
            _ => return self.record(rest),
        }
        Ok(true)
    }

    fn record(&mut self, rest: &'a str) -> Result<bool, BrokenArray> {
        let mut scanner = Scanner::new(rest);
        let value = scanner.value();
        let after = rest.get(scanner.position()..).unwrap_or_default();
        let next = skip_padding(after);
        let in_array = self.frames.end.context == Context::Array;
        let is_delimited = next.starts_with(['\n', '\r', '{'])
            || next.starts_with("null")
            || (next.is_empty() && self.is_last)
            || (in_array && next.starts_with([',', ']']));
        match value {
            Ok(_) if is_delimited && in_array => {
                self.emit(rest, after);
                self.advance(next, Context::Array);
                return Ok(true);
            }
            Ok(value) if is_delimited && matches!(value.kind(), Kind::Object | Kind::Null) => {
                self.emit(rest, after);
                self.advance(after_line_ending(next).unwrap_or(next), Context::Records);
                return Ok(true);
            }
            _ => {}
        }
        // No token spans lines, so the failure is final once its line is complete.
        if !self.is_last && line_end(after).is_none() {
            return Ok(false);
        }
        if in_array {
            return Err(BrokenArray(self.frames.end.line));
        }
        let Some(after) = self.after_malformed(rest) else {
            return Ok(false);
        };
        self.emit(rest, after);
        self.advance(after_line_ending(after).unwrap_or(after), Context::Records);
        Ok(true)
    }

    /// The end of a malformed record. Continuation lines belong to it: a nested object must never become a row.
    fn after_malformed(&self, record: &'a str) -> Option<&'a str> {
        let indent = self.text.len() - record.len() - self.frames.end.offset;
        let mut rest = record;
        loop {
            let Some(end) = line_end(rest) else {
                return self.is_last.then_some("");
            };
            let end = rest.get(end..)?;
            rest = after_line_ending(end)?;
            let content = rest.trim_start_matches([' ', '\t']);
            if content.is_empty() {
                return self.is_last.then_some(end);
            }
            let continues =
                rest.len() - content.len() > indent || content.starts_with(['}', ']', '"']);
            if !continues || !record.starts_with('{') {
                return Some(end);
            }
        }
    }

    /// Outputs the input between two suffixes of the text.
    fn emit(&mut self, from: &str, to: &str) {
        let range = self.text.len() - from.len()..self.text.len() - to.len();
        let record = self.bytes.get(range).unwrap_or_default().iter();
        // Like a line break, and unlike a space, a tab is whitespace between tokens and invalid inside a string.
        let record = record.map(|b| {
            if matches!(b, b'\n' | b'\r') {
                b'\t'
            } else {
                *b
            }
        });
        self.frames.text.extend(record);
        self.frames.text.push(b'\n');
        self.frames.starts.push(self.frames.end);
    }

    /// Moves to a suffix of the text.
    fn advance(&mut self, to: &str, context: Context) {
        let offset = self.text.len() - to.len();
        let passed = self
            .bytes
            .get(self.frames.end.offset..offset)
            .unwrap_or_default();
        let breaks = memchr::memchr2_iter(b'\n', b'\r', passed);
        let lines = breaks.filter(|at| passed.get(*at..*at + 2) != Some(b"\r\n"));
        let line = self.frames.end.line + lines.count() as u64;
        self.frames.end = Mark {
            offset,
            line,
            context,
        };
    }
}
