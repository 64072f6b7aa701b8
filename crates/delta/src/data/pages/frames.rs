//! The zstd frames of a page. A page is written as one frame.
//!
//! Storage format 3 split plain pages of byte arrays, and such files are still read. Their first frame holds the definition
//! levels, if the column has any. Of `n` values in `f` further frames, each frame but the last holds `ceil(n / f)`.

use std::cell::RefCell;
use std::io::Cursor;

use parquet::errors::{ParquetError, Result};
use zstd::zstd_safe::{self, CCtx, CParameter, DCtx};

thread_local! {
    // A context for each column of each open file would take far more memory.
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// How a page is compressed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effort {
    pub(crate) level: i32,
    /// Whether only long, close repeats are sought. Others are accidental in UUIDs and hashes, and cost time and space.
    pub(crate) has_few_matches: bool,
}

/// Appends one frame.
pub(crate) fn compress(bytes: &[u8], effort: Effort, out: &mut Vec<u8>) -> Result<()> {
    out.reserve(zstd_safe::compress_bound(bytes.len()));
    let end = out.len() as u64;
    let mut out = Cursor::new(out);
    out.set_position(end);
    // Zero selects the default of the level.
    let (match_bytes_min, hash_bits) = if effort.has_few_matches {
        (7, 8)
    } else {
        (0, 0)
    };
    let written = COMPRESSOR.with_borrow_mut(|zstd| {
        zstd.set_parameter(CParameter::CompressionLevel(effort.level))?;
        zstd.set_parameter(CParameter::MinMatch(match_bytes_min))?;
        zstd.set_parameter(CParameter::HashLog(hash_bits))?;
        zstd.compress2(&mut out, bytes)
    });
    let failed = |code| ParquetError::General(zstd_safe::get_error_name(code).to_owned());
    written.map(drop).map_err(failed)
}

/// Dividing the values by the result gives a number of frames for which the result is the same.
pub(crate) fn values_per_frame(count: usize, frames: usize) -> usize {
    count.div_ceil(frames.max(1)).max(1)
}

/// The frames of a page, found by their headers.
pub(crate) fn split(mut page: &[u8]) -> Option<Vec<&[u8]>> {
    let mut frames = Vec::with_capacity(32);
    while !page.is_empty() {
        let length = zstd_safe::find_frame_compressed_size(page).ok()?;
        frames.push(page.split_off(..length)?);
    }
    Some(frames)
}

/// Decompresses frames that hold at most `bytes_max` into a reusable buffer.
pub(crate) fn decompress<'a>(
    frames: &[u8],
    bytes_max: usize,
    buffer: &'a mut Vec<u8>,
) -> Option<&'a [u8]> {
    buffer.clear();
    buffer.try_reserve(bytes_max).ok()?;
    let written = DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress(buffer, frames));
    buffer.get(..written.ok()?)
}
