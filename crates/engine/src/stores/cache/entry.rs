//! One cached object in a file: its bytes, a CRC-32 per block, its ETag, its size, and a CRC-32 of that trailer.
//!
//! The bytes come first and unchanged, so that the key index can map the file.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

/// Bytes per checksum: the least that a read fetches.
const BLOCK_BYTES: usize = 16 << 10;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// The size and the trailer's checksum.
const END_BYTES: u64 = 12;
const E_TAG_BYTES_MAX: u64 = 1 << 10;

fn corrupt() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch")
}

fn length(bytes: u64) -> io::Result<usize> {
    usize::try_from(bytes).map_err(io::Error::other)
}

fn read_at(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length(range.end - range.start)?];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

/// An open entry.
#[derive(Debug)]
pub(super) struct Entry {
    pub file: File,
    pub size: u64,
    pub e_tag: String,
}

impl Entry {
    pub(super) fn open(file: File) -> io::Result<Self> {
        let total = file.metadata()?.len();
        let end = total.checked_sub(END_BYTES).ok_or_else(corrupt)?;
        let mut size = [0; 8];
        file.read_exact_at(&mut size, end)?;
        let size = u64::from_le_bytes(size);
        let start = size.saturating_add(4 * size.div_ceil(BLOCK));
        if start > end || end - start > E_TAG_BYTES_MAX {
            return Err(corrupt());
        }
        let trailer = read_at(&file, start..total)?;
        let (checked, checksum) = trailer.split_last_chunk().ok_or_else(corrupt)?;
        if crc32fast::hash(checked).to_le_bytes() != *checksum {
            return Err(corrupt());
        }
        let e_tag = String::from_utf8_lossy(&checked[..length(end - start)?]).into_owned();
        Ok(Self { file, size, e_tag })
    }

    /// Reads and verifies a range of the object.
    pub(super) fn read(&self, range: &Range<u64>) -> io::Result<Bytes> {
        if range.start > range.end || range.end > self.size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (first, end) = (range.start / BLOCK, range.end.div_ceil(BLOCK));
        let start = first * BLOCK;
        let bytes = read_at(&self.file, start..(end * BLOCK).min(self.size))?;
        let expected = read_at(&self.file, self.size + 4 * first..self.size + 4 * end)?;
        let found = bytes
            .chunks(BLOCK_BYTES)
            .flat_map(|block| crc32fast::hash(block).to_le_bytes());
        if !found.eq(expected) {
            return Err(corrupt());
        }
        let wanted = length(range.start - start)?..length(range.end - start)?;
        // A small page must not keep its blocks in memory.
        Ok(match wanted.len() < bytes.len() / 2 {
            true => Bytes::copy_from_slice(&bytes[wanted]),
            false => Bytes::from(bytes).slice(wanted),
        })
    }

    /// Verifies the whole object.
    pub(super) fn verify(&self) -> io::Result<()> {
        let mut starts = (0..self.size).step_by(16 * BLOCK_BYTES);
        starts.try_for_each(|start| {
            self.read(&(start..(start + 16 * BLOCK).min(self.size)))
                .map(drop)
        })
    }
}

/// The trailer of an entry that is being written.
#[derive(Debug, Default)]
pub(super) struct Trailer {
    pub size: u64,
    checksums: Vec<u8>,
    block: crc32fast::Hasher,
    block_bytes: usize,
}

impl Trailer {
    pub(super) fn update(&mut self, mut bytes: &[u8]) {
        self.size += bytes.len() as u64;
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.block_bytes));
            self.block.update(head);
            self.block_bytes += head.len();
            if self.block_bytes == BLOCK_BYTES {
                self.end_block();
            }
            bytes = rest;
        }
    }

    fn end_block(&mut self) {
        self.block_bytes = 0;
        self.checksums
            .extend(std::mem::take(&mut self.block).finalize().to_le_bytes());
    }

    pub(super) fn write(mut self, e_tag: &str, output: &mut impl Write) -> io::Result<()> {
        if self.block_bytes > 0 {
            self.end_block();
        }
        let checked = [e_tag.as_bytes(), &self.size.to_le_bytes()].concat();
        output.write_all(
            &[
                &self.checksums[..],
                &checked,
                &crc32fast::hash(&checked).to_le_bytes(),
            ]
            .concat(),
        )
    }
}
