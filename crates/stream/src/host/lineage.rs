//! The lineage of a table that pipelines write.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tidegate_change::spec::ResolvedSpec;
use tidegate_delta::Domain;
use tidegate_delta::actions::{DomainMetadata, SPEC_DOMAIN};
use tidegate_engine::lineage::{DOMAIN, Lineage, LineageInput};
use tidegate_engine::statements::ViewCounts;

/// The part of a feed that a batch holds.
#[derive(Clone, Debug)]
pub struct FeedRange {
    /// The table, with the last version in the batch.
    pub source: LineageInput,
    /// The version before the batch; none if the batch has all rows of the table.
    pub previous: Option<u64>,
}

/// What the transform of each mirrored table last read. It runs before the batch that commits its rows exists. Clones
/// share the entries.
#[derive(Clone, Debug, Default)]
pub struct Lookups(Arc<Mutex<BTreeMap<String, ViewCounts>>>);

impl Lookups {
    /// The handle that passes a table's lineage from its transform to its commits.
    #[must_use]
    pub fn of(&self, table: &str) -> ViewCounts {
        let mut tables = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tables.entry(table.to_owned()).or_default().clone()
    }
}

/// Makes a batch commit the tables that it has read. The other inputs remain, because a table can have several flows.
pub fn record_inputs(batch: &ViewCounts, inputs: Vec<LineageInput>) {
    if !inputs.is_empty() {
        record_transform(batch, inputs);
    }
}

/// Like [`record_inputs`], but also without any. An erasure then knows that the columns are not the source's fields.
pub fn record_transform(batch: &ViewCounts, inputs: Vec<LineageInput>) {
    batch.set_domain(Domain::Lineage, move |base| {
        let stored = Lineage::of(base)?.unwrap_or_default();
        let mut lineage = Lineage {
            inputs: stored.inputs,
            former: stored.former,
            // The rows also depend on what earlier batches have read.
            has_other_inputs: true,
            ..Lineage::default()
        };
        let mut read = inputs.clone();
        if let Some(resolved) = base.domain::<Option<ResolvedSpec>>(SPEC_DOMAIN)? {
            let renames = &resolved.spec.source.columns;
            for input in &mut read {
                input.map_copies(|field| {
                    vec![renames.get(field).map_or(field, String::as_str).to_owned()]
                });
            }
        }
        lineage.add_inputs(read, base)?;
        DomainMetadata::of(DOMAIN, &lineage)
    });
}
