//! Batches that create or replace their table, so that its definition and its rows are one commit.

use std::fmt;
use std::sync::Arc;

use tidegate_apply::Manifest;
use tidegate_apply::progress::{PROGRESS, Progress};
use tidegate_change::source::InputOrder;
use tidegate_change::spec::{ResolvedSpec, SourceFormat, TableSpec};
use tidegate_change::{Code, Error, Result, types};
use tidegate_delta::actions::{Action, DomainMetadata, Metadata};
use tidegate_delta::stored::OnReplacement;
use tidegate_delta::{Domain, TableDefinition, TableSnapshot, properties};
use tidegate_iceberg::downgrade_warning;

use super::submit::BatchRequest;
use crate::coordinator::Coordinator;
use crate::coordinator::commit::attempt::OpenTry;
use crate::coordinator::commit::rewrite_feed::RewriteFeed;
use crate::coordinator::log::domain;
use crate::coordinator::log::resolved_spec;
use crate::metadata::TableState;

type SharedDeriveSpec = Arc<dyn Fn(&ResolvedSpec) -> Result<TableSpec> + Send + Sync>;

/// The new definition of a table whose rows a batch replaces. It is derived at the batch's turn, so that it keeps the
/// changes of the writers ahead of it.
#[derive(Clone)]
pub struct Replacement(SharedDeriveSpec);

impl Replacement {
    /// `derive` computes the new spec from the table's current one.
    pub fn new(
        derive: impl Fn(&ResolvedSpec) -> Result<TableSpec> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(derive))
    }

    /// The spec that replaces a stored one.
    ///
    /// # Errors
    /// Those of the function that derives it.
    pub fn spec_after(&self, stored: &ResolvedSpec) -> Result<TableSpec> {
        let mut spec = (self.0)(stored)?;
        if spec.hides_columns() {
            spec.inherit_guards(stored);
        }
        Ok(spec)
    }
}

impl fmt::Debug for Replacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Replacement")
    }
}

/// What a batch builds on.
pub(crate) struct StartingVersion {
    /// The head, or what remains of it after the batch has replaced its definition or emptied it.
    pub(crate) snapshot: Arc<TableSnapshot>,
    /// The actions that turn the head into `snapshot`.
    pub(super) actions: Vec<Action>,
    /// The rows that an emptying removes with these actions.
    pub(super) removed_rows: u64,
    /// The table's replicated state, if an emptying forgets a part of it.
    pub(super) rewound: Option<Box<TableState>>,
}

impl StartingVersion {
    /// A committed version.
    pub(crate) fn of(snapshot: Arc<TableSnapshot>) -> Self {
        Self::after(snapshot, Vec::new())
    }

    fn after(snapshot: Arc<TableSnapshot>, actions: Vec<Action>) -> Self {
        Self {
            snapshot,
            actions,
            removed_rows: 0,
            rewound: None,
        }
    }

    /// The actions of the whole commit, which may name a domain only once.
    pub(crate) fn followed_by(self, batch: Vec<Action>) -> Vec<Action> {
        let mut actions = self.actions;
        actions.retain(|action| match action {
            Action::Domain(own) => domain(&batch, &own.domain).is_none(),
            _ => true,
        });
        actions.extend(batch);
        actions
    }
}

impl Coordinator {
    pub(crate) async fn base_of(
        &self,
        open: &OpenTry<'_>,
        request: &BatchRequest,
    ) -> Result<StartingVersion> {
        let base = self.defined_base(open, request).await?;
        if request.empties_table() && open.table.head.is_some() {
            return Box::pin(self.emptied_base(open, base)).await;
        }
        Ok(base)
    }

    /// Returns the head, or an empty table if the batch has a new definition.
    async fn defined_base(
        &self,
        open: &OpenTry<'_>,
        request: &BatchRequest,
    ) -> Result<StartingVersion> {
        let edited = request.editor.as_ref().and_then(|own| own.replacement());
        let spec = if let Some(replacement) = &request.replacement {
            let head = self.cluster.head_snapshot(open.id, open.table).await?;
            replacement.spec_after(&resolved_spec(&open.table.name, &head)?)?
        } else if let Some(spec) = edited {
            spec.clone()
        } else {
            let head = self.cluster.head_snapshot(open.id, open.table).await?;
            return Ok(StartingVersion::of(head));
        };
        let spec = ResolvedSpec::declared(spec);
        let now_ms = self.cluster.clock.now_ms();
        if open.table.head.is_none() {
            let actions = TableDefinition::create(&spec, &open.id.0, now_ms)?.actions();
            let snapshot = Arc::new(TableSnapshot::first(&actions)?);
            return Ok(StartingVersion::after(snapshot, actions));
        }
        let head = self.cluster.head_snapshot(open.id, open.table).await?;
        // A source that replaces its own table continues its positions, and its warnings still apply.
        let is_by_source = !request.offsets.is_empty();
        let has_positions = !open.table.offsets.is_empty() || !open.table.producers.is_empty();
        let keeps_watermark = !open.table.watermark.json.is_empty() && !request.empties_table();
        // A seed replaces a table with its own rows, so the flows that loaded them must stay done.
        let is_seed = request.input_order == InputOrder::Seed;
        if (has_positions || keeps_watermark) && !is_by_source && !is_seed {
            return Err(not_replaceable(
                open.table,
                "it holds the positions of a source",
            ));
        }
        check_replaceable(open.table, &head, &spec, request)?;
        // A mirror follows its hidden columns itself.
        if spec.spec.source.format != SourceFormat::Postgres {
            let stored = resolved_spec(&open.table.name, &head)?;
            tidegate_apply::HidePlan::check_replacement(&head, &stored, &spec)?;
        }
        let mut base = replace(&head, &spec, now_ms)?;
        base.actions.retain(|action| {
            !(is_by_source
                && matches!(action, Action::Domain(own) if own.domain == Domain::Warnings))
        });
        Ok(base)
    }

    /// Adds the [`RewriteFeed`] of a batch that replaces its table's files, and the warning about its new definition.
    pub(crate) async fn add_replacement_feed(
        &self,
        open: &OpenTry<'_>,
        base: &StartingVersion,
        manifest: &mut Manifest,
    ) -> Result<()> {
        if base.actions.is_empty() || open.table.head.is_none() {
            return Ok(());
        }
        let before = self.cluster.head_snapshot(open.id, open.table).await?;
        let earlier = resolved_spec(&open.table.name, &before)?.spec;
        let later = resolved_spec(&open.table.name, &base.snapshot)?.spec;
        manifest
            .warnings
            .extend(downgrade_warning(&earlier, &later));
        if before.files.is_empty() {
            return Ok(());
        }

        let after = base
            .snapshot
            .advance(base.snapshot.version.next(), &manifest.actions)?;
        let actions = [base.actions.as_slice(), manifest.actions.as_slice()].concat();
        let attempt = self.cluster.attempt_id(open.attempt);
        let feed = RewriteFeed::write(
            &open.table.name,
            open.log,
            (&before, &after),
            attempt,
            &actions,
        )
        .await?;
        manifest.actions.extend(feed.change_files);
        manifest.warnings.extend(feed.warning);
        Ok(())
    }
}

fn check_replaceable(
    table: &TableState,
    head: &TableSnapshot,
    defined: &ResolvedSpec,
    request: &BatchRequest,
) -> Result<()> {
    let spec = &defined.spec;
    let resolved = resolved_spec(&table.name, head)?;
    let stored = &resolved.spec;
    let has_erasures = head.domains.contains_key(tidegate_apply::erasure::DOMAIN);
    let mut features = head.protocol.writer_features.iter().flatten();
    let why = if spec.location != stored.location {
        "its location would change"
    } else if has_erasures && changes_key(&resolved, spec)? {
        "its erased keys would not be recognized under another key; erase them in the source first"
    } else if has_erasures
        && request.empties_table()
        && !head
            .domain::<Progress>(PROGRESS)?
            .highest_watermark()
            .is_null()
        && !keeps_sequence(&resolved, defined)?
    {
        "the old events of its erased keys would not be recognized under another sequence; erase them in the source first"
    } else if !spec.partition_by.is_empty() && features.any(|own| own == "clustering") {
        "Delta cannot partition a table that was clustered by a key"
    } else {
        return Ok(());
    };
    Err(not_replaceable(table, why))
}

fn not_replaceable(table: &TableState, why: &str) -> Error {
    let message = format!("table {}: cannot be replaced, because {why}", table.name);
    Error::new(Code::InvalidAlter, message).with_hint("drop the table, then create it")
}

/// Whether the sequences of a stored table mean the same under a new definition.
pub(super) fn keeps_sequence(stored: &ResolvedSpec, defined: &ResolvedSpec) -> Result<bool> {
    let before = stored.layout()?;
    let after = defined.layout()?;
    // The first batch gives a column of text its order again, unless that had nanoseconds as a further member.
    let is_inferred = stored.sequence_type.is_some() && defined.sequence_type.is_none();
    let sequence_type = match (&before.sequence_type, after.sequence_type) {
        (Some(typed), Some(text)) if is_inferred => {
            Some(types::change_leaves(&text, typed, |from, to| {
                types::is_text_to_typed(from, to) && !to.is_nested()
            }))
        }
        (_, other) => other,
    };
    Ok(before.sequence_by == after.sequence_by && before.sequence_type == sequence_type)
}

/// Whether equal keys would get other hashes.
///
/// # Errors
/// If a key column has an invalid type.
pub fn changes_key(stored: &ResolvedSpec, new: &TableSpec) -> Result<bool> {
    for column in new
        .schema
        .iter()
        .flatten()
        .filter(|own| new.keys.contains(&own.name))
    {
        let Some(known) = stored.column(&column.name) else {
            continue;
        };
        let (before, after) = (known.column.data_type()?, column.data_type()?);
        if before != after && !(before.is_integer() && after.is_integer()) {
            return Ok(true);
        }
    }
    Ok(stored.spec.keys != new.keys)
}

fn replace(head: &TableSnapshot, spec: &ResolvedSpec, now_ms: i64) -> Result<StartingVersion> {
    // The protocol and the column ids may not go back, and a catalog entry may have to be deleted.
    let mut configuration = head.metadata.configuration.clone();
    configuration.retain(|name, _| {
        name.starts_with("delta.columnMapping.")
            || [properties::MAX_FIELD_ID, properties::UNITY_CATALOG].contains(&name.as_str())
    });
    let without_columns = TableSnapshot::first(&[
        Action::Protocol(head.protocol.clone()),
        Action::Metadata(Metadata {
            description: None,
            schema_string: r#"{"type":"struct","fields":[]}"#.to_owned(),
            partition_columns: Vec::new(),
            configuration,
            ..head.metadata.as_ref().clone()
        }),
    ])?;
    let definition = TableDefinition::evolve(spec, &without_columns)?;
    let mut actions = definition.changes_from(head);
    let domains_with = |rule: OnReplacement| {
        let names = head.domains.names();
        names.filter(move |name| Domain::rules_of(name.as_ref()).replacement == rule)
    };
    let reset = domains_with(OnReplacement::Reset);
    actions.extend(reset.map(DomainMetadata::unset).map(Action::Domain));
    let removed = head.files.iter().map(|file| file.to_remove(now_ms, true));
    actions.extend(removed.map(Action::Remove));
    let kept =
        domains_with(OnReplacement::Enforced).map(|name| Action::Domain(head.domains.action(name)));
    let mut snapshot = TableSnapshot::first(&Vec::from_iter(
        definition.actions().into_iter().chain(kept),
    ))?;
    snapshot.version = head.version;
    Ok(StartingVersion::after(Arc::new(snapshot), actions))
}
