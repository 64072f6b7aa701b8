//! Collects the events that departures need, in groups of whole chains that fit in memory.
//!
//! A chain is a set of keys that key changes link. One chain with the events of its keys bounds the memory.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_change::{IndexHash, Result};

use super::hashes;
use super::links::Link;
use crate::events::backlog::{Backlog, EventReader};
use crate::events::event_part::EventPart;
use crate::events::regrouping::Regrouping;
use crate::resources::spill::SpilledBatch;

/// Parts into which spilled chains are divided.
const PARTS: usize = 64;

/// A union-find structure over keys.
#[derive(Default)]
pub(super) struct Chains {
    /// Position of each key in `parents`, and whether a row departs from it.
    keys: HashMap<IndexHash, (usize, bool)>,
    parents: Vec<usize>,
}

/// Chains that are processed together.
pub(super) struct Group<'a> {
    /// Chain by chain, each by ascending sequence.
    pub links: Vec<&'a Link>,
    /// The key changes that lack values, and all events of the old keys.
    pub events: GroupEvents,
}

pub(super) enum GroupEvents {
    Held(Vec<EventPart>),
    Spilled(Arc<EventReader>, Vec<SpilledBatch>),
}

impl GroupEvents {
    pub(super) fn load(self) -> Result<Vec<EventPart>> {
        match self {
            Self::Held(parts) => Ok(parts),
            Self::Spilled(reader, batches) => {
                batches.iter().map(|batch| reader.load(batch)).collect()
            }
        }
    }
}

impl Chains {
    pub(super) fn of(links: &[Link]) -> Self {
        let mut chains = Self::default();
        for link in links {
            let old = link.old.map(|key| chains.add(key, true));
            let new = link.new.map(|key| chains.add(key, false));
            if let Some((old, new)) = old.zip(new) {
                let (old, new) = (chains.root(old), chains.root(new));
                chains.parents[new] = old;
            }
        }
        chains
    }

    /// Copies the events of the chains out of the backlog. `links` are by ascending sequence.
    pub(super) fn extract<'a>(
        mut self,
        backlog: &Backlog,
        links: &'a [Link],
        bytes_max: usize,
    ) -> Result<Vec<Group<'a>>> {
        let mut chain = |link: &'a Link| Some((self.chain(link.old.or(link.new)?, true)?, link));
        let mut links: Vec<(usize, &Link)> = links.iter().filter_map(&mut chain).collect();
        links.sort_by_key(|(chain, _)| *chain);
        if !backlog.has_spilled() {
            let mut parts = Vec::new();
            backlog.visit(|part| {
                let wanted: Vec<u32> = self
                    .wanted(part)?
                    .into_iter()
                    .map(|(event, _)| event)
                    .collect();
                if !wanted.is_empty() {
                    parts.push(part.take(&wanted)?);
                }
                Ok(())
            })?;
            let links = links.into_iter().map(|(_, link)| link).collect();
            return Ok(vec![Group {
                links,
                events: GroupEvents::Held(parts),
            }]);
        }
        let reader = backlog.reader();
        let mut regrouping = Regrouping::new(&reader, PARTS)?;
        backlog.visit(|part| regrouping.put(part, self.wanted(part)?))?;
        let mut parts: Vec<(Vec<&Link>, Vec<SpilledBatch>)> = regrouping
            .finish()
            .into_iter()
            .map(|batches| (Vec::new(), batches))
            .collect();
        for (chain, link) in links {
            parts[chain % PARTS].0.push(link);
        }
        let (mut fitting, mut bytes) = (Vec::<(Vec<&Link>, Vec<SpilledBatch>)>::new(), 0);
        for (links, batches) in parts.into_iter().filter(|(links, _)| !links.is_empty()) {
            let own: usize = batches.iter().map(|batch| batch.bytes).sum();
            bytes += own;
            match fitting.last_mut() {
                Some(last) if bytes <= bytes_max => {
                    last.0.extend(links);
                    last.1.extend(batches);
                }
                Some(_) | None => {
                    bytes = own;
                    fitting.push((links, batches));
                }
            }
        }
        let group = |(links, batches)| Group {
            links,
            events: GroupEvents::Spilled(Arc::clone(&reader), batches),
        };
        Ok(fitting.into_iter().map(group).collect())
    }

    /// The events that belong to chains, each with the part of its chain.
    fn wanted(&mut self, part: &EventPart) -> Result<Vec<(u32, usize)>> {
        let events = (0u32..).zip(hashes(&part.keys)?);
        let wanted = |(event, key): (u32, IndexHash)| {
            Some((
                event,
                self.chain(key, part.lacks_values(event as usize))? % PARTS,
            ))
        };
        Ok(events.filter_map(wanted).collect())
    }

    /// The chain of a key. Of a key that no row departs from, only the key changes are needed.
    fn chain(&mut self, key: IndexHash, is_change: bool) -> Option<usize> {
        let (key, is_old) = *self.keys.get(&key)?;
        (is_old || is_change).then(|| self.root(key))
    }

    fn add(&mut self, hash: IndexHash, is_old: bool) -> usize {
        let next = self.parents.len();
        let (key, was_old) = self.keys.entry(hash).or_insert((next, false));
        *was_old |= is_old;
        if *key == next {
            self.parents.push(next);
        }
        *key
    }

    fn root(&mut self, mut key: usize) -> usize {
        while self.parents[key] != key {
            // Halves the path, so that long chains stay cheap.
            self.parents[key] = self.parents[self.parents[key]];
            key = self.parents[key];
        }
        key
    }
}
