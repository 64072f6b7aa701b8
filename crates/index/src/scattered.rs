//! Reads many small ranges of a local file.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

/// Reads the ranges. Those that are not in the page cache are all requested before the first is awaited, so the disk
/// serves them concurrently.
pub(crate) fn read(file: &File, ranges: &[Range<u64>]) -> io::Result<Vec<Bytes>> {
    let lengths = ranges
        .iter()
        .map(|range| usize::try_from(range.end - range.start).map_err(io::Error::other));
    let lengths = lengths.collect::<io::Result<Vec<_>>>()?;
    let mut buffer = vec![0; lengths.iter().sum()];
    let (mut rest, mut requested) = (buffer.as_mut_slice(), Vec::new());
    for (range, length) in ranges.iter().zip(&lengths) {
        let (piece, after) = rest.split_at_mut(*length);
        rest = after;
        if !read_or_request(file, piece, range) {
            requested.push((piece, range.start));
        }
    }
    for (piece, offset) in requested {
        file.read_exact_at(piece, offset)?;
    }
    let mut buffer = Bytes::from(buffer);
    Ok(lengths.iter().map(|own| buffer.split_to(*own)).collect())
}

/// Fills `piece` if that needs no waiting; otherwise starts reading the range in the background and returns false.
#[cfg(target_os = "linux")]
fn read_or_request(file: &File, piece: &mut [u8], range: &Range<u64>) -> bool {
    use rustix::fs::{Advice, fadvise};
    use rustix::io::{ReadWriteFlags, preadv2};

    let length = piece.len();
    let buffers = &mut [io::IoSliceMut::new(piece)];
    if preadv2(file, buffers, range.start, ReadWriteFlags::NOWAIT) == Ok(length) {
        return true;
    }
    // Not every file system supports these two calls. The blocking read that follows reports any real failure.
    let length = std::num::NonZero::new(range.end - range.start);
    let _ = fadvise(file, range.start, length, Advice::WillNeed);
    false
}

#[cfg(not(target_os = "linux"))]
fn read_or_request(_: &File, _: &mut [u8], _: &Range<u64>) -> bool {
    false
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write;

    use rustix::fs::{Advice, fadvise};

    use super::*;

    #[test]
    fn cached_and_evicted_ranges_are_read_whole() {
        let content: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&content).unwrap();
        file.sync_all().unwrap();
        let ranges = [0..1, 4_000..9_000, 9_000..9_000, 500_000..1 << 20];
        let at = |offset: u64| usize::try_from(offset).unwrap();
        let expected = |range: &Range<u64>| &content[at(range.start)..at(range.end)];
        for evicted_from in [1 << 20, 1 << 19, 0] {
            fadvise(&file, evicted_from, None, Advice::DontNeed).unwrap();
            let pieces = read(&file, &ranges).unwrap();
            assert!(pieces.iter().eq(ranges.iter().map(expected)));
        }
        let beyond = read(&file, &[0..1, 1_000_000..2_000_000]).unwrap_err();
        assert_eq!(beyond.kind(), io::ErrorKind::UnexpectedEof);
    }
}
