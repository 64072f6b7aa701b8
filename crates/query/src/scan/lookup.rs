//! Rows by key, through the key index.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray};
use arrow::compute::filter;
use arrow::datatypes::Field;
use datafusion_common::ScalarValue;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::utils::{Guarantee, LiteralGuarantee};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{CanonicalKeys, Error, Result};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_delta::log::{CommitOrigin, classify};
use tidegate_delta::{DeltaLog, Domain};
use tidegate_index::{FileRef, Index, IndexManifest, KeyRank, Location, Presence, is_damage};

use super::{Scan, ScanUnit};

/// The domain that holds the index manifest.
const INDEX_DOMAIN: Domain = Domain::Index;

/// A predicate that allows more key combinations than this is answered by a scan.
const KEYS_MAX: usize = 100_000;

impl Scan {
    /// The key columns, if the index finds every row of a key; otherwise empty.
    ///
    /// # Errors
    /// `CORRUPT` if the stored spec is invalid.
    pub fn indexed_keys(&self) -> Result<Vec<Field>> {
        let Some(ResolvedSpec { spec, .. }) = self.snapshot.domain(SPEC_DOMAIN)? else {
            return Ok(Vec::new());
        };
        if spec.keeps_history() {
            return Ok(Vec::new());
        }
        // SQL and the index need not agree on the equality of floats and nested values.
        let is_exact =
            |field: &&Field| !field.data_type().is_floating() && !field.data_type().is_nested();
        let schema = self.snapshot.schema().arrow();
        let keys = spec
            .keys
            .iter()
            .map(|key| schema.field_with_name(key).ok().filter(is_exact).cloned());
        Ok(keys.collect::<Option<_>>().unwrap_or_default())
    }
}

/// All keys that can satisfy the predicate, if it limits every key column to constants.
pub(super) fn required_keys(
    keys: &[Field],
    predicate: &Arc<dyn PhysicalExpr>,
) -> Option<Vec<ArrayRef>> {
    let guarantees = LiteralGuarantee::analyze(predicate);
    let values_of = |key: &Field| {
        let found = guarantees
            .iter()
            .find(|g| g.guarantee == Guarantee::In && g.column.name == *key.name())?;
        let values: Vec<&ScalarValue> = found.literals.iter().collect();
        let is_typed = values
            .iter()
            .all(|value| value.data_type() == *key.data_type());
        (is_typed && !values.is_empty()).then_some(values)
    };
    let choices = keys.iter().map(values_of).collect::<Option<Vec<_>>>()?;
    let count = choices
        .iter()
        .try_fold(1_usize, |count, values| count.checked_mul(values.len()))?;
    if keys.is_empty() || count > KEYS_MAX {
        return None;
    }
    let mut stride = count;
    let column = |values: &Vec<&ScalarValue>| {
        stride /= values.len();
        ScalarValue::iter_to_array(
            (0..count).map(|row| values[row / stride % values.len()].clone()),
        )
        .ok()
    };
    choices.iter().map(column).collect()
}

/// The rows of the keys; None if the index is missing, corrupt or behind the version.
pub(super) async fn locate(scan: &Scan, keys: &[ArrayRef]) -> Result<Option<Vec<ScanUnit>>> {
    let (root, snapshot) = (&scan.root, &scan.snapshot);
    let (Some(manifest), Some(first)) = (snapshot.domains.get(INDEX_DOMAIN), keys.first()) else {
        return Ok(None);
    };
    // The index learns of other writers' rows only with our next commit.
    let commit = DeltaLog::new(root.clone())
        .read_commit_if_there(snapshot.version)
        .await?;
    if !commit.is_some_and(|commit| matches!(classify(&commit), CommitOrigin::Own { .. })) {
        return Ok(None);
    }
    let is_complete: BooleanArray = (0..first.len())
        .map(|row| Some(keys.iter().all(|key| key.is_valid(row))))
        .collect();
    let keys = keys
        .iter()
        .map(|key| filter(key, &is_complete))
        .collect::<Result<Vec<_>, _>>();
    let keys = keys.map_err(|e| Error::internal("failed to filter keys").with_source(e))?;
    let index = Index::new(
        Arc::clone(root.store()),
        root.path().clone(),
        IndexManifest::stored(manifest, 0),
    );
    let hashes = CanonicalKeys::encode(&keys)?.index_hashes(index.seed());
    let presence = |file: &FileRef| match snapshot.files.contains(&file.path) {
        true => Presence::Present,
        false => Presence::Dropped,
    };
    let ranks = KeyRank::of(&keys)?;
    let located = match index.locate_ranked(&hashes, &ranks, &presence).await {
        Err(error) if is_damage(&error) => {
            tracing::warn!(%error, "failed to read the key index; scanning the table instead");
            return Ok(None);
        }
        located => located?,
    };
    let mut positions = BTreeMap::<u32, Vec<u32>>::new();
    for location in located.locations {
        if let Location::Live { file, row } = location {
            positions.entry(file).or_default().push(row);
        }
    }
    let unit = |(file, mut rows): (u32, Vec<u32>)| {
        rows.sort_unstable();
        rows.dedup();
        let file = snapshot
            .files
            .get(&located.files.get(file as usize)?.path)?;
        Some(ScanUnit::at(Arc::clone(file), rows))
    };
    Ok(positions.into_iter().map(unit).collect())
}
