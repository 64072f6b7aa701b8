//! The field of a ledger entry that is derived from a file's content. A table with hidden columns stores it keyed.
//!
//! Entries are planned before their table exists, so the field is only marked until the ledger takes the entry. Its keyed
//! form is followed by the file's size and time, which identify the version if the key is lost.

use tidegate_change::Digest;
use tidegate_engine::input::DigestKeys;

use crate::listing::Landed;

/// No path or entity tag contains it.
const MARK: char = '\0';

fn size_and_time(file: &Landed) -> String {
    // Only a listing has milliseconds.
    format!("{}-{}", file.bytes, file.modified_ms / 1_000)
}

/// The last field of a planned entry.
pub(crate) fn marked(content: &str, file: &Landed) -> String {
    format!("{MARK}{content}{MARK}{}", size_and_time(file))
}

/// The same for a file's stamp. That of a local file is not derived from its content.
pub(crate) fn marked_stamp(file: &Landed) -> String {
    if file.is_object() {
        marked(&file.stamp, file)
    } else {
        file.stamp.clone()
    }
}

/// A planned entry as the ledger stores it.
pub(crate) fn stored(entry: &str, keys: &DigestKeys) -> String {
    match Vec::from_iter(entry.split(MARK))[..] {
        [start, content, _] if keys.is_empty() => format!("{start}{content}"),
        [start, content, fallback] => format!(
            "{start}{} {fallback}",
            keys.stored(Digest::of(content.as_bytes()))
        ),
        _ => entry.to_owned(),
    }
}

fn is_described_by(object: &Landed, fallback: &str) -> bool {
    match fallback.strip_prefix('<') {
        Some(written_secs) => written_secs
            .parse::<i64>()
            .is_ok_and(|secs| object.modified_ms / 1_000 <= secs),
        None => size_and_time(object) == fallback,
    }
}

/// Whether a stored field stands for this content. An `object` has no other entry that outlives the key.
pub(crate) fn matches(
    field: &str,
    content: &str,
    object: Option<&Landed>,
    keys: &DigestKeys,
) -> bool {
    let keyed = field
        .split_once(' ')
        .and_then(|(hex, fallback)| Some((Digest::from_hex(hex)?, fallback)));
    match keyed {
        Some((digest, fallback)) if keys.has_lost_key(digest) => {
            object.is_some_and(|object| is_described_by(object, fallback))
        }
        Some((digest, _)) => keys.forms(Digest::of(content.as_bytes())).contains(&digest),
        None => field == content,
    }
}
