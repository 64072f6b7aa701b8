//! Real tables in a temporary directory, fed by the driver from a fake log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use tidegate_change::spec::SourceFormat;
use tidegate_change::stop::AcceptanceTerm;
use tidegate_change::{Code, Result, TableVersion};
use tidegate_cluster::metadata::PipelineChange;
use tidegate_engine::{OpenOptions, StopNotes, TableEngine};
use tidegate_query::ReadOptions;
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::checkpoint::published::mark_running;
use tidegate_stream::host::Host;
use tidegate_stream::run::{Event, RunOptions};
use tidegate_stream::session::Session;
use tidegate_stream::spec::{ReadSettings, SourceChoice, SourceFields, StreamSpec, Unspecified};

use super::fake::FakeLog;
use crate::progress::LogProgress;

#[derive(Deserialize, JsonSchema)]
struct FormatOnly {
    format: SourceFormat,
}

impl SourceFields for FormatOnly {
    fn choose(self) -> Result<SourceChoice> {
        Ok(SourceChoice {
            section: Arc::new(Unspecified),
            format: self.format,
            reading: ReadSettings::default(),
        })
    }
}

pub(super) struct Rig {
    pub(super) log: FakeLog,
    pub(super) host: Host,
    /// The `tables` section of the pipeline file.
    pub(super) rules: Value,
    /// Events that were committed to each table, including repeats.
    pub(super) events: Arc<Mutex<BTreeMap<String, u64>>>,
    _directory: TempDir,
}

impl Rig {
    pub(super) async fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let embedded = Box::pin(TableEngine::open(directory.path(), OpenOptions::default())).await;
        Self {
            log: FakeLog::default(),
            host: Host::embedded(Arc::new(embedded.unwrap())),
            rules: json!([{}]),
            events: Arc::default(),
            _directory: directory,
        }
    }

    async fn session(&self) -> Session {
        let file = json!({
            "name": "p", "source": {"format": "debezium"}, "tables": self.rules,
            "defaults": {"schema": [{"name": "id", "type": "long"}]},
        });
        let events = Arc::clone(&self.events);
        let observer = move |event: Event<'_>| {
            if let Event::Committed(results) = event {
                for result in results {
                    let mut events = events.lock().unwrap();
                    *events.entry(result.table.clone()).or_default() += result.counters.events;
                }
            }
        };
        let options = RunOptions {
            once: true,
            observer: Some(Arc::new(observer)),
            ..RunOptions::default()
        };
        let spec = StreamSpec::from_yaml::<FormatOnly>(&file.to_string()).unwrap();
        // Creates the directory of the status files, as every run does.
        mark_running(&self.host, spec.name(), &file).unwrap();
        let empty = Checkpoint::new(vec![Box::<LogProgress>::default()]);
        let session = Box::pin(Session::claim(self.host.clone(), spec, options, empty));
        session.await.unwrap()
    }

    /// The error code of each table that failed. The empty name stands for the source.
    pub(super) async fn run(&self) -> Result<BTreeMap<String, String>> {
        let mut session = self.session().await;
        Box::pin(crate::log::run(&mut session, &self.log)).await?;
        let report = session.report()?;
        let tables = report.tables.into_iter();
        let errors = tables.map(|table| (table.result.table, table.error));
        let errors = errors.chain([(String::new(), report.error)]);
        Ok(errors
            .filter_map(|(table, error)| Some((table, error?.code)))
            .collect())
    }

    /// Runs, and checks which tables fail.
    pub(super) async fn expect(&self, failures: &[(&str, &str)]) {
        let found = self.run().await.unwrap();
        let found: Vec<_> = found
            .iter()
            .map(|(t, c)| (t.as_str(), c.as_str()))
            .collect();
        assert_eq!(found, failures);
    }

    pub(super) async fn seek(&self, table: Option<&str>, to: &str) -> Vec<v1::PipelineMove> {
        let request = v1::SeekPipelineRequest {
            table: table.map(str::to_owned),
            to: to.to_owned(),
            ..v1::SeekPipelineRequest::default()
        };
        let mut session = self.session().await;
        let moves = Box::pin(crate::log::seek(&mut session, &self.log, &request));
        moves.await.unwrap()
    }

    pub(super) async fn lose_checkpoint(&self) {
        let sink = &self.host.sink;
        if !sink.state().await.unwrap().pipelines.is_empty() {
            sink.change("p", PipelineChange::Drop).await.unwrap();
        }
    }

    pub(super) fn tables(&self) -> &TableEngine {
        self.host.sink.tables()
    }

    pub(super) async fn version(&self, table: &str) -> Option<TableVersion> {
        self.host
            .sink
            .state()
            .await
            .unwrap()
            .table_named(table)?
            .1
            .head
    }

    pub(super) async fn restore(&self, table: &str, version: TableVersion) {
        Box::pin(self.tables().restore(table, version))
            .await
            .unwrap();
    }

    pub(super) async fn warnings(&self, table: &str) -> Vec<String> {
        let notes = StopNotes::new(self.tables(), table);
        let acknowledged = notes
            .acknowledge(&[], AcceptanceTerm::Pending)
            .await
            .unwrap()
            .warnings;
        acknowledged
            .into_iter()
            .map(|kept| kept.warning.code)
            .collect()
    }

    pub(super) async fn accept(&self, table: &str, code: &str) {
        StopNotes::new(self.tables(), table)
            .acknowledge(&[code.to_owned()], AcceptanceTerm::Pending)
            .await
            .unwrap();
    }

    /// The keys of a table's rows.
    pub(super) async fn ids(&self, table: &str) -> BTreeSet<i64> {
        let mut ids = BTreeSet::new();
        let snapshot = match self.tables().reader().snapshot(table, None).await {
            Err(error) if error.code() == Code::TableNotFound => return ids,
            snapshot => snapshot.unwrap(),
        };
        let root = self.tables().reader().root(table).unwrap();
        let mut rows = tidegate_query::read(&root, &snapshot, &ReadOptions::default()).unwrap();
        while let Some(batch) = rows.next_batch().await.unwrap() {
            let column = batch.column_by_name("id").unwrap();
            ids.extend(column.as_primitive::<Int64Type>().values().iter().copied());
        }
        ids
    }
}
