//! Slices that are cut as their stored rows exceed memory, or that share their files, come to the same as one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use object_store::memory::InMemory;
use object_store::path::Path;
use tidegate_change::spec::{ResolvedSpec, TableSpec};
use tidegate_change::{AttemptId, Counters, WriterId};
use tidegate_delta::actions::Action;
use tidegate_delta::data::{ReadOptions, RowSelection, read_file, read_rows};
use tidegate_delta::{TableDefinition, TableRoot, TableSnapshot, path};

use crate::{Limits, Manifest, OpenIndexes, SourceFile, SourceInput, Work, execute};

const SPEC: &str = "\
name: t
keys: [id]
sequence_by: seq
change_data_feed: true
ignore_null_updates: true
schema:
  - {name: id, type: long}
  - {name: seq, type: long}
  - {name: note, type: string}
  - {name: document, type: string}
";
const ROWS: u64 = 64;
const DOCUMENT_BYTES: usize = 64 << 10;

/// A version of a table in memory.
struct Table {
    root: TableRoot,
    snapshot: Arc<TableSnapshot>,
    resolved: ResolvedSpec,
}

impl Table {
    fn new(spec: &str) -> Self {
        let resolved = ResolvedSpec::declared(TableSpec::from_yaml(spec).unwrap());
        let definition = TableDefinition::create(&resolved, "t", 0).unwrap();
        Self {
            root: TableRoot::new(Arc::new(InMemory::new()), Path::from("t")),
            snapshot: Arc::new(TableSnapshot::first(&definition.actions()).unwrap()),
            resolved,
        }
    }

    /// The next version, with these events applied.
    async fn apply(&self, index: u64, events: &[String], limits: Limits) -> (Self, Manifest) {
        let work = Work {
            role: Default::default(),
            accepted: Default::default(),
            input_order: Default::default(),
            keeps_order: true,
            ancestors: Vec::new(),
            source_snapshot: None,
            root: self.root.clone(),
            location: String::new(),
            snapshot: Arc::clone(&self.snapshot),
            resolved: self.resolved.clone(),
            attempt: AttemptId {
                writer: WriterId(1),
                index,
            },
            now_ms: 1,
            sources: vec![SourceFile {
                name: "events.jsonl".into(),
                input: SourceInput::Bytes(events.join("\n").into()),
                format: None,
                stamp: None,
                origin: None,
                written_ms: None,
                trace: None,
                admission: Default::default(),
            }],
            rebuild_index: false,
            limits,
            indexes: OpenIndexes::default(),
            observer: None,
        };
        let manifest = execute(&work, None).await.unwrap();
        let version = self.snapshot.version.next();
        let next = self.snapshot.advance(version, &manifest.actions).unwrap();
        let resolved = manifest.resolved.clone();
        let table = Self {
            root: self.root.clone(),
            snapshot: Arc::new(next),
            resolved: resolved.unwrap_or_else(|| self.resolved.clone()),
        };
        (table, manifest)
    }

    /// Note and document by key.
    async fn rows(&self) -> BTreeMap<i64, (String, String)> {
        let columns = Schema::new(vec![
            Field::new("id", DataType::Int64, true),
            Field::new("note", DataType::Utf8, true),
            Field::new("document", DataType::Utf8, true),
        ]);
        let options = ReadOptions::live(Arc::new(columns));
        let mut found = BTreeMap::new();
        for file in self.snapshot.files.iter() {
            let stream = read_file(&self.root, self.snapshot.schema(), file, &options).await;
            let rows = stream.unwrap().collect().await.unwrap().rows;
            let text = |column: usize, row| rows.column(column).as_string::<i32>().value(row);
            let ids = rows.column(0).as_primitive::<Int64Type>().values();
            for (row, id) in ids.iter().enumerate() {
                let values = (text(1, row).to_owned(), text(2, row).to_owned());
                assert!(found.insert(*id, values).is_none(), "key {id} twice");
            }
        }
        found
    }

    /// Key, type and document of the changes of a commit.
    async fn changes(&self, manifest: &Manifest) -> BTreeSet<(i64, String, String)> {
        let mut found = BTreeSet::new();
        for action in &manifest.actions {
            let Action::Cdc(file) = action else { continue };
            let path = path::decode(&file.path).unwrap();
            let rows = read_rows(&self.root, &path, None, RowSelection::All).await;
            for rows in rows.unwrap().collect().await.unwrap() {
                let text =
                    |column: &str, row| rows[column].as_string::<i32>().value(row).to_owned();
                let ids = rows["id"].as_primitive::<Int64Type>().values();
                for (row, id) in ids.iter().enumerate() {
                    found.insert((*id, text("_change_type", row), text("document", row)));
                }
            }
        }
        found
    }
}

/// Text that hardly shrinks: files tell by their size what their rows take.
fn document(of: u64) -> String {
    let mut state = of + 1;
    let letters = (0..DOCUMENT_BYTES).map(|_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(b'a' + u8::try_from(state % 16).unwrap())
    });
    letters.collect()
}

fn files_added(manifest: &Manifest) -> usize {
    let actions = manifest.actions.iter();
    actions.filter(|a| matches!(a, Action::Add(_))).count()
}

fn counts_of_rows(manifest: &Manifest) -> Counters {
    Counters {
        files_written: 0,
        files_touched: 0,
        bytes_written: 0,
        ..manifest.counters
    }
}

#[tokio::test]
async fn stored_rows_beyond_their_memory_are_merged_in_ranges_with_the_same_result() {
    let inserts: Vec<String> = (0..ROWS)
        .map(|id| {
            let document = document(id);
            format!(r#"{{"id":{id},"seq":1,"note":"a","document":"{document}"}}"#)
        })
        .collect();
    let updates: Vec<String> = (0..ROWS)
        .map(|id| format!(r#"{{"id":{id},"seq":2,"note":"b","document":null}}"#))
        .collect();
    let (before, _) = Table::new(SPEC).apply(1, &inserts, Limits::default()).await;
    let (whole, at_once) = before.apply(2, &updates, Limits::default()).await;
    let directory = tempfile::tempdir().unwrap();
    let little = Limits {
        memory_bytes: 1 << 20,
        spill_directory: Some(directory.path().into()),
        threads: None,
    };
    let (parts, in_ranges) = before.apply(3, &updates, little).await;

    assert_eq!(files_added(&at_once), 1);
    // Files of several ranges end early in so little memory.
    assert!(files_added(&in_ranges) > 1);
    assert_eq!(counts_of_rows(&in_ranges), counts_of_rows(&at_once));
    assert_eq!(in_ranges.counters.updated, ROWS);
    let rows = parts.rows().await;
    assert_eq!(rows.len() as u64, ROWS);
    assert!(rows.values().all(|(note, _)| note == "b"));
    assert!(rows[&7].1 == document(7), "a document was lost");
    assert!(rows == whole.rows().await, "another table");
    let changes = parts.changes(&in_ranges).await;
    assert_eq!(changes.len() as u64, 2 * ROWS);
    assert!(changes == whole.changes(&at_once).await, "another feed");
}

#[tokio::test]
async fn slices_that_are_merged_beside_each_other_share_their_files() {
    const KEYS: i64 = 9_000;
    let event = |id: i64, sequence: u64, note: &str, document: &str| {
        format!(r#"{{"id":{id},"seq":{sequence},"note":"{note}","document":{document}}}"#)
    };
    let side = |id: i64| ["left", "right"][usize::from(id % 2 == 0)];
    let of = |rest: i64| (0..KEYS).filter(move |id| id % 3 == rest);
    let third = KEYS.cast_unsigned() / 3;
    // Twice the events of the keys.
    let inserts = (0..KEYS).map(|id| event(id, 2, side(id), &format!("\"{id}\"")));
    let older = (0..KEYS).map(|id| event(id, 1, "older", "null"));
    let inserts: Vec<String> = inserts.chain(older).collect();
    // All change sides, and their documents stay those of the stored rows.
    let deletes = of(0).map(|id| event(id, 4, "gone", "null"));
    let updates = of(1).map(|id| event(id, 4, side(id + 1), "null"));
    let changes: Vec<String> = deletes.chain(updates).collect();
    // A part of the rows that were written last.
    let late = of(0).map(|id| event(id, 3, "late", "null"));
    let again = |id: &i64| id % 9 == 1;
    let updates = of(1).filter(again).map(|id| event(id, 5, side(id), "null"));
    let last: Vec<String> = late.chain(updates).collect();

    // New files, and those with new deletion vectors.
    for (partition_by, files) in [("", [1, 2, 2]), ("partition_by: [note]\n", [2, 4, 4])] {
        let spec = format!("{SPEC}apply_as_deletes: note = 'gone'\n{partition_by}");
        let table = Table::new(&spec);
        let (table, first) = table.apply(1, &inserts, Limits::default()).await;
        let (table, next) = table.apply(2, &changes, Limits::default()).await;
        let (table, end) = table.apply(3, &last, Limits::default()).await;
        assert_eq!([&first, &next, &end].map(files_added), files);
        assert_eq!(first.counters.inserted, 3 * third);
        let counts = |made: &Manifest| {
            let counters = made.counters;
            (counters.updated, counters.deleted, counters.late)
        };
        assert_eq!(counts(&next), (third, third, 0));
        assert_eq!(counts(&end), (third / 3, 0, third));
        let unchanged = of(2).map(|id| (id, side(id)));
        let changed = of(1).map(|id| (id, side(if again(&id) { id } else { id + 1 })));
        let expected = unchanged.chain(changed);
        let expected = expected.map(|(id, note)| (id, (note.to_owned(), id.to_string())));
        assert!(table.rows().await == expected.collect(), "another table");
        assert_eq!(table.changes(&next).await.len() as u64, 3 * third);
    }
}
