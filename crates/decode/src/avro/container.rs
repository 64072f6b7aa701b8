//! Avro object container files, read one block at a time.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use tidegate_change::{Code, Error};

use super::AvroSchema;
use super::datum::{Invalid, read_long};

/// Largest block, compressed or not.
const BLOCK_BYTES_MAX: u64 = 256 << 20;
const TOO_LARGE: &str = "a block is larger than 256 MiB";

/// The records of a container file as JSON lines. An invalid file fails with an I/O error that wraps an [`Error`].
#[must_use]
pub fn avro_lines(file: Box<dyn Read + Send>) -> Box<dyn Read + Send> {
    Box::new(Container {
        file: Framing(BufReader::new(file)),
        header: None,
        block: Cursor::default(),
        records: 0,
        line: Cursor::default(),
    })
}

fn invalid(problem: &str) -> io::Error {
    io::Error::other(Error::new(
        Code::InvalidRecord,
        format!("invalid Avro file: {problem}"),
    ))
}

struct Header {
    schema: AvroSchema,
    codec: String,
    sync: Vec<u8>,
}

struct Framing(BufReader<Box<dyn Read + Send>>);

impl Framing {
    fn take(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        match self.0.by_ref().take(length).read_to_end(&mut bytes)? as u64 {
            read if read == length => Ok(bytes),
            _ => Err(invalid("unexpected end of file")),
        }
    }

    fn long(&mut self) -> io::Result<i64> {
        let mut bytes = self.0.by_ref().bytes();
        let long = read_long(|| {
            bytes
                .next()
                .unwrap_or_else(|| Err(invalid("unexpected end of file")))
        })?;
        long.ok_or_else(|| invalid("a length is out of range"))
    }

    fn sized(&mut self) -> io::Result<Vec<u8>> {
        match self.long()?.cast_unsigned() {
            length @ ..=BLOCK_BYTES_MAX => self.take(length),
            _ => Err(invalid(TOO_LARGE)),
        }
    }

    fn header(&mut self) -> io::Result<Header> {
        if self.take(4)? != b"Obj\x01" {
            return Err(invalid("expected an object container file"));
        }
        let (mut schema, mut codec) = (String::new(), "null".to_owned());
        while let count @ (..=-1 | 1..) = self.long()? {
            if count < 0 {
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                let (key, value) = (self.sized()?, self.sized()?);
                match key.as_slice() {
                    b"avro.schema" => schema = String::from_utf8_lossy(&value).into_owned(),
                    b"avro.codec" => codec = String::from_utf8_lossy(&value).into_owned(),
                    _ => {}
                }
            }
        }
        let schema = AvroSchema::parse(&schema, &[]).map_err(io::Error::other)?;
        Ok(Header {
            schema,
            codec,
            sync: self.take(16)?,
        })
    }
}

struct Container {
    file: Framing,
    header: Option<Header>,
    block: Cursor<Vec<u8>>,
    /// Records left in the block.
    records: u64,
    line: Cursor<Vec<u8>>,
}

impl Container {
    /// Transcodes the next record; leaves the line empty at the end of the file.
    fn next_line(&mut self) -> io::Result<()> {
        let header = match &mut self.header {
            Some(header) => header,
            missing => missing.insert(self.file.header()?),
        };
        self.line.set_position(0);
        let line = self.line.get_mut();
        line.clear();
        while self.records == 0 {
            if !self.block.fill_buf()?.is_empty() {
                return Err(invalid("a block has bytes after its last record"));
            }
            if self.file.0.fill_buf()?.is_empty() {
                return Ok(());
            }
            self.records = self.file.long()?.cast_unsigned();
            let block = self.file.sized()?;
            if self.file.take(16)? != header.sync {
                return Err(invalid("a block does not end with the sync marker"));
            }
            self.block = Cursor::new(decompress(&header.codec, block)?);
        }
        match header.schema.transcode(self.block.fill_buf()?, line) {
            Ok(0) => return Err(invalid("its records have no content")),
            Ok(length) => self.block.consume(length),
            Err(Invalid(problem)) => return Err(invalid(problem)),
        }
        self.records -= 1;
        line.push(b'\n');
        Ok(())
    }
}

impl Read for Container {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.line.fill_buf()?.is_empty() {
            self.next_line()?;
        }
        self.line.read(buffer)
    }
}

fn decompress(codec: &str, block: Vec<u8>) -> io::Result<Vec<u8>> {
    let decoder: Box<dyn Read> = match codec {
        "null" => return Ok(block),
        "snappy" => return decompress_snappy(&block),
        "deflate" => Box::new(flate2::bufread::DeflateDecoder::new(Cursor::new(block))),
        "zstandard" => Box::new(zstd::stream::read::Decoder::with_buffer(Cursor::new(
            block,
        ))?),
        _ => {
            let error = Error::new(
                Code::Unsupported,
                format!("unsupported Avro codec {codec:?}"),
            );
            return Err(io::Error::other(
                error.with_hint("write the file with deflate, snappy or zstandard"),
            ));
        }
    };
    let mut bytes = Vec::new();
    match decoder.take(BLOCK_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 {
        ..=BLOCK_BYTES_MAX => Ok(bytes),
        _ => Err(invalid(TOO_LARGE)),
    }
}

fn decompress_snappy(block: &[u8]) -> io::Result<Vec<u8>> {
    let (data, checksum) = block
        .split_last_chunk()
        .ok_or_else(|| invalid("a block has no checksum"))?;
    if snap::raw::decompress_len(data)? as u64 > BLOCK_BYTES_MAX {
        return Err(invalid(TOO_LARGE));
    }
    let bytes = snap::raw::Decoder::new().decompress_vec(data)?;
    match crc32fast::hash(&bytes) == u32::from_be_bytes(*checksum) {
        true => Ok(bytes),
        false => Err(invalid("a block does not match its checksum")),
    }
}
