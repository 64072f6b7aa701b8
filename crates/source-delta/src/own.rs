//! Reads the feed of a table of this lake.

use std::sync::Arc;

use arrow::array::{RecordBatch, new_null_array};
use arrow::datatypes::{Field, Schema};
use futures::TryStreamExt;
use tidegate_change::spec::{ColumnChange, ResolvedSpec};
use tidegate_change::{Code, Error, Result, TableVersion, numbers, types};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_delta::feed::{self, VersionRange};
use tidegate_delta::{DeltaLog, TableSnapshot};
use tidegate_query::Rows;
use tidegate_stream::staging::failed;

use crate::column_types::is_widened;
use crate::columns::ColumnChanges;
use crate::origin::sets_metadata;

pub(crate) struct Own {
    pub(crate) name: String,
    pub(crate) log: DeltaLog,
    pub(crate) latest: Arc<TableSnapshot>,
    /// Whether it stores the order of its rows, which is then the last column of its snapshot and its changes.
    pub(crate) has_order: bool,
}

impl Own {
    pub(crate) fn snapshot(&self) -> Result<Rows> {
        Ok(self.with_order(feed::inserts(&self.log, &self.latest)?))
    }

    fn with_order(&self, stream: feed::FeedStream) -> Rows {
        rows(if self.has_order {
            stream.with_order()
        } else {
            stream
        })
    }

    pub(crate) async fn rows_at(&self, version: u64) -> Result<Rows> {
        match version == self.latest.version.0 {
            true => Ok(rows(feed::inserts(&self.log, &self.latest)?)),
            false => Ok(rows(feed::inserts(&self.log, &self.at(version).await?)?)),
        }
    }

    /// The range ends before a version that does more than add columns, and is then read in its own schema. If the
    /// table ever renamed or dropped a column, an added one may reuse that name, so it ends before any new schema.
    pub(crate) async fn changes(&self, first: u64, mut last: u64) -> Result<(Rows, u64)> {
        if let Some(changes) = Box::pin(self.narrowing_restore(first)).await? {
            return Ok((
                Box::pin(self.changes_in_wide_types(first, &changes)).await?,
                first,
            ));
        }
        let mut needs_own_schema = !history(&self.latest)?.is_empty();
        let later_versions = first + 1..=last;
        for version in later_versions {
            if self.is_altered(version).await?
                && (needs_own_schema || !Box::pin(self.column_changes(version)).await?.only_adds())
            {
                last = version - 1;
                needs_own_schema = true;
                break;
            }
        }
        let mut earlier = None;
        if last < self.latest.version.0 {
            let snapshot = self.at(last).await?;
            // A version after the range may have changed a type.
            let latest = self.latest.schema().arrow().fields();
            let keeps_types = latest.starts_with(snapshot.schema().arrow().fields());
            earlier = (needs_own_schema || !keeps_types).then_some(snapshot);
        }
        let range = VersionRange {
            first: TableVersion(first),
            last: TableVersion(last),
        };
        let snapshot = earlier.as_ref().unwrap_or(&self.latest);
        Ok((
            self.with_order(feed::changes(&self.log, snapshot, range).await?),
            last,
        ))
    }

    /// The column changes of a version, if it is a restore that narrows a type.
    async fn narrowing_restore(&self, version: u64) -> Result<Option<ColumnChanges>> {
        if !self.is_altered(version).await? {
            return Ok(None);
        }
        let commit = self.log.read_commit(TableVersion(version)).await?;
        if commit.info().and_then(|info| info.operation.as_deref()) != Some("RESTORE") {
            return Ok(None);
        }
        match self.column_changes(version).await {
            // The feed then fails for a value that does not fit.
            Err(error) if error.code() == Code::Expired => Ok(None),
            changes => Ok(Some(changes?).filter(|changes| changes.has_narrowing)),
        }
    }

    /// The changes of such a restore, with its columns in their previous types, which hold the rows of both sides.
    async fn changes_in_wide_types(&self, version: u64, changes: &ColumnChanges) -> Result<Rows> {
        let before = self.at(version - 1).await?;
        let after = self.at(version).await?;
        let range = VersionRange {
            first: after.version,
            last: after.version,
        };
        let wide = feed::changes(&self.log, &before, range).await?;
        let mut fields = Vec::new();
        let mut positions = Vec::new();
        for field in feed::feed_schema(after.schema()).fields() {
            let position = wide.schema().fields().iter().position(|old| {
                !changes.dropped.contains(old.name())
                    && changes
                        .renamed
                        .get(old.name())
                        .unwrap_or_else(|| old.name())
                        == field.name()
            });
            let data_type = position.map_or_else(
                || field.data_type(),
                |at| wide.schema().field(at).data_type(),
            );
            fields.push(Field::new(field.name(), data_type.clone(), true));
            positions.push(position);
        }
        let schema = Arc::new(Schema::new(fields));
        let output = Arc::clone(&schema);
        let batches = wide.into_stream().and_then(move |batch| {
            let columns = positions
                .iter()
                .zip(output.fields())
                .map(|(position, field)| match position {
                    Some(at) => Arc::clone(batch.column(*at)),
                    None => new_null_array(field.data_type(), batch.num_rows()),
                });
            std::future::ready(
                RecordBatch::try_new(Arc::clone(&output), columns.collect()).map_err(failed),
            )
        });
        Ok(Rows::new(schema, batches))
    }

    pub(crate) async fn column_changes(&self, version: u64) -> Result<ColumnChanges> {
        let mut changes = ColumnChanges::default();
        if !self.is_altered(version).await? {
            return Ok(changes);
        }
        let (before, after) = (self.at(version - 1).await?, self.at(version).await?);
        let (old, new) = (history(&before)?, history(&after)?);
        let names = |own: &TableSnapshot| -> Vec<String> {
            let fields = own.schema().arrow().fields().iter();
            fields.map(|field| field.name().clone()).collect()
        };
        changes.added = names(&after);
        // A restore undoes the changes that its version does not have.
        let shared = old
            .iter()
            .zip(&new)
            .take_while(|(old, new)| old == new)
            .count();
        let undone = &old[shared..];
        for name in names(&before) {
            let now = Some(ColumnChange::original_name(undone, &name))
                .filter(|original| ColumnChange::follow(undone, original) == Some(name.as_str()))
                .and_then(|original| ColumnChange::follow(&new[shared..], original));
            let now = now.filter(|now| after.schema().arrow().index_of(now).is_ok());
            match now.map(str::to_owned) {
                None => changes.dropped.push(name),
                Some(now) => {
                    if let Ok(from) = before.schema().arrow().field_with_name(&name)
                        && let Ok(to) = after.schema().arrow().field_with_name(&now)
                    {
                        if is_widened(from.data_type(), to.data_type()) {
                            changes.widened.push(now.clone());
                        } else if types::has_leaf_change(
                            from.data_type(),
                            to.data_type(),
                            numbers::is_conversion,
                        ) && !types::is_narrowed(from.data_type(), to.data_type())
                        {
                            changes.diverged.push(now.clone());
                        }
                        changes.has_conversion |= types::has_leaf_change(
                            from.data_type(),
                            to.data_type(),
                            types::is_long_to_double,
                        );
                        changes.has_narrowing |=
                            types::is_narrowed(from.data_type(), to.data_type());
                    }
                    changes.added.retain(|added| *added != now);
                    changes.renamed.extend((now != name).then_some((name, now)));
                }
            }
        }
        if !undone.is_empty() || changes.has_narrowing {
            changes.restored.extend_from_slice(&changes.added);
        }
        Ok(changes)
    }

    /// A missing commit is reported by the feed.
    async fn is_altered(&self, version: u64) -> Result<bool> {
        let commit = self.log.read_slot(TableVersion(version)).await?;
        Ok(commit.is_some_and(|commit| sets_metadata(&commit)))
    }

    async fn at(&self, version: u64) -> Result<TableSnapshot> {
        Box::pin(self.log.snapshot(Some(TableVersion(version)))).await
    }
}

fn history(snapshot: &TableSnapshot) -> Result<Vec<ColumnChange>> {
    let Some(json) = snapshot.domains.get(SPEC_DOMAIN) else {
        return Ok(Vec::new());
    };
    let resolved: ResolvedSpec = serde_json::from_str(json)
        .map_err(|e| Error::corrupt("failed to parse the source's spec").with_source(e))?;
    Ok(resolved.column_changes)
}

fn rows(stream: feed::FeedStream) -> Rows {
    Rows::new(Arc::clone(stream.schema()), stream.into_stream())
}
