//! Keys the digests in the lists of applied files that pipelines keep in a table's directory.

use futures::TryStreamExt;
use serde_json::Value;
use tidegate_change::{Digest, Error, Result};
use tidegate_delta::error::storage;
use tidegate_delta::{SidePath, TableRoot};

use super::DigestKeys;

/// Precedes a file's name in the ledger entries about its ending.
pub const OPEN_LINE: &str = "\topen\t";

/// The keyed form of an entry that was stored plain at some time; none if it has no plain field from a file's content.
#[must_use]
pub fn keyed_later(entry: &str, written_secs: i64, keys: &DigestKeys) -> Option<String> {
    let unprefixed = entry.strip_prefix(OPEN_LINE).unwrap_or(entry);
    let (start, field, end) = match Vec::from_iter(unprefixed.split('\t'))[..] {
        ["", ..] | [_, "emptied", _] => return None,
        [_, _, field] => (entry.strip_suffix(field)?, field, ""),
        [_, _, field, "reported"] => (
            entry.strip_suffix("\treported")?.strip_suffix(field)?,
            field,
            "\treported",
        ),
        _ => return None,
    };
    let is_number = |text: &str| text.parse::<u128>().is_ok();
    let is_local_stamp = matches!(Vec::from_iter(field.split('-'))[..], [bytes, time, _] if is_number(bytes) && is_number(time));
    let is_plain = !is_local_stamp && !field.starts_with(DigestKeys::HEX_PREFIX);
    is_plain.then(|| {
        format!(
            "{start}{} <{written_secs}{end}",
            keys.stored(Digest::of(field.as_bytes()))
        )
    })
}

/// Keys the plain entries of one segment of a ledger. Their meaning stays the same.
///
/// # Errors
/// `CORRUPT`, and storage failures.
pub async fn key_segment(
    root: &TableRoot,
    path: &str,
    written_secs: i64,
    keys: &DigestKeys,
) -> Result<()> {
    let Some(bytes) = root.read_if_there(path).await? else {
        return Ok(());
    };
    let mut segment: Value = serde_json::from_slice(&bytes).map_err(|e| {
        Error::corrupt(format!("{path}: invalid list of applied files")).with_source(e)
    })?;
    let entries = segment.get_mut("entries").and_then(Value::as_array_mut);
    let mut is_changed = false;
    for entry in entries.into_iter().flatten() {
        if let Some(keyed) = entry
            .as_str()
            .and_then(|plain| keyed_later(plain, written_secs, keys))
        {
            *entry = keyed.into();
            is_changed = true;
        }
    }
    if is_changed {
        root.write(path, segment.to_string().into_bytes()).await?;
    }
    Ok(())
}

/// Keys all ledgers of a table, because an idle or a removed pipeline never does.
pub(crate) async fn key_ledgers(root: &TableRoot, keys: &DigestKeys) -> Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let directory = SidePath::Pipelines.to_string();
    let location = root.location(&directory)?;
    let listing = root.store().list(Some(&location)).try_collect::<Vec<_>>();
    let prefix = format!("{location}/");
    for file in listing.await.map_err(|e| storage(&location, e))? {
        if file.location.extension() == Some("files")
            && let Some(name) = file.location.as_ref().strip_prefix(&prefix)
        {
            let path = format!("{directory}/{name}");
            key_segment(root, &path, file.last_modified.timestamp(), keys).await?;
        }
    }
    Ok(())
}
