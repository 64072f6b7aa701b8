use std::sync::Arc;

use object_store::memory::InMemory;
use tidegate_apply::{FileAdmission, SourceFile, SourceInput};
use tidegate_change::Digest;
use tidegate_change::file_trace::FileTrace;
use tidegate_change::spec::{TableMode, TableSpec};
use tidegate_decode::FileProfile;
use tidegate_delta::TableRoot;

use super::runs::LedgerRun;
use super::*;

/// A ledger that gets its entries from its own verdicts.
struct GrowingLedger {
    spec: TableSpec,
    secret: &'static str,
    entries: Vec<FileEntry>,
}

impl GrowingLedger {
    fn new(mode: TableMode) -> Self {
        let (secret, entries) = ("secret", Vec::new());
        let mut spec = TableSpec::from_yaml("{name: t, mode: append}").unwrap();
        spec.mode = mode;
        Self {
            spec,
            secret,
            entries,
        }
    }

    /// Submits files as `path inode content`, and describes each verdict. The first directory is above the name.
    async fn submit(&mut self, batch: u64, files: &[&str]) -> Vec<String> {
        let keys = LedgerKeys::new(Digest::of(self.secret.as_bytes()), []);
        let ledger = FileLedger::new(keys, &self.spec, batch, self.entries.clone());
        let (mut sources, mut sightings) = (Vec::new(), Vec::new());
        for text in files {
            let [path, inode, content] = Vec::from_iter(text.splitn(3, ' '))[..] else {
                panic!("{text}");
            };
            let trace = FileTrace {
                path: name_hash(path),
                birth: inode.parse().unwrap(),
            };
            let file = SourceFile {
                name: path.split_once('/').unwrap().1.to_owned(),
                input: SourceInput::Bytes(format!("h\n{}\n", content.replace(' ', "\n")).into()),
                format: None,
                stamp: None,
                origin: Some(path.into()),
                written_ms: None,
                trace: Some(trace),
                admission: FileAdmission::default(),
            };
            let mut sighting = FileSighting::new(&file.directories_above(), &file);
            sighting.profile =
                FileProfile::of(&|| file.open(), ledger.lengths_for(&sighting), true).ok();
            sources.push(file);
            sightings.push(sighting);
        }

        let (order, mut verdicts) = (self.entries.len() as u64 + 1, Vec::new());
        for (file, standing) in sources
            .iter()
            .zip(&sightings)
            .zip(ledger.recognize(&sightings))
        {
            let overlap = ledger.overlap(standing, file).await.unwrap();
            let (text, entry) = match ledger.decide(file.1, standing, overlap, false) {
                FileVerdict::Skip(entry) => ("skip".to_owned(), entry),
                FileVerdict::Apply(admission, entry) if admission.is_revision => {
                    ("revise".to_owned(), Some(entry))
                }
                FileVerdict::Apply(admission, entry) => {
                    (format!("from {}", admission.applied_bytes), Some(entry))
                }
                FileVerdict::Stop => ("stop".to_owned(), None),
            };
            self.entries
                .extend(entry.map(|entry| FileEntry { order, ..entry }));
            verdicts.push(text);
        }
        verdicts
    }
}

#[tokio::test]
async fn a_keyed_table_applies_a_file_that_changes_back() {
    let mut ledger = GrowingLedger::new(TableMode::Cdc);
    for (content, verdict) in [
        ("90", "from 0"),
        ("90", "skip"),
        ("19", "from 0"),
        ("90", "from 0"),
        ("90 5", "from 5"),
        ("90", "skip"),
    ] {
        assert_eq!(
            ledger.submit(0, &[&format!("in/a.csv 1 {content}")]).await,
            [verdict],
            "{content}"
        );
    }
}

#[tokio::test]
async fn a_renamed_file_is_compared_with_its_latest_version() {
    let mut ledger = GrowingLedger::new(TableMode::Append);
    for (file, verdict) in [
        ("in/a.csv 1 a b", "from 0"),
        ("in/b.csv 1 a b c", "from 6"),
        ("in/b.csv 1 a b c d", "from 8"),
        ("in/c.csv 1 a b c x", "revise"),
    ] {
        assert_eq!(ledger.submit(0, &[file]).await, [verdict], "{file}");
    }
}

#[tokio::test]
async fn an_append_table_tells_a_correction_from_new_records() {
    let mut ledger = GrowingLedger::new(TableMode::Append);
    for (batch, content, verdict) in [
        (1, "a b c", "from 0"),
        (2, "a x c", "revise"),
        (3, "d e a", "from 0"),
        (3, "f", "revise"),
    ] {
        assert_eq!(
            ledger
                .submit(batch, &[&format!("in/a.csv 1 {content}")])
                .await,
            [verdict],
            "{content}"
        );
    }
}

#[tokio::test]
async fn a_rotated_file_continues_under_its_new_name() {
    let mut ledger = GrowingLedger::new(TableMode::Append);
    ledger.submit(0, &["in/a.log 1 a b"]).await;
    let rotated = ["in/a.log 2 a b x", "in/a.1.log 1 a b c"];
    assert_eq!(ledger.submit(0, &rotated).await, ["from 0", "from 6"]);
    assert_eq!(ledger.submit(0, &rotated).await, ["skip", "skip"]);
}

#[tokio::test]
async fn equal_content_proves_a_rename_only_within_a_batch_id_and_a_day() {
    let mut ledger = GrowingLedger::new(TableMode::Append);
    ledger.submit(1, &["2026-03-01/a.csv 1 x"]).await;
    assert_eq!(ledger.submit(1, &["2026-03-01/b.csv 2 x"]).await, ["skip"]);
    assert_eq!(
        ledger
            .submit(1, &["2026-03-01/b.csv.gz 3 x", "2026-03-01/c.csv 4 x"])
            .await,
        ["skip", "from 0"]
    );
    assert_eq!(
        ledger.submit(1, &["2026-03-02/a.csv 5 x"]).await,
        ["from 0"]
    );
    assert_eq!(
        ledger.submit(2, &["2026-03-01/d.csv 6 x"]).await,
        ["from 0"]
    );
}

#[tokio::test]
async fn files_of_one_name_in_two_directories_do_not_replace_each_other() {
    let mut ledger = GrowingLedger::new(TableMode::Cdc);
    ledger.submit(0, &["east/a.csv 1 x"]).await;
    ledger.submit(0, &["west/a.csv 2 y"]).await;
    assert_eq!(
        ledger
            .submit(0, &["east/a.csv 1 x", "west/a.csv 2 y"])
            .await,
        ["skip", "skip"]
    );
}

#[tokio::test]
async fn without_its_key_an_entry_is_compared_by_length() {
    let mut ledger = GrowingLedger::new(TableMode::Cdc);
    ledger.submit(0, &["in/a.csv 1 x"]).await;
    ledger.secret = "another";
    assert_eq!(ledger.submit(0, &["in/a.csv 1 x"]).await, ["skip"]);
    assert_eq!(ledger.submit(0, &["in/a.csv 1 x y"]).await, ["stop"]);
}

#[test]
fn an_entry_keeps_its_stored_text() {
    let entry = FileEntry {
        place: 1,
        order: 256,
        replaces: true,
        digest: 2,
        ..FileEntry::default()
    };
    let text = entry.to_text();
    assert_eq!(text.len(), 2 * (FileEntry::BYTES - 64));
    assert_eq!(FileEntry::from_text(&text).unwrap(), entry);
    assert!(FileEntry::from_text("xy").is_err());
}

#[tokio::test]
async fn a_run_finds_exactly_the_entries_of_its_keys() {
    let root = TableRoot::new(Arc::new(InMemory::new()), "t".into());
    let entry = |number: u64| FileEntry {
        place: name_hash(&number.to_string()),
        order: number,
        ..FileEntry::default()
    };
    let batch = name_hash("a batch with many files");
    let by_place = (0..3_000).map(entry).map(|entry| (entry.place, entry));
    let all = by_place.chain((0..2_000).map(|number| (batch, entry(number))));
    let run = LedgerRun::write(&root, "r".into(), all.collect())
        .await
        .unwrap();

    assert_eq!(run.find(&root, &[batch]).await.unwrap().len(), 2_000);
    for number in (0..4_000).step_by(37) {
        let found = run.find(&root, &[entry(number).place]).await.unwrap();
        assert_eq!(
            found,
            Vec::from_iter((number < 3_000).then(|| entry(number)))
        );
    }
    assert_eq!(run.read(&root).await.unwrap().len(), 5_000);
}
