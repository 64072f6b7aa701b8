//! Events on their way into one temporary file, by group.

use std::sync::Arc;

use tidegate_change::{Error, Result};

use crate::events::backlog::EventReader;
use crate::events::event_part::EventPart;
use crate::resources::spill::{SpillFile, SpilledBatch};

/// Puts the events of parts into groups, part by part.
pub(crate) struct Regrouping<'a> {
    reader: &'a EventReader,
    file: Arc<SpillFile>,
    groups: Vec<Vec<SpilledBatch>>,
}

impl<'a> Regrouping<'a> {
    /// No events in that many groups.
    ///
    /// # Errors
    /// What the disk says.
    pub(crate) fn new(reader: &'a EventReader, groups: usize) -> Result<Self> {
        Ok(Self {
            reader,
            file: Arc::new(reader.directory.file()?),
            groups: vec![Vec::new(); groups],
        })
    }

    /// Adds events of a part, each with its group.
    ///
    /// # Errors
    /// `STORAGE_FULL`, or what else the disk says; `INTERNAL` for a group that is not there.
    pub(crate) fn put(
        &mut self,
        part: &EventPart,
        events: impl IntoIterator<Item = (u32, usize)>,
    ) -> Result<()> {
        let mut groups: Vec<Vec<u32>> = vec![Vec::new(); self.groups.len()];
        for (event, group) in events {
            let group = groups.get_mut(group);
            group
                .ok_or_else(|| Error::internal("an event belongs to no group"))?
                .push(event);
        }
        for (written, events) in self.groups.iter_mut().zip(groups) {
            if !events.is_empty() {
                written.push(self.reader.write(&self.file, &part.take(&events)?)?);
            }
        }
        Ok(())
    }

    /// The groups; those without events are empty.
    pub(crate) fn finish(self) -> Vec<Vec<SpilledBatch>> {
        self.groups
    }
}
