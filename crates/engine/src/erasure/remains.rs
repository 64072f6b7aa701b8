//! What a receipt cannot vouch for: the hashes that Tidegate must keep, and the copies that it cannot know. Pure.

use std::collections::BTreeMap;

use serde::Serialize;
use tidegate_change::TableSpec;
use tidegate_change::spec::SourceFormat;

use super::Order;

const UNKNOWN_COPIES: [(&str, &str); 3] = [
    (
        "backups",
        "backups, replicas, noncurrent object versions and free disk blocks",
    ),
    (
        "sources",
        "source databases, their logs, Kafka topics and source files",
    ),
    (
        "untracked_copies",
        "exports, other lakes, and tables filled by a client, from a moved or renamed source, by a removed pipeline or without lineage",
    ),
];
const INPUT_DIGESTS: &str = "input_digests";

/// Each item is a kind with its explanation.
#[derive(Debug, Default, Serialize)]
pub(super) struct Remains {
    retained: BTreeMap<&'static str, &'static str>,
    not_searched: BTreeMap<&'static str, &'static str>,
}

impl Remains {
    /// What holds for every erasure and every hidden column.
    pub(super) fn new() -> Self {
        let digests = "digests of input files, to recognize a repeated batch; \
            they can confirm a guess of a whole file, unless the table has hidden columns and they have been keyed";
        Self {
            retained: [(INPUT_DIGESTS, digests)].into(),
            not_searched: UNKNOWN_COPIES.into(),
        }
    }

    /// A mirror identifies its batches by position.
    pub(super) fn note_source(&mut self, spec: &TableSpec) {
        if spec.source.format == SourceFormat::Postgres {
            self.retained.remove(INPUT_DIGESTS);
        }
    }

    pub(super) fn note_erasure(&mut self, order: &Order, spec: &TableSpec, has_pipeline: bool) {
        self.note_source(spec);
        if !order.selection.has_no_hashes() {
            let text = "a hash of each key or row, to drop its late events; a reader of the lake can test a guess";
            self.retained.insert("key_hashes", text);
        }
        if !order.selection.alias_columns.is_empty()
            || (order.request_path.is_some() && spec.keys.is_empty())
        {
            let text = "a hash of the values in the condition's columns, to keep the rows out of a reload; \
                a reader of the lake can test a guess";
            self.retained.insert("value_hashes", text);
        }
        self.not_searched.insert(
            "other_keys",
            "the same person under another key, or mentioned in another row",
        );
        if has_pipeline && !order.names_keys {
            self.not_searched.insert(
                "unread_rows",
                "rows that match the condition, but that the pipeline has not read yet",
            );
        }
    }
}
