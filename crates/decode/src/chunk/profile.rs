//! What a ledger needs to know of a file: hashes of its uncompressed content and of its records.
//!
//! They depend on no table's columns, so they stay comparable when those change, and behind a query.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read};
use std::sync::{Arc, Mutex, PoisonError};

use tidegate_change::{Error, Result};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::{RECORD_BYTES_MAX, TextCutter};
use crate::input::{Input, unreadable};
use crate::parquet_file;

/// The most records in a sample.
pub const SAMPLED_RECORDS: usize = 16;
const READ_BYTES: usize = 128 << 10;
const AVRO: &[u8] = b"Obj\x01";

/// The uncompressed content of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileProfile {
    /// Its length.
    pub bytes: u64,
    /// Its hash.
    pub digest: u128,
    /// Its starts of the lengths that were asked for, if it is longer.
    pub starts: BTreeMap<u64, FileStart>,
    /// The hashes of records that are spread over the file. Empty unless they were asked for, and it has records.
    pub samples: Vec<u64>,
}

/// The first bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStart {
    /// Their hash.
    pub digest: u128,
    /// The length of their whole records. It is less than theirs if the file continues their last line.
    pub whole_bytes: u64,
}

/// Opens a file at its first byte. It is called more than once for Parquet.
pub type OpenInput<'a> = &'a dyn Fn() -> Result<Input>;

/// Hashes bytes as they pass.
#[derive(Default)]
struct ContentHasher {
    hasher: Xxh3,
    profile: FileProfile,
    lengths: BTreeSet<u64>,
    /// The offset after the last line break, and the last byte that is not zero, which UTF-16 puts after a line break.
    line_start: u64,
    last_byte: u8,
    is_avro: bool,
}

impl ContentHasher {
    fn update(&mut self, mut bytes: &[u8]) {
        self.is_avro |= self.profile.bytes == 0 && bytes.starts_with(AVRO);
        while let Some(next) = bytes.first() {
            let offset = self.profile.bytes;
            if self.lengths.remove(&offset) {
                let is_whole = self.is_avro
                    || [self.last_byte, *next]
                        .iter()
                        .any(|byte| b"\n\r".contains(byte))
                    || [self.last_byte, *next] == *b"}{";
                let start = FileStart {
                    digest: self.hasher.digest128(),
                    whole_bytes: if is_whole { offset } else { self.line_start },
                };
                self.profile.starts.insert(offset, start);
            }

            let until = self.lengths.first().map(|length| length - offset);
            let count = until.map_or(bytes.len(), |until| bytes.len().min(until as usize));
            let (taken, rest) = bytes.split_at(count);
            self.hasher.update(taken);
            self.profile.bytes += count as u64;
            if until.is_some() {
                if let Some(at) = memchr::memrchr2(b'\n', b'\r', taken) {
                    self.line_start = offset + at as u64 + 1;
                }
                let last = taken.iter().rfind(|byte| **byte != 0);
                self.last_byte = last.copied().unwrap_or(self.last_byte);
            }
            bytes = rest;
        }
    }
}

/// A reader that hashes what it yields. Its clones share their position, so the rest can be hashed after a parser has ended.
#[derive(Clone)]
struct HashedReader(Arc<Mutex<(Box<dyn Read + Send>, ContentHasher)>>);

impl Read for HashedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (reader, hasher) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = reader.read(buffer)?;
        hasher.update(buffer.get(..count).unwrap_or_default());
        Ok(count)
    }
}

/// Keeps every nth of an unknown number of records, and doubles n whenever it has too many.
#[derive(Default)]
struct RecordSampler {
    kept: Vec<u64>,
    seen: u64,
    step_bits: u32,
}

impl RecordSampler {
    fn add(&mut self, hash: impl FnOnce() -> u64) {
        if self.seen.trailing_zeros() >= self.step_bits && self.kept.len() == SAMPLED_RECORDS {
            self.kept = self.kept.iter().copied().step_by(2).collect();
            self.step_bits += 1;
        }
        if self.seen.trailing_zeros() >= self.step_bits {
            self.kept.push(hash());
        }
        self.seen += 1;
    }
}

impl FileProfile {
    /// Reads a file once, with its starts of these lengths and, if it `is_sampled`, some of its records.
    ///
    /// # Errors
    /// A failure to read or decompress it. Invalid records are left for the batch to report, and give no samples.
    pub fn of(open: OpenInput<'_>, lengths: BTreeSet<u64>, is_sampled: bool) -> Result<Self> {
        let hasher = ContentHasher {
            lengths,
            ..ContentHasher::default()
        };
        let content = open()?.decompressed().map_err(unreadable)?;
        let reader = HashedReader(Arc::new(Mutex::new((content, hasher))));

        let mut sampler = RecordSampler::default();
        if is_sampled {
            let visited = visit(
                Box::new(reader.clone()),
                open,
                Some(SAMPLED_RECORDS),
                &mut |record| {
                    sampler.add(|| record.hash());
                },
            );
            match visited {
                Err(error) if error.code().is_io_failure() => return Err(error),
                Err(_) => sampler.kept.clear(),
                Ok(()) => {}
            }
        }
        let mut rest = BufReader::with_capacity(READ_BYTES, reader.clone());
        io::copy(&mut rest, &mut io::sink()).map_err(unreadable)?;

        let (_, hasher) = &mut *reader.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Self {
            digest: hasher.hasher.digest128(),
            samples: sampler.kept,
            ..std::mem::take(&mut hasher.profile)
        })
    }
}

/// Calls `visitor` with the hash of every record of a file, as [`FileProfile::samples`] has them.
///
/// # Errors
/// A failure to read the file, or to find its records.
pub fn visit_records(open: OpenInput<'_>, visitor: &mut dyn FnMut(u64)) -> Result<()> {
    let content = open()?.decompressed().map_err(unreadable)?;
    visit(content, open, None, &mut |record| visitor(record.hash()))
}

/// A record whose hash may not be needed.
enum RawRecord<'a> {
    Text(&'a [u8]),
    Hashed(u64),
}

impl RawRecord<'_> {
    fn hash(&self) -> u64 {
        match self {
            Self::Text(text) => hash_of_words(text),
            Self::Hashed(hash) => *hash,
        }
    }
}

/// A hash that ignores quotes, spaces and delimiters, which change when another program saves the file.
fn hash_of_words(text: &[u8]) -> u64 {
    let is_in_word =
        |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"-.".contains(byte);
    let words = text
        .split(|byte| !is_in_word(byte))
        .filter(|word| !word.is_empty());
    words.fold(0, |hash, word| xxh3_64_with_seed(word, hash))
}

/// Visits the rows of Parquet, of which `rows_max` suffice; the values of JSON and Avro; or the lines of any other text
/// after the first, which is usually a header.
fn visit(
    content: Box<dyn Read + Send>,
    open: OpenInput<'_>,
    rows_max: Option<usize>,
    visitor: &mut dyn FnMut(RawRecord<'_>),
) -> Result<()> {
    let mut content = BufReader::with_capacity(READ_BYTES, content);
    let start = content.fill_buf().map_err(unreadable)?;
    if start.starts_with(b"PAR1") {
        return parquet_file::visit_rows(open()?, rows_max, &mut |hash| {
            visitor(RawRecord::Hashed(hash));
        });
    }
    let text = start
        .strip_prefix(b"\xef\xbb\xbf")
        .unwrap_or(start)
        .trim_ascii_start();
    let is_json = text
        .strip_prefix(b"[")
        .unwrap_or(text)
        .trim_ascii_start()
        .starts_with(b"{");
    let is_avro = start.starts_with(AVRO);

    let mut visit_line = |line: &[u8]| {
        if line.iter().any(|byte| *byte > b' ') {
            visitor(RawRecord::Text(line.trim_ascii()));
        }
    };
    if is_json || is_avro {
        let values: Box<dyn Read + Send> = Box::new(content);
        let mut cutter = TextCutter::new(if is_avro {
            crate::avro_lines(values)
        } else {
            values
        });
        while let Some(piece) = cutter.json(false, &mut 0)? {
            let rest = split_lines(&piece.bytes, &mut visit_line);
            visit_line(rest);
        }
        return Ok(());
    }

    let mut is_first = true;
    let mut visit_later = |line: &[u8]| {
        if !std::mem::take(&mut is_first) {
            visit_line(line);
        }
    };
    let mut text = Vec::new();
    while content
        .by_ref()
        .take(READ_BYTES.max(text.len()) as u64)
        .read_to_end(&mut text)
        .map_err(unreadable)?
        > 0
    {
        let rest = split_lines(&text, &mut visit_later).len();
        if rest > RECORD_BYTES_MAX {
            return Err(Error::internal("a line is too long to be a record"));
        }
        text.drain(..text.len() - rest);
    }
    visit_later(&text);
    Ok(())
}

/// Visits the lines that have ended, and returns the rest.
fn split_lines<'a>(text: &'a [u8], visit: &mut impl FnMut(&[u8])) -> &'a [u8] {
    let mut start = 0;
    for end in memchr::memchr2_iter(b'\n', b'\r', text) {
        visit(text.get(start..end).unwrap_or_default());
        start = end + 1;
    }
    text.get(start..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(text: &str, lengths: &[u64]) -> FileProfile {
        let open = || Ok(Input::Bytes(text.to_owned().into()));
        FileProfile::of(&open, lengths.iter().copied().collect(), true).unwrap()
    }

    #[test]
    fn the_start_of_a_file_has_the_hash_of_the_earlier_file() {
        for (earlier, added, whole_bytes) in [
            ("a,b\n1,2\n", "3,4\n", 8),
            ("a,b\n1,2", "\n3,4\n", 7),
            ("a,b\n1,2", "5\n", 4),
            ("{\"a\":1}", "{\"a\":2}", 7),
            ("{\"a\":{}", "}", 0),
        ] {
            let earlier_profile = profile(earlier, &[]);
            let grown = profile(&format!("{earlier}{added}"), &[earlier_profile.bytes, 100]);
            let start = FileStart {
                digest: earlier_profile.digest,
                whole_bytes,
            };
            assert_eq!(
                grown.starts,
                BTreeMap::from([(earlier_profile.bytes, start)])
            );
        }
    }

    #[test]
    fn samples_depend_on_neither_the_header_nor_the_syntax() {
        let samples = |text| profile(text, &[]).samples;
        assert_eq!(
            samples("a,b\n1,2\n3,4\n"),
            [hash_of_words(b"1,2"), hash_of_words(b"3,4")]
        );
        assert_eq!(
            samples("a,b\n1,2\n3,4\n"),
            samples("A;B\r\n\"1\";2\r\n\r\n3; 4")
        );
        assert_ne!(samples("a,b\n1,23\n"), samples("a,b\n12,3\n"));
        assert_ne!(samples("a,b\n1,2\n"), samples("a,b\n1,-2\n"));
        assert_eq!(
            samples("{\"a\":1}\n{\"a\":2}\n"),
            samples("[{\"a\": 1},\n{\"a\":2}]")
        );
    }

    #[test]
    fn samples_are_spread_over_a_large_file() {
        let text = String::from_iter((0..100_000).map(|number| format!("{number}\n")));
        let expected = (1..100_000).step_by(8_192);
        let expected =
            Vec::from_iter(expected.map(|number| hash_of_words(number.to_string().as_bytes())));
        assert_eq!(profile(&text, &[]).samples, expected);
    }
}
