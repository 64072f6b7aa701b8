//! Recognizes an applied file that was archived or compressed inside the source.
//!
//! Skipping a new file would lose its rows, so a move must be proven. The two files have the same content, and the same
//! name apart from a compression suffix. They have the same partition directories, and the new path keeps every directory
//! with a digit, because that may be a date or the number of a run. The earlier file is gone, unless both are in one
//! directory, as they are during compression.
//!
//! A local file may have any other name, if it has kept its partition directories and a modification time with nanoseconds.
//!
//! For example, `t/run-7/a.csv` may have become `t/done/2026/run-7/a.csv.gz`, but not `t/run-8/a.csv`.

use std::collections::BTreeSet;

use tidegate_change::Result;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_decode::{partitions_below, uncompressed_name};
use tidegate_stream::host::{Host, blocking};
use xxhash_rust::xxh3::Xxh3;

use crate::Pending;
use crate::ledger::Ledger;
use crate::listing::Landed;

/// A hash of the parts of a name that a move keeps.
pub(crate) fn identity(name: &str) -> u64 {
    hash(kept_parts(name))
}

/// The identities that a file may have had before it was moved into further directories.
fn former_identities(name: &str) -> BTreeSet<u64> {
    let parts: Vec<_> = kept_parts(name).collect();
    let mut identities = BTreeSet::from([identity(name)]);
    // The first part is the file's own name.
    for start in 1..parts.len() {
        for end in (start..parts.len()).take_while(|end| !parts[*end].contains('=')) {
            let rest = parts[..start].iter().chain(&parts[end + 1..]);
            identities.insert(hash(rest.copied()));
        }
    }
    identities
}

/// The names of the applied files that a file may have been, if it has their content.
pub(crate) fn former_names<'l>(ledger: &'l Ledger, file: &Landed) -> BTreeSet<&'l str> {
    let mut names = ledger.names_with(&BTreeSet::from_iter(file.precise_time_ns()));
    names.retain(|name| {
        partitions_below(name).eq(partitions_below(&file.name)) && !is_on(Mutant::IgnoresRenames)
    });
    names.extend(ledger.names_with(&former_identities(&file.name)));
    names
}

/// Innermost first.
fn kept_parts(name: &str) -> impl Iterator<Item = &str> {
    let mut parts = uncompressed_name(name).rsplit('/');
    let is_kept = |part: &&str| part.contains(|c: char| c == '=' || c.is_ascii_digit());
    parts.next().into_iter().chain(parts.filter(is_kept))
}

fn hash<'a>(parts: impl Iterator<Item = &'a str>) -> u64 {
    let mut hasher = Xxh3::new();
    for part in parts {
        hasher.update(part.as_bytes());
        hasher.update(b"/");
    }
    hasher.digest()
}

/// The name under which a table has applied a file, if the file was moved since. `source` is that of its ledger entries.
pub(crate) async fn origin(
    host: &Host,
    ledger: Option<&Ledger>,
    pending: &Pending,
    source: &str,
) -> Result<Option<String>> {
    let (Some(ledger), Some(digest)) = (ledger, &pending.digest) else {
        return Ok(None);
    };
    let (file, mut uncompressed) = (&pending.file, None);
    let is_compressed = |name: &str| uncompressed_name(name) != name;
    for name in former_names(ledger, file) {
        // Under its own name, the file was compared already.
        if name == file.name {
            continue;
        }
        let content = match &uncompressed {
            _ if is_compressed(name) || !is_compressed(&file.name) => digest,
            Some(content) => content,
            None => uncompressed.insert(file.uncompressed_digest(host).await?),
        };
        if !ledger.has_version(&ledger.version_prefix(name, source), content, None) {
            continue;
        }
        let is_copy = match file.neighbor(host, name).await? {
            Some(earlier) if name != uncompressed_name(&file.name) => {
                blocking(move || earlier.digest()).await? == *content
            }
            _ => false,
        };
        if !is_copy {
            return Ok(Some(name.to_owned()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_keeps_the_name_the_partitions_and_the_numbered_directories() {
        for (from, to, is_possible) in [
            ("t/a.csv", "t/a.csv.GZ", true),
            ("t/new/a.csv", "t/done/a.csv", true),
            ("t/a.csv", "t/2026/03/01/a.csv", true),
            ("t/run-7/a.csv", "t/done/2026/run-7/a.csv.gz", true),
            ("t/day=7/a.csv", "t/2026/day=7/a.csv", true),
            ("t/a.csv", "t/b.csv", false),
            ("t/run-7/a.csv", "t/run-8/a.csv", false),
            ("t/2026-03-01/a.csv", "t/a.csv", false),
            ("t/region=eu/a.csv", "t/region=us/a.csv", false),
            ("t/a.csv", "t/region=eu/a.csv", false),
        ] {
            let found = former_identities(to).contains(&identity(from));
            assert_eq!(found, is_possible, "{from} to {to}");
        }
    }
}
