//! Lists the source tables of some topics, without writing anything.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidegate_change::{Code, Error, Result};
use tidegate_stream::source::Inventory;

use super::Kafka;
use crate::log::{Assignment, Events, Log};
use crate::registry::Schemas;

/// The offsets at the end of each partition that a sample reads.
const SAMPLE_OFFSETS: i64 = 100;

impl Kafka {
    /// Reads all retained records, and counts them by source table.
    pub(crate) async fn inventory(mut self) -> Result<Inventory> {
        let (mut inventory, format) = (Inventory::default(), self.pipeline.format);
        let count = |_: &str, source: &str, events: &dyn Events| {
            inventory.add(source, events.keys(format), Some(events.count() as u64));
        };
        self.visit(|range| range, count).await?;
        Ok(inventory)
    }

    /// Reads the latest records. It fails if none of a topic's can be decoded, whereas single ones are left to `on_invalid`.
    pub(crate) async fn sample(mut self) -> Result<Inventory> {
        let (mut inventory, format) = (Inventory::default(), self.pipeline.format);
        let (mut problems, mut readable) = (BTreeMap::new(), BTreeSet::new());
        let note = |topic: &str, source: &str, events: &dyn Events| {
            let unnamed = || {
                source
                    .is_empty()
                    .then(|| format!("expected a {format} event that names its table"))
            };
            if let Some(problem) = events.problem().or_else(unnamed) {
                problems.insert(topic.to_owned(), problem);
            } else {
                readable.insert(topic.to_owned());
                inventory.add(source, events.keys(format), None);
            }
        };
        self.visit(
            |range| range.start.max(range.end - SAMPLE_OFFSETS)..range.end,
            note,
        )
        .await?;

        if let Some((topic, problem)) = problems
            .iter()
            .find(|(topic, _)| !readable.contains(*topic))
        {
            return Err(Error::new(
                Code::InvalidRecord,
                format!("topic {topic}: {problem}"),
            ));
        }
        if readable.is_empty() {
            Schemas::new(&self.spec)?.check().await?;
        }
        Ok(inventory)
    }

    /// Reads a part of each partition, and passes on the records by topic and source table.
    async fn visit(
        &mut self,
        part: fn(Range<i64>) -> Range<i64>,
        mut each: impl FnMut(&str, &str, &dyn Events),
    ) -> Result<()> {
        // Counting needs no spool.
        self.pipeline.trigger.max_interval = None;
        let extent = self.probe().await?;
        if let Some(failure) = extent.unavailable.values().next() {
            return Err(failure.into());
        }
        let assign = |(partition, range)| {
            let assignment = Assignment {
                range: part(range),
                anchor: None,
                sources: BTreeSet::new(),
            };
            (partition, assignment)
        };
        let mut reader = self.reader()?;
        reader.assign(extent.ranges.into_iter().map(assign).collect())?;

        loop {
            let batch;
            (reader, batch) = reader.read(None).await?;
            for (partition, read) in &batch.partitions {
                if let Some(failure) = &read.failure {
                    return Err(failure.into());
                }
                for (source, events) in &read.sources {
                    each(&partition.topic, source, &**events);
                }
            }
            if batch.is_last {
                return Ok(());
            }
        }
    }
}
