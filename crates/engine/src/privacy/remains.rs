//! What a receipt cannot vouch for: the hashes that Tidegate must keep, and the copies that it cannot know. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_change::spec::SourceFormat;
use tidegate_change::{TableSpec, Warning, WarningCode};

use super::KeyOrder;

const UNKNOWN_COPIES: [(&str, &str); 4] = [
    (
        "backups",
        "backups, replicas, noncurrent object versions, soft-deleted objects in Google Cloud Storage or Azure, and free disk blocks",
    ),
    (
        "sources",
        "source databases, their logs, Kafka topics and source files",
    ),
    (
        "stopped_nodes",
        "the disks of stopped and removed nodes, including those in nodes_pending and workers_absent",
    ),
    (
        "untracked_copies",
        "exports, other lakes, and tables filled by a client, from a moved, renamed or dropped source, by a removed pipeline or without lineage",
    ),
];
const INPUT_DIGESTS: &str = "input_digests";
const PLAIN_DIGESTS: &str = "plain digests of whole inputs, in batch ids, job records, a pipeline's list of files, and the \
    upload names in row ids, rejects and warnings; they can confirm a guess of a whole input";
const KEYED_DIGESTS: &str = "keyed digests of whole inputs, which confirm no guess without the secret; a batch that was \
    submitted during this command keeps plain ones in its job record until it finishes";
const KEY_HASHES: &str =
    "a hash of each key or row, to drop its late events; a reader of the lake can test a guess";

/// Keying the file names in a sequence would change the order of the stored events.
pub(super) fn sequence_warning(spec: &TableSpec) -> Option<Warning> {
    let names = spec.sequence_by.as_ref()?.names();
    let name = names.iter().find(|name| *name == "_source_file")?;
    let message = "the sequence keeps the names of earlier inputs; if a client uploaded rows instead of files, those names \
                   are digests that can confirm a guess of a whole upload, so load the rows into a new table";
    Some(Warning::new(WarningCode::HiddenValuesStored, message).in_column(name))
}

/// Each item is a kind with its explanation.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Remains {
    #[serde(skip_deserializing)]
    retained: BTreeMap<&'static str, &'static str>,
    #[serde(skip_deserializing)]
    not_searched: BTreeMap<&'static str, &'static str>,
}

impl Remains {
    /// What holds for every erasure and every hidden column.
    pub(super) fn new() -> Self {
        Self {
            retained: [(INPUT_DIGESTS, PLAIN_DIGESTS)].into(),
            not_searched: UNKNOWN_COPIES.into(),
        }
    }

    /// A mirror identifies its batches by position.
    pub(super) fn note_source(&mut self, spec: &TableSpec) {
        if spec.source.format == SourceFormat::Postgres {
            self.retained.remove(INPUT_DIGESTS);
        }
    }

    pub(super) fn note_hiding(&mut self, are_keyed: bool, has_erased_keys: bool) {
        if are_keyed && let Some(text) = self.retained.get_mut(INPUT_DIGESTS) {
            *text = KEYED_DIGESTS;
        }
        if has_erased_keys {
            self.retained.insert("key_hashes", KEY_HASHES);
        }
    }

    pub(super) fn note_erasure(&mut self, order: &KeyOrder, spec: &TableSpec, has_pipeline: bool) {
        if spec.hides_columns() {
            let text = "digests of whole inputs; they are keyed, except those from before the table hid a column or from an \
                earlier release, until `tidegate table hide` has rewritten the table";
            self.retained.insert(INPUT_DIGESTS, text);
        }
        self.note_source(spec);
        if !order.selection.has_no_hashes() {
            self.retained.insert("key_hashes", KEY_HASHES);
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
        if order.cascades {
            self.not_searched.insert(
                "former_keys",
                "rows in derived tables whose keys no version of this table links to the person any more",
            );
        }
        if has_pipeline && !order.names_keys {
            self.not_searched.insert(
                "unread_rows",
                "rows that match the condition, but that the pipeline has not read yet",
            );
        }
    }
}
