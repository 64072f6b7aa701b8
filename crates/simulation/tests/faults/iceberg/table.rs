//! An Iceberg table in embedded mode, whose own publisher can be killed or cut off from the disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use tidegate_change::clock::{SystemClock, SystemRandom};
use tidegate_change::{Clock, Result, TableSpec, TableVersion};
use tidegate_delta::store::{Step, StepHook, StepKind};
use tidegate_delta::{DeltaLog, TableRoot, TableSnapshot};
use tidegate_engine::{ApplyOptions, OpenOptions, SourceArgument, TableEngine};
use tidegate_iceberg::{Published, Publisher};
use tidegate_simulation::drivers::embedded::{SetClock, runtime};
use tidegate_simulation::faults::FaultHook;
use tidegate_simulation::tier::by_tier;

use super::reader::delta_rows;
use crate::faults::table::{TABLE, table_files};

/// Longer than every retention.
const LONG_MS: i64 = 60 * 86_400_000;

/// Passes the steps of publication and vacuum to a [`FaultHook`], and fails publications during an outage.
#[derive(Debug)]
struct IcebergSteps {
    faults: FaultHook,
    has_outage: AtomicBool,
}

impl StepHook for IcebergSteps {
    fn before(&self, step: &Step<'_>) -> io::Result<()> {
        let path = step.path.to_string_lossy();
        let (is_draft, is_delete) = (
            path.contains("_tidegate/iceberg"),
            step.kind == StepKind::Delete,
        );
        if is_draft && !is_delete && self.has_outage.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let is_of_iceberg = is_draft || path.contains("/metadata");
        // Readers cannot tell the other steps apart, so only the full tier kills there.
        let changes_a_name = is_delete || matches!(step.kind, StepKind::Link | StepKind::Rename);
        match is_of_iceberg && by_tier(changes_a_name, true) {
            true => self.faults.before(step),
            false if is_delete && path.ends_with(".parquet") => self.faults.before(step),
            false => Ok(()),
        }
    }
}

fn spec(iceberg_version: Option<u8>) -> TableSpec {
    let column = |name, kind| json!({"name": name, "type": kind});
    let spec = json!({
        "name": TABLE, "keys": ["id"], "sequence_by": "seq", "apply_as_deletes": "op = 'D'",
        "schema": [column("id", "long"), column("seq", "long"), column("op", "string")],
        "iceberg": true, "iceberg_version": iceberg_version, "maintenance": "manual",
    });
    serde_json::from_value(spec).unwrap()
}

pub(super) struct Table {
    pub(super) root: TableRoot,
    /// The URL of the root in Iceberg files.
    pub(super) location: String,
    directory: PathBuf,
    embedded: TableEngine,
    clock: Arc<SetClock>,
    steps: Arc<IcebergSteps>,
}

impl Table {
    /// Creates the table. Until [`Self::set_outage`], only [`Self::publish`] publishes it.
    pub(super) fn create(directory: &Path) -> Self {
        let table = Self::open(directory, FaultHook::counting());
        runtime()
            .block_on(table.embedded.create_table(spec(None)))
            .unwrap();
        table
    }

    pub(super) fn upgrade(&self) {
        runtime()
            .block_on(self.embedded.alter_table(TABLE, spec(Some(3))))
            .unwrap();
    }

    /// Opens the table, with an outage.
    pub(super) fn open(directory: &Path, faults: FaultHook) -> Self {
        fs::create_dir_all(directory).unwrap();
        let directory = directory.canonicalize().unwrap();
        // Expiry compares the clock with the modification times of files.
        let clock = Arc::new(SetClock::new(SystemClock.now_ms()));
        let steps = Arc::new(IcebergSteps {
            faults,
            has_outage: AtomicBool::new(true),
        });
        let options = OpenOptions {
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            step_hook: Some(Arc::clone(&steps) as Arc<dyn StepHook>),
            wait_lock: true,
            ..OpenOptions::default()
        };
        let data = directory.join("data");
        let root = data.join("lake").join(TABLE);
        Self {
            embedded: runtime()
                .block_on(TableEngine::open(&data, options))
                .unwrap(),
            location: format!("file://{}", root.display()),
            root: TableRoot::local(root),
            directory,
            clock,
            steps,
        }
    }

    /// Sets whether the publication that follows each operation fails.
    pub(super) fn set_outage(&self, has_outage: bool) {
        self.steps.has_outage.store(has_outage, Ordering::Relaxed);
    }

    pub(super) fn snapshot(&self, version: Option<TableVersion>) -> TableSnapshot {
        let log = DeltaLog::new(self.root.clone());
        runtime().block_on(log.snapshot(version)).unwrap()
    }

    pub(super) fn head(&self) -> TableSnapshot {
        self.snapshot(None)
    }

    /// The publisher of another node.
    pub(super) fn publisher(&self) -> Publisher<'_> {
        Publisher {
            root: &self.root,
            location: &self.location,
            random: &SystemRandom,
            now_ms: self.clock.now_ms(),
            checks_files: false,
            fresh_from: None,
        }
    }

    pub(super) fn try_publish(&self, snapshot: &TableSnapshot) -> Result<Published> {
        runtime().block_on(self.publisher().publish(snapshot))
    }

    pub(super) fn publish(&self) {
        self.try_publish(&self.head()).unwrap();
    }

    /// Deletes the rows whose id matches, and inserts `count` rows with ids from 1,000 times the current version.
    pub(super) fn apply(&self, count: i64, is_deleted: impl Fn(i64) -> bool) {
        let head = self.head();
        let mut deleted = delta_rows(self, &head);
        deleted.retain(|id| is_deleted(*id));
        self.apply_at(head.version.0.cast_signed(), count, &deleted);
    }

    /// As [`Self::apply`], without reading the table, whose version is `seq`.
    pub(super) fn apply_at(&self, seq: i64, count: i64, deleted: &[i64]) {
        let event = |id: i64, op: &str| format!("{}\n", json!({"id": id, "seq": seq, "op": op}));
        let deletes = deleted.iter().map(|id| event(*id, "D"));
        let inserts = (0..count).map(|number| event(seq * 1_000 + number, "I"));
        let file = self.directory.join("batch.jsonl");
        fs::write(&file, deletes.chain(inserts).collect::<String>()).unwrap();
        let sources = [SourceArgument::Path(file.to_string_lossy().into_owned())];
        let options = ApplyOptions::default();
        let applied = self.embedded.apply(TABLE, &sources, &options);
        runtime().block_on(applied).unwrap();
    }

    pub(super) fn compact(&self) {
        let optimized = runtime().block_on(self.embedded.optimize(TABLE, true));
        assert!(optimized.unwrap().files_removed > 0);
    }

    /// Returns to the version that is `back` versions old.
    pub(super) fn restore(&self, back: u64) {
        let version = TableVersion(self.head().version.0 - back);
        let restored = self.embedded.restore(TABLE, version);
        runtime().block_on(restored).unwrap();
    }

    /// Vacuums after the retention of all versions has passed.
    pub(super) fn vacuum(&self) {
        let committed_ms = self.head().in_commit_timestamp_ms.unwrap();
        self.clock.set(committed_ms + LONG_MS);
        let vacuumed = self.embedded.vacuum(TABLE, false);
        runtime().block_on(vacuumed).unwrap();
    }

    /// The paths below the root that contain a text.
    pub(super) fn paths(&self, part: &str) -> Vec<String> {
        let paths = table_files(&self.directory).into_iter();
        paths.filter(|path| path.contains(part)).collect()
    }

    pub(super) fn file(&self, path: &str) -> PathBuf {
        self.directory.join("data/lake").join(TABLE).join(path)
    }

    pub(super) fn metadata(&self, number: u64) -> Option<Value> {
        let file = self.file(&format!("metadata/v{number}.metadata.json"));
        Some(serde_json::from_slice(&fs::read(file).ok()?).unwrap())
    }
}
