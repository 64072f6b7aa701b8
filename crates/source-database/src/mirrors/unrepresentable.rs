//! Stops a table instead of storing NULL for a value that Delta cannot represent, unless its user has asked for that.
//!
//! The mirror decides this, and not the batch, because only it knows which columns a `transform` reads.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::mirror::Delivery;
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::{Mask, OnUnrepresentable, ResolvedSpec, ScdType};
use tidegate_change::{
    Code, Error, LastingWarnings, Result, TableSpec, TableVersion, WarningCode, capture,
};
use tidegate_delta::{DeltaLog, TableSnapshot};
use tidegate_privacy::identity::has_word;
use tidegate_stream::host::blocking;
use tidegate_stream::spec::Target;

use super::MirrorSession;
use super::commit::Shares;
use super::merged::is_hidden;
use crate::progress::HasDatabase;
use crate::rows::events::control;
use crate::rows::{copied_columns, renamed};

/// The latest versions of a table that are searched for an acknowledgement. Each costs a request to the store.
const VERSIONS_MAX: usize = 2_000;

/// The source's columns with such a value in a row that a delivery stores.
fn affected_fields(delivery: &Delivery) -> Result<BTreeSet<String>> {
    let remote = delivery
        .remote
        .iter()
        .flat_map(|file| &file.unrepresentable);
    let remote = remote.filter_map(|position| delivery.layout.fields.get(*position));
    let mut fields = BTreeSet::from_iter(remote.map(|field| field.name().clone()));

    let files = delivery.files.iter().map(|(_, file)| file);
    let files = files.filter(|file| !file.unrepresentable.is_empty());
    for events in files.flat_map(|file| file.batches()) {
        let events = events?;
        let letters = control(&events, capture::OPERATION)?;
        for (letter, names) in letters
            .iter()
            .zip(control(&events, capture::UNREPRESENTABLE)?)
        {
            // A row that a filter rejects has become a delete.
            let operation = letter.and_then(capture::operation);
            let is_stored = operation.is_some_and(|operation| operation != SourceOperation::Delete);
            if let Some(names) = names.filter(|_| is_stored) {
                let names: Vec<String> = serde_json::from_str(names).map_err(|e| {
                    Error::internal("an event has an invalid list of columns").with_source(e)
                })?;
                fields.extend(names);
            }
        }
    }
    Ok(fields)
}

/// Whether a table would get a NULL in place of a field's value, or a result that is computed from that NULL. The batch
/// itself rejects a key.
fn loses_value(spec: &TableSpec, target: &Target, field: &str) -> bool {
    let is_stored = |name: &str| {
        let column = renamed(spec, name);
        let is_hashed = spec.mask.get(column) == Some(&Mask::Hash);
        (is_hashed || !is_hidden(spec, name)) && !spec.keys.iter().any(|key| key == column)
    };
    let Some(sql) = target
        .transform
        .as_ref()
        .filter(|_| target.filter.is_none())
    else {
        return is_stored(field);
    };
    let copies = copied_columns(sql, &BTreeMap::from([(field.to_owned(), ())]));
    if copies.is_empty() {
        return has_word(sql, field) && !has_word(sql, "except");
    }
    copies.keys().any(|name| is_stored(name))
}

fn warns_of_nulls(snapshot: &TableSnapshot) -> Result<bool> {
    let warnings: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
    let mut warnings = warnings.into_vec().into_iter();
    Ok(warnings.any(|lasting| lasting.warning.is(WarningCode::SetToNull)))
}

/// The policy of a table's next batch, which also applies the edits of the pipeline file.
pub(super) fn policy_of(target: &Target, spec: &TableSpec) -> Result<OnUnrepresentable> {
    let chosen = target.settings()?.on_unrepresentable;
    Ok(chosen
        .or(spec.on_unrepresentable)
        .unwrap_or(OnUnrepresentable::Fail))
}

impl MirrorSession {
    /// Fails if a batch has a value that would become NULL unasked.
    pub(super) async fn check_representable(&self, table: &str, shares: &Shares) -> Result<()> {
        for (_, share) in shares {
            let is_clean = share
                .files
                .iter()
                .all(|(_, file)| file.unrepresentable.is_empty())
                && share
                    .remote
                    .iter()
                    .all(|file| file.unrepresentable.is_empty());
            let Some(target) = self.target(table).filter(|_| !is_clean) else {
                continue;
            };
            let (_, spec) = self.host.sink.latest(table).await?;
            if policy_of(target, &spec)? != OnUnrepresentable::Fail {
                return Ok(());
            }
            let delivery = std::sync::Arc::clone(share);
            let fields = blocking(move || affected_fields(&delivery)).await?;
            let Some(field) = fields
                .iter()
                .find(|field| loses_value(&spec, target, field))
            else {
                continue;
            };

            let message = format!("column {field}: Delta cannot represent the value");
            let search = share.invalid_rows.as_ref();
            let search = search.map(|query| format!("; to find the row, run: {query};"));
            let recopy = format!(
                "; or correct the row, and run `tidegate pipeline recopy {} --table {table}`",
                self.spec.name()
            );
            // A copy would skip the versions that all rows have had since.
            let recopy = (spec.stored_as_scd_type != ScdType::Two).then_some(recopy);
            return Err(Error::new(Code::InvalidValue, message).with_hint(format!(
                "to store NULL instead, run `mirror` with `--on-unrepresentable null`, or set `on_unrepresentable: null`{}{}",
                recopy.unwrap_or_default(),
                search.unwrap_or_default()
            )));
        }
        Ok(())
    }

    /// Lets the tables whose `SET_TO_NULL` was acknowledged under an earlier release keep storing NULL. It runs once.
    pub(super) async fn adopt_null_choices(&mut self) -> Result<()> {
        if self.checkpoint.database().has_adopted_null_choices {
            return Ok(());
        }
        let tables = self.checkpoint.tables.keys();
        for table in Vec::from_iter(tables.filter(|table| self.stored(table).is_some()).cloned()) {
            match Box::pin(self.has_accepted_nulls(&table)).await {
                Ok(false) => {}
                Ok(true) => {
                    let derive = |stored: &ResolvedSpec| {
                        let mut spec = stored.spec.clone();
                        spec.on_unrepresentable
                            .get_or_insert(OnUnrepresentable::Null);
                        Ok(spec)
                    };
                    self.host.sink.alter(&table, &derive).await?;
                    self.reread(&table).await?;
                }
                // Such a table takes no batch, and must not hold up the others.
                Err(error) if matches!(error.code(), Code::TableNotFound | Code::Corrupt) => {
                    tracing::warn!(%table, %error, "failed to read a table's acknowledgements");
                }
                Err(error) => return Err(error),
            }
        }
        self.checkpoint.database_mut().has_adopted_null_choices = true;
        Ok(())
    }

    /// An acknowledgement removes its warning, so only the table's log shows it.
    async fn has_accepted_nulls(&self, table: &str) -> Result<bool> {
        let (snapshot, spec) = self.host.sink.latest(table).await?;
        if spec.on_unrepresentable.is_some()
            || !snapshot.domains.contains_key(LastingWarnings::DOMAIN)
        {
            return Ok(false);
        }
        let log = DeltaLog::new(self.host.sink.tables().reader().root(table)?);
        for entry in log.history(Some(VERSIONS_MAX)).await? {
            if entry.info.operation.as_deref() != Some("ACKNOWLEDGE WARNINGS") {
                continue;
            }
            let before = TableVersion(entry.version.0.saturating_sub(1));
            let before = match log.snapshot(Some(before)).await {
                Err(error) if error.code() == Code::Expired => break,
                before => before?,
            };
            if warns_of_nulls(&before)?
                && !warns_of_nulls(&log.snapshot(Some(entry.version)).await?)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
