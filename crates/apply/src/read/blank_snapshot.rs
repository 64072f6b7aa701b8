//! Rejects what a failed export leaves behind: files without any content, which would delete every row (R-P10).
//!
//! A CSV header, `[]` or a Parquet file without rows shows that its writer ran, so each is a valid empty snapshot.

use std::fs::File;
use std::io::Read;

use tidegate_change::{Code, Error, Result};
use tidegate_decode::{Input, SUCCESS_MARKER};

use crate::work::{SourceFile, SourceInput, Work};

/// A larger file counts as having content. This leaves room for the header of a compressed file.
const BLANK_BYTES_MAX: u64 = 512;

/// Fails if the batch is a snapshot of blank files, unless something confirms that its source is empty.
pub(super) async fn require_content(work: &Work) -> Result<()> {
    let spec = &work.resolved.spec;
    let is_small = |own: &SourceFile| own.input.bytes().is_some_and(|n| n <= BLANK_BYTES_MAX);
    let is_confirmed = spec.max_delete_fraction == Some(1.0)
        || work.sources.iter().any(|own| own.name == SUCCESS_MARKER);
    let Some(first) = work.sources.first() else {
        return Ok(());
    };
    if work.source_snapshot.is_none() || is_confirmed || !work.sources.iter().all(is_small) {
        return Ok(());
    }
    for source in &work.sources {
        if !is_blank(source).await? {
            return Ok(());
        }
    }
    let message = format!(
        "table {}: {}: expected a snapshot, found an empty file",
        spec.name, first.name
    );
    Err(Error::new(Code::InvalidRecord, message).with_hint(
        "write the export again, or remove it to skip it; if the source has no rows, write a CSV header or `[]`, add a \
         _SUCCESS file to the directory, or set max_delete_fraction: 1",
    ))
}

/// Whether a file has only white space once it is decompressed, as after `failing_dump | gzip`.
async fn is_blank(source: &SourceFile) -> Result<bool> {
    let failed = |e| Error::io(&source.name, e);
    let input = match &source.input {
        SourceInput::Rows(_) => return Ok(false),
        SourceInput::Bytes(bytes) => Input::Bytes(bytes.clone()),
        SourceInput::Path(path) | SourceInput::Shared(path) => {
            Input::File(File::open(path).map_err(failed)?)
        }
        SourceInput::Object(object) => match object.version().bytes {
            0 => return Ok(true),
            bytes => Input::Bytes(object.read(0..bytes).await?),
        },
    };
    let mut text = Vec::new();
    let mut start = input.decompressed().map_err(failed)?.take(BLANK_BYTES_MAX);
    // Decoding reports a damaged file with its cause.
    if start.read_to_end(&mut text).is_err() {
        return Ok(false);
    }
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text);
    Ok(text.trim_ascii().is_empty() && start.limit() > 0)
}
