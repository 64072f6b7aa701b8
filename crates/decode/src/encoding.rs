//! Converts text in other encodings to UTF-8.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use tidegate_change::{Code, Error, Result};

const BUFFER_BYTES: usize = 64 << 10;

/// The encoding of a file that is not UTF-8. A byte order mark overrides the declared encoding.
pub(crate) fn detect(
    start: &[u8],
    declared: Option<&'static Encoding>,
) -> Result<Option<&'static Encoding>> {
    let unmarked = match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(Error::new(Code::Unsupported, "UTF-32 is not supported")
                .with_hint("convert the file to UTF-8"));
        }
        [1..=0x7f, 0, 1..=0xff, 0, ..] => Some(UTF_16LE),
        [0, 1..=0x7f, 0, 1..=0xff, ..] => Some(UTF_16BE),
        _ => None,
    };
    let marked = Encoding::for_bom(start).map(|(encoding, _)| encoding);
    Ok(marked
        .or(unmarked)
        .or(declared)
        .filter(|encoding| *encoding != UTF_8))
}

/// A reader that yields UTF-8. A malformed sequence becomes the invalid byte 0xFF, so only its record is rejected.
pub(crate) struct Transcoder<R> {
    reader: BufReader<R>,
    /// None after the end of the input.
    decoder: Option<Decoder>,
    decoded: Cursor<Vec<u8>>,
}

impl<R: Read> Transcoder<R> {
    pub(crate) fn new(reader: R, encoding: &'static Encoding) -> Self {
        Self {
            reader: BufReader::with_capacity(BUFFER_BYTES, reader),
            decoder: Some(encoding.new_decoder_with_bom_removal()),
            decoded: Cursor::default(),
        }
    }
}

impl<R: Read> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let input = self.reader.fill_buf()?;
            let is_last = input.is_empty();
            let mut output = String::with_capacity(BUFFER_BYTES);
            let (result, read) =
                decoder.decode_to_string_without_replacement(input, &mut output, is_last);
            self.reader.consume(read);
            let mut output = output.into_bytes();
            match result {
                DecoderResult::Malformed(..) => output.push(0xff),
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
            self.decoded = Cursor::new(output);
        }
        self.decoded.read(buffer)
    }
}

/// The text with invalid bytes written as `\xNN`, so a quarantined record loses nothing.
pub(crate) fn escape_invalid(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
