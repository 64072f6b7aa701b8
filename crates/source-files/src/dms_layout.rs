//! The files of AWS DMS whose directory is not their table: parallel loads, transaction files and messages.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;

use tidegate_change::spec::SourceFormat;
use tidegate_decode::routing::names_its_table;
use tidegate_decode::{FileFormat, is_change_file, is_load_file, is_transaction_file};
use tidegate_stream::spec::StreamSpec;

use crate::listing::{Landed, table_directories};
use crate::split::Part;

/// Whether a file's records name their tables, so that it must be read before it can be routed.
pub(crate) fn is_mixed(spec: &StreamSpec, file: &str) -> bool {
    if spec.format != SourceFormat::Dms {
        return names_its_table(spec.format);
    }
    let format = spec
        .reading
        .file_format
        .or_else(|| FileFormat::from_name(file));
    is_transaction_file(file) || !matches!(format, Some(FileFormat::Csv | FileFormat::Parquet))
}

/// Renames `table/partition/LOAD1.csv` to `table/partition_LOAD1.csv`, as DMS itself names unnamed segments.
///
/// Such a path could also be `schema/table/LOAD1.csv`. Change files are never in a partition, and the tables of a
/// source are equally deep. Where no other file decides it, a `match` with one part for each directory does.
pub(crate) fn flatten_partitions(spec: &StreamSpec, files: &mut [Landed]) {
    if spec.format != SourceFormat::Dms {
        return;
    }
    let directories = |is_kind: fn(&str) -> bool| -> HashSet<Vec<String>> {
        let names = files
            .iter()
            .map(|file| &file.name)
            .filter(|name| is_kind(name));
        names
            .map(|name| table_directories(Path::new(name)))
            .collect()
    };
    let (changed, loaded) = (directories(is_change_file), directories(is_load_file));
    let schemas: HashSet<_> = changed.iter().filter_map(|own| parent(own)).collect();
    let above: HashSet<_> = changed
        .iter()
        .chain(&loaded)
        .filter_map(|own| parent(own))
        .collect();
    let is_partition = |own: &[String]| {
        let Some(table) = parent(own).filter(|table| !schemas.contains(table)) else {
            return false;
        };
        changed.contains(table)
            || parent(table)
                .is_some_and(|schema| above.contains(schema) || spec.spells_out(&table.join(".")))
    };
    for file in files.iter_mut().filter(|file| is_load_file(&file.name)) {
        let own = table_directories(Path::new(&file.name));
        if let Some((directory, name)) = file.name.rsplit_once('/')
            && own.last().map(String::as_str) == directory.rsplit('/').next()
            && is_partition(&own)
        {
            file.name = format!("{directory}_{name}");
        }
    }
}

fn parent(directories: &[String]) -> Option<&[String]> {
    let (_, parent) = directories.split_last()?;
    (!parent.is_empty()).then_some(parent)
}

/// Names the tables of a transaction file like their directories. If the source is above the bucket folder, those
/// start with the directories above `CdcPath`.
pub(crate) fn qualify(
    spec: &StreamSpec,
    file: &str,
    parts: BTreeMap<String, Part>,
) -> BTreeMap<String, Part> {
    if spec.format != SourceFormat::Dms || !is_transaction_file(file) {
        return parts;
    }
    let directories = table_directories(Path::new(file));
    let qualified = |table: String| {
        let depths = (1..directories.len()).rev().filter(|_| !table.is_empty());
        let mut names = depths.map(|depth| format!("{}.{table}", directories[..depth].join(".")));
        names
            .find(|name| !spec.targets(name).is_empty())
            .unwrap_or_else(|| table.clone())
    };
    parts
        .into_iter()
        .map(|(table, part)| (qualified(table), part))
        .collect()
}
