//! SCD 2 and snapshots in the model.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;
use tidegate_change::Code;

use super::events::{Event, Kind};
use super::{Oracle, Refusal, Row, fold};
use crate::scenario::{Batch, ScenarioSpec};
use crate::value::{self, Value};

/// Whether a change of this column opens a version.
pub(super) fn is_tracked(spec: &ScenarioSpec, column: &str) -> bool {
    let names = |list: &Json| {
        list.as_array()
            .is_some_and(|own| own.contains(&column.into()))
    };
    match &spec.track_history {
        None => true,
        Some(listed) => listed
            .get("except")
            .map_or_else(|| names(listed), |own| !names(own)),
    }
}

impl Oracle {
    /// The versions of all keys, by key and start: the maximal intervals over which the SCD 1 row has equal tracked
    /// values. So intervals never overlap, and the open versions are the SCD 1 table (R-H1, R-H13).
    pub(super) fn versions(&self, tracked: &[usize]) -> BTreeMap<Row, Row> {
        let mut versions = BTreeMap::new();
        for (key, history) in &self.keys {
            let mut close = |(start, row): (Value, Row), end: Value| {
                let identity = [key.clone(), vec![start.clone()]].concat();
                versions.insert(identity, [row, vec![start, end]].concat());
            };
            let sequences: BTreeSet<&Value> =
                history.events.iter().map(|own| &own.sequence).collect();
            let mut open: Option<(Value, Row)> = None;
            for sequence in sequences {
                let mut events = history.events.clone();
                events.retain(|event| event.sequence <= *sequence);
                let state = fold::fold(&events, &self.truncates, self.folding);
                let row = state.map(|state| fold::show(&self.columns, key, &state, false));
                let continues = |old: &Row| {
                    row.as_ref()
                        .is_some_and(|new| tracked.iter().all(|at| old[*at] == new[*at]))
                };
                if let Some(ended) = open.take_if(|(_, old)| !continues(old)) {
                    close(ended, sequence.clone());
                }
                let start = open.map_or_else(|| sequence.clone(), |(start, _)| start);
                open = row.map(|row| (start, row));
            }
            if let Some(current) = open {
                close(current, Value::Null);
            }
        }
        versions
    }

    /// The version of a snapshot, if it is in order (R-P2).
    pub(super) fn snapshot_version(&self, batch: &Batch) -> Result<Option<Value>, Refusal> {
        let Some(data_type) = &self.columns.version_type else {
            return Ok(None);
        };
        match batch
            .version
            .as_ref()
            .and_then(|json| value::from_json(data_type, json))
        {
            None => Err(Refusal([Code::NullSnapshotVersion].into())),
            version if version <= self.watermark => {
                Err(Refusal([Code::OutOfOrderSnapshotVersion].into()))
            }
            version => Ok(version),
        }
    }

    /// A snapshot as events at its version: its rows are upserts, all other keys are deleted (R-P1, R-P3).
    pub(super) fn snapshot_events(
        &self,
        mut rows: Vec<Event>,
        version: &Value,
    ) -> Result<Vec<Event>, Refusal> {
        let keys: BTreeSet<Row> = rows.iter().map(|row| row.key.clone()).collect();
        if keys.len() < rows.len() {
            return Err(Refusal([Code::DuplicateKey].into()));
        }
        for row in &mut rows {
            row.sequence = version.clone();
        }
        for (key, history) in &self.keys {
            if !keys.contains(key)
                && history
                    .events
                    .last()
                    .is_some_and(|own| own.kind == Kind::Upsert)
            {
                rows.push(Event {
                    kind: Kind::Delete,
                    key: key.clone(),
                    sequence: version.clone(),
                    leaves: Vec::new(),
                    removes_tied: false,
                });
            }
        }
        Ok(rows)
    }
}
