//! Reads a file as lines of text, whatever they hold.

use std::io::{BufRead, BufReader, Read};

use arrow::array::{ArrayBuilder, StringArray, StringBuilder};
use encoding_rs::UTF_8;
use tidegate_change::{Code, Error, Result};

use crate::encoding::{Transcoder, detect};
use crate::input::unreadable;
use crate::{DecodePlan, Input};

/// A batch ends after this many bytes or lines, so that a large file needs little memory.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_LINES: usize = 8_192;
/// A longer line is almost certainly part of a binary file.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// The lines of a file, which may be compressed. A line ends with LF, CRLF or CR, as in Spark.
pub struct TextLines {
    reader: Box<dyn BufRead + Send>,
    lines_read: usize,
}

impl std::fmt::Debug for TextLines {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TextLines").finish_non_exhaustive()
    }
}

impl TextLines {
    /// Opens a file in the encoding of its byte order mark, or else in that of the plan.
    ///
    /// # Errors
    /// A failure to read.
    pub fn open(plan: &DecodePlan, input: Input) -> Result<Self> {
        let mut bytes = BufReader::new(input.decompressed().map_err(unreadable)?);
        let encoding = detect(bytes.fill_buf().map_err(unreadable)?, plan.files.encoding)?;
        Ok(Self {
            reader: Box::new(BufReader::new(Transcoder::new(
                bytes,
                encoding.unwrap_or(UTF_8),
            ))),
            lines_read: 0,
        })
    }

    /// The number of lines from here to the end.
    ///
    /// # Errors
    /// Those of [`Self::next_batch`].
    pub fn count(mut self) -> Result<usize> {
        let mut count = 0;
        while let lines @ 1.. = arrow::array::Array::len(&self.next_batch()?) {
            count += lines;
        }
        Ok(count)
    }

    /// The next lines; none at the end of the file.
    ///
    /// # Errors
    /// `INVALID_RECORD` for a line that is too long or not in the file's encoding, or a failure to read.
    pub fn next_batch(&mut self) -> Result<StringArray> {
        let mut lines = StringBuilder::new();
        let mut bytes = Vec::new();
        while lines.len() < BATCH_LINES && lines.values_slice().len() < BATCH_BYTES {
            bytes.clear();
            let read = self
                .reader
                .by_ref()
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut bytes);
            if read.map_err(unreadable)? == 0 {
                break;
            }

            let number = self.lines_read + lines.len() + 1;
            let invalid =
                |problem: &str| Error::new(Code::InvalidRecord, format!("line {number} {problem}"));
            if bytes.len() as u64 == LINE_BYTES_MAX {
                return Err(invalid("is longer than 64 MiB"));
            }
            let text = str::from_utf8(&bytes).map_err(|_| {
                invalid("is not valid in the file's encoding")
                    .with_hint("name the encoding, such as encoding => 'windows-1252'")
            })?;
            let text = text.strip_suffix('\n').unwrap_or(text);
            let text = text.strip_suffix('\r').unwrap_or(text);
            lines.extend(text.split('\r').map(Some));
        }
        self.lines_read += lines.len();
        Ok(lines.finish())
    }
}
