//! Which records of an append table's files are redeliveries (R-K7).

use std::collections::BTreeMap;

use super::events::Decoded;
use crate::value::Value;

/// The valid records of a file, by number.
type Records = BTreeMap<Value, Value>;

#[derive(Clone, Debug)]
struct File {
    records: Records,
    /// The original file of the records after each number; `None` precedes all numbers.
    origins: BTreeMap<Option<Value>, i128>,
    is_extended: bool,
}

/// Earlier files by name.
#[derive(Clone, Debug, Default)]
pub(super) struct Files(BTreeMap<Value, Vec<File>>);

impl Files {
    /// Records a batch, and extends each key (name, number, values) by the file that first had the record.
    pub(super) fn identify(&mut self, events: Vec<&mut Decoded>) {
        let mut batch: BTreeMap<Value, Vec<&mut Decoded>> = BTreeMap::new();
        for event in events {
            batch.entry(event.key[0].clone()).or_default().push(event);
        }
        for (name, events) in batch {
            let records = events
                .iter()
                .map(|event| (event.key[1].clone(), event.key[2].clone()));
            let origins = admit(self.0.entry(name).or_default(), records.collect());
            for event in events {
                let origin = origins.range(..Some(event.key[1].clone())).next_back();
                event
                    .key
                    .extend(origin.map(|(_, origin)| Value::Integer(*origin)));
            }
        }
    }
}

fn admit(files: &mut Vec<File>, records: Records) -> BTreeMap<Option<Value>, i128> {
    let last = |records: &Records| records.keys().next_back().cloned();
    let own = files.len() as i128;
    let mut origins = BTreeMap::from([(None, own)]);
    let contained = files.iter_mut().filter(|file| {
        file.records
            .iter()
            .all(|(number, values)| records.get(number) == Some(values))
    });
    if let Some(file) = contained.max_by_key(|file| last(&file.records)) {
        origins = file.origins.clone();
        if last(&records) == last(&file.records) {
            return origins;
        }
        if std::mem::replace(&mut file.is_extended, true) {
            origins.insert(last(&file.records), own);
        }
    } else if let Some(file) = files.iter().find(|file| {
        !records
            .keys()
            .any(|number| file.records.contains_key(number))
    }) {
        return file.origins.clone();
    }
    files.push(File {
        records,
        origins: origins.clone(),
        is_extended: false,
    });
    origins
}
