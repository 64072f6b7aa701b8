//! Refreshes the materialized views of a flow's script that the flow joins, and waits for the flows that they depend on.
//!
//! A script refreshes a view before it runs the flows that read it. On a node, those flows then keep running, and would join
//! new rows with the view as it was. For example, a sale of a new day would not find that day, and be lost.
//!
//! Invariant: a batch reads these tables as of a time after its own input was listed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_apply::{FileStamp, SourceInput};
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_engine::access::Caller;
use tidegate_engine::lineage::Lineage;
use tidegate_engine::statements::QueryFiles;
use tidegate_engine::{Reader, TableEngine};
use tidegate_pipeline::ExternalTable;
use tidegate_server::extension::NodeHandle;

use super::background::engine_of;
use super::prefix;
use crate::context::{Context, Engine};
use crate::error::without_value;
use crate::host::Host;
use crate::plan::Planner;
use crate::views::query::definition_digest;
use crate::views::refresh::{self, RefreshRequest};

/// What must be current before a batch.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum JoinedInput {
    View(JoinedView),
    /// The pipeline of an earlier flow of the script.
    Flow(String),
}

/// A view of the flow's script.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct JoinedView {
    name: String,
    /// The digest of what the script defined. A flow runs without a caller, so it must not run another user's query.
    definition: String,
    /// The directory that the relative paths of that definition start from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    directory: Option<PathBuf>,
}

/// The views and flows of this session that a planned flow into `target` joins, directly or through one another. Inputs come
/// before their readers.
pub(super) async fn find(
    context: &Context,
    planner: &Planner<'_>,
    target: &str,
) -> Result<Vec<JoinedInput>> {
    let joined = planner
        .pinned
        .keys()
        .filter(|table| !planner.streams.has_table(table));
    let mut finder = ViewFinder {
        context,
        reader: &planner.reader,
        seen: BTreeSet::from([target.to_owned()]),
        found: Vec::new(),
    };
    for table in BTreeSet::from_iter(joined) {
        finder.visit(table).await?;
    }
    Ok(finder.found)
}

struct ViewFinder<'a> {
    context: &'a Context,
    reader: &'a Reader,
    seen: BTreeSet<String>,
    found: Vec<JoinedInput>,
}

impl ViewFinder<'_> {
    fn visit<'b>(&'b mut self, table: &'b str) -> BoxFuture<'b, Result<()>> {
        Box::pin(async move {
            let (session, host) = (&self.context.session, &self.context.engine.host);
            if !session.script_tables.contains(table) || !self.seen.insert(table.to_owned()) {
                return Ok(());
            }
            let Some((lineage, definition)) = stored_view(self.reader, table).await? else {
                return self.visit_flows(table).await;
            };
            let directory = match host.node() {
                Some(_) => session.directory.clone(),
                None => Some(
                    std::env::current_dir().map_err(|e| Error::io("the working directory", e))?,
                ),
            };

            for input in lineage.inputs.iter().filter(|input| !input.is_fixed) {
                self.visit(&input.name).await?;
            }
            self.found.push(JoinedInput::View(JoinedView {
                name: table.to_owned(),
                definition,
                directory,
            }));
            Ok(())
        })
    }

    /// Finds the flows that keep filling a table. Each of them updates what it joins itself.
    async fn visit_flows(&mut self, table: &str) -> Result<()> {
        let state = self.context.engine.host.writer().await?.member().state();
        let prefix = prefix(table);
        for (name, record) in state
            .pipelines
            .iter()
            .filter(|(name, _)| name.starts_with(&prefix))
        {
            let Some(definition) = &record.definition else {
                continue;
            };
            let file: Value = serde_json::from_str(definition).map_err(|e| {
                Error::corrupt(format!("pipeline {name}: invalid definition")).with_source(e)
            })?;
            if let Some(source) = file["source"]["delta"].as_str() {
                self.visit(source).await?;
            }
            self.found.push(JoinedInput::Flow(name.clone()));
        }
        Ok(())
    }
}

/// What a view has read, and the digest of its definition. None if the table is missing or is not a view.
async fn stored_view(reader: &Reader, table: &str) -> Result<Option<(Lineage, String)>> {
    if reader.identify(table).is_err() {
        return Ok(None);
    }
    let snapshot = reader.scan(table, None).await?.snapshot;
    let spec = tidegate_engine::reader::resolved_spec(table, &snapshot)?.spec;
    let lineage = Lineage::of(&snapshot)?.filter(|lineage| lineage.refresh.is_some());
    Ok(lineage.map(|lineage| (lineage, definition_digest(&spec))))
}

/// The digest of the files at each path that a refresh has read. A Delta table has none, and so always counts as changed.
type PathDigests = BTreeMap<String, Option<Digest>>;

/// Refreshes joined views for all flows of a process.
#[derive(Debug, Default)]
pub(crate) struct JoinedViewRefresher {
    /// The node whose sources confine paths.
    node: Option<NodeHandle>,
    /// A lineage does not list files. So this remembers them for each view, with the version that their refresh committed.
    listings: Mutex<BTreeMap<String, (Option<u64>, PathDigests)>>,
}

impl JoinedViewRefresher {
    pub(crate) fn new(node: Option<NodeHandle>) -> Self {
        Self {
            node,
            ..Self::default()
        }
    }

    /// Waits for the flows, and refreshes those of the views whose inputs have changed.
    pub(super) async fn catch_up(
        self: Arc<Self>,
        host: tidegate_pipeline::Host,
        inputs: Vec<JoinedInput>,
    ) -> Result<()> {
        for input in &inputs {
            let view = match input {
                JoinedInput::View(view) => view,
                JoinedInput::Flow(flow) => {
                    host.await_flow(flow).await?;
                    continue;
                }
            };
            self.refresh_if_changed(&host, view)
                .boxed()
                .await
                .map_err(|error| {
                    let name = &view.name;
                    let message = format!(
                        "the flow waits for view {name}, whose refresh failed: {}",
                        without_value(error)
                    );
                    Error::new(Code::SourceNotReady, message).with_hint(
                        "correct the view or its input, and the flow continues by itself",
                    )
                })?;
        }
        Ok(())
    }

    async fn refresh_if_changed(
        &self,
        host: &tidegate_pipeline::Host,
        view: &JoinedView,
    ) -> Result<()> {
        let sources: Arc<dyn Host> = match &self.node {
            Some(node) => Arc::new(node.clone()),
            None => Arc::new(host.clone()),
        };
        let stored = stored_view(&sources.reader().await?, &view.name).await?;
        let Some((lineage, _)) = stored.filter(|(_, definition)| *definition == view.definition)
        else {
            return Ok(());
        };
        if !self.has_changed(&*sources, &view.name, &lineage).await? {
            return Ok(());
        }

        let recorder = Arc::new(PathRecorder {
            sources,
            digests: Mutex::default(),
        });
        let engine = Engine {
            host: Arc::<PathRecorder>::clone(&recorder),
            ..engine_of(host)?
        };
        let mut context = engine.context(Caller::unrestricted());
        context.session.directory.clone_from(&view.directory);
        let request = RefreshRequest {
            definition: Some(view.definition.clone()),
            ..RefreshRequest::default()
        };
        refresh::run(&context, &view.name, request).await?;

        let refreshed = stored_view(&recorder.reader().await?, &view.name).await?;
        let version = refreshed.and_then(|(lineage, _)| refresh_version(&lineage));
        let digests = locked(&recorder.digests).clone();
        locked(&self.listings).insert(view.name.clone(), (version, digests));
        Ok(())
    }

    async fn has_changed(&self, sources: &dyn Host, view: &str, lineage: &Lineage) -> Result<bool> {
        let reader = sources.reader().await?;
        for input in lineage.inputs.iter().filter(|input| !input.is_fixed) {
            let snapshot = reader.scan(&input.name, None).await?.snapshot;
            if snapshot.metadata.id != input.id || snapshot.version.0 != input.version {
                return Ok(true);
            }
        }
        if !lineage.has_other_inputs {
            return Ok(false);
        }

        let listing = locked(&self.listings).get(view).cloned();
        let Some((_, digests)) =
            listing.filter(|(version, _)| *version == refresh_version(lineage))
        else {
            return Ok(true);
        };
        for (path, digest) in digests {
            if digest.is_none() || digest != Some(digest_of(&sources.files(&path).await?)?) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn refresh_version(lineage: &Lineage) -> Option<u64> {
    lineage.refresh.as_ref().map(|refresh| refresh.version)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Changes if a file is added, removed or written.
fn digest_of(files: &QueryFiles) -> Result<Digest> {
    let mut lines = Vec::new();
    for file in files.files() {
        lines.push(match &file.input {
            SourceInput::Object(object) => format!("{:?}", object.version()),
            SourceInput::Path(path) | SourceInput::Shared(path) => {
                let stamp = FileStamp::of(path).map_err(|e| Error::io(path.display(), e))?;
                format!("{} {stamp:?}", path.display())
            }
            SourceInput::Bytes(_) | SourceInput::Rows(_) => {
                return Err(Error::internal("a listed file is in memory"));
            }
        });
    }
    Ok(Digest::of(lines.join("\n").as_bytes()))
}

/// A host that notes what each path held when a refresh first read it.
#[derive(Debug)]
struct PathRecorder {
    sources: Arc<dyn Host>,
    digests: Mutex<PathDigests>,
}

impl Host for PathRecorder {
    fn reader(&self) -> BoxFuture<'_, Result<Reader>> {
        self.sources.reader()
    }

    fn writer(&self) -> BoxFuture<'_, Result<Arc<TableEngine>>> {
        self.sources.writer()
    }

    fn files<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<QueryFiles>> {
        Box::pin(async move {
            let files = self.sources.files(path).await?;
            let digest = digest_of(&files)?;
            locked(&self.digests)
                .entry(path.to_owned())
                .or_insert(Some(digest));
            Ok(files)
        })
    }

    fn delta<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<ExternalTable>> {
        locked(&self.digests).insert(location.to_owned(), None);
        self.sources.delta(location)
    }

    fn node(&self) -> Option<&NodeHandle> {
        self.sources.node()
    }
}
