//! A flow that is only `SELECT *` of files. It has no transform, so its batches are compared with Spark's rules here.

use tidegate_change::Result;
use tidegate_stream::host::DirectBatch;

use super::target::{Events, Target};
use crate::context::Context;
use crate::settings::FileRules;
use crate::sources::{FileOptions, Files};

/// The table's property that is `false` if the files of a pipeline are not compared.
fn compared_property(pipeline: &str) -> String {
    format!("pipeline.{pipeline}.compared")
}

/// Stores a flow's rules in its target. The default needs no property, so that existing tables keep their specs.
pub(super) fn store_rules(events: &mut Events, target: &Target, pipeline: &str, rules: FileRules) {
    let property = compared_property(pipeline);
    let is_compared = rules == FileRules::Warn;
    let is_stored = target
        .stored
        .as_ref()
        .is_some_and(|stored| stored.spec.properties.contains_key(&property));
    if is_stored || !is_compared {
        events.properties.insert(property, is_compared.to_string());
    }
}

pub(super) async fn compare(context: Context, batch: DirectBatch) -> Result<()> {
    let reader = context.engine.host.reader().await?;
    let stored = reader.resolved(&batch.table).await?;
    let properties = &stored.spec.properties;
    // A pipeline file can also have a name like that of a flow.
    let has_file_flow = properties
        .keys()
        .any(|name| name.starts_with("source.") && name.ends_with(".columns"));
    let is_compared = properties
        .get(&compared_property(&batch.pipeline))
        .is_none_or(|value| value != "false");
    if has_file_flow && is_compared {
        let mut options = FileOptions::default();
        options.columns.extend(
            stored
                .columns
                .into_iter()
                .map(|known| (known.column.name, known.column.type_name)),
        );
        let files = Files::of(&context, &batch.files, &options)?;
        Box::pin(files.compare_with_spark(options)).await;
    }
    Ok(())
}
