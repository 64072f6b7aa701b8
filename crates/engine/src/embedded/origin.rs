//! Reads the sources of the stored pipelines from their checkpoints.

use serde::Deserialize;
use tidegate_change::{Error, Result};
use tidegate_cluster::metadata::{PipelineRecord, State};
pub use tidegate_privacy::erasure::origin::{Relation, SourceAnchor, SourceOrigin, SourcedTable};

use super::checkpoints::CheckpointReader;

/// The fields of a checkpoint's head that identify its source.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Head {
    source: String,
    origin: SourceOrigin,
}

/// The origin of a stored pipeline. One that has not run since an earlier release has only its description.
pub(crate) fn origin_of(record: &PipelineRecord) -> Result<SourceOrigin> {
    if record.checkpoint.is_empty() {
        return Ok(SourceOrigin::default());
    }
    let mut head: Head = serde_json::from_str(&record.checkpoint)
        .map_err(|e| Error::corrupt("invalid pipeline checkpoint").with_source(e))?;
    // A description with an address or a path has a slash. Lineage covers the readers of the lake's own tables.
    if head.origin.is_empty() && head.source.contains('/') {
        head.origin.add_shared(&head.source);
    }
    Ok(head.origin)
}

/// The tables of the other pipelines that may read the same database, topic or directory.
pub(crate) fn in_other_pipelines(
    target: &SourcedTable,
    state: &State,
    read: CheckpointReader,
) -> Result<Vec<SourcedTable>> {
    let mut found = Vec::new();
    for (pipeline, record) in &state.pipelines {
        let origin = origin_of(record)?;
        if *pipeline == target.pipeline || target.origin.relation(&origin).is_none() {
            continue;
        }
        for table in state.tables.values() {
            found.extend(read(record, &table.name)?.map(|inputs| SourcedTable {
                table: table.name.clone(),
                pipeline: pipeline.clone(),
                origin: origin.clone(),
                sources: inputs.sources,
            }));
        }
    }
    Ok(found)
}
