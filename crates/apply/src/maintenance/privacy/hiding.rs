//! Hides columns of an existing table. A [`Reshape`] rewrites the rows, and this module everything else that can hold
//! their values: rejects, key changes and digests. The caller deletes the earlier versions, as after an erasure.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, StringArray};
use futures::TryStreamExt;
use tidegate_change::spec::{HideRequest, ResolvedSpec, TableMode};
use tidegate_change::{Code, Error, LastingWarnings, Result, Warning, WarningCode};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::data::{RowSelection, read_rows, write_rows};
use tidegate_delta::{Domain, SidePath, TableRoot, TableSnapshot, names};
use tidegate_privacy::guard::{Guard, StoredMasks, WITHHELD};
use tidegate_privacy::hashes::NameKey;
use tidegate_privacy::hiding::{
    HideFacts, HideStep, RowIdRewrite, check_replacement, retired_warnings,
};
use tidegate_privacy::masks::Masks;
use tidegate_privacy::row_ids::{RecordIdentity, has_row_ids};

use crate::maintenance::reshape::Reshape;
use crate::maintenance::reshape::rows::{column, failed};
use crate::merge::key_changes::journal::{self, Journal};
use crate::read::deliveries;
use crate::read::privacy::ledger::{Erasures, Rewritten};
use crate::read::privacy::masks::{MASK_DOMAIN, load_masks};
use crate::table::context::{JobTable, WRITERS_MAX};
use crate::table::progress::{self, Progress, RejectsChange, RejectsFile, StateManifest};

/// A request to hide columns, resolved against a version.
#[derive(Debug)]
pub struct HidePlan {
    /// What is left to do.
    pub step: HideStep,
    /// What the job does not reach, or costs.
    pub warnings: Vec<Warning>,
    pub(crate) after: ResolvedSpec,
    /// None for a table whose columns are not known yet.
    pub(crate) reshape: Option<Reshape>,
    snapshot: Arc<TableSnapshot>,
    masks: Option<Masks>,
    stored: StoredMasks,
    name_key: Option<NameKey>,
}

impl HidePlan {
    /// Plans a request. Changes nothing.
    ///
    /// # Errors
    /// `INVALID_ALTER` for a column that cannot be hidden, and `INVALID_ARGUMENT` for a missing or different secret.
    pub fn new(
        snapshot: &Arc<TableSnapshot>,
        before: &ResolvedSpec,
        request: &HideRequest,
    ) -> Result<Self> {
        let mut after = request.apply_to(before)?;
        let masks = load_masks(&after)?;
        let has_defaults = Masks::hide_defaults(masks.as_ref(), &mut after);
        let mut stored: StoredMasks = snapshot.domain(MASK_DOMAIN)?;
        if let Some(masks) = &masks {
            let found = masks.fingerprint(&after.spec.name, stored.fingerprint.as_ref())?;
            stored.fingerprint = stored.fingerprint.or(found);
        }
        let erasures = Erasures::of(snapshot)?;
        let facts = HideFacts {
            request,
            before,
            after: &after,
            stored: &stored,
            has_defaults,
            unfinished_attempt: erasures.unfinished.map(|_| erasures.attempt.as_str()),
        };
        let step = facts.step();
        let reshape = match step {
            HideStep::Rewrite if before.layout().is_err() => {
                let message = format!(
                    "table {}: its columns are unknown until the first batch",
                    before.spec.name
                );
                return Err(Error::new(Code::InvalidArgument, message)
                    .with_hint("it has no rows, so drop it and create it again"));
            }
            HideStep::Rewrite => Reshape::hiding(snapshot, before, &after)?,
            HideStep::Alter | HideStep::DeleteHistory => None,
        };
        let mut warnings = facts.unknown_column_warnings();
        warnings.extend(alias_warning(&erasures, request));
        warnings.extend(retired_warnings(&after));
        warnings.extend(reshape.as_ref().and_then(redelivery_warning));
        Ok(Self {
            step,
            warnings,
            after,
            reshape,
            snapshot: Arc::clone(snapshot),
            masks,
            stored,
            name_key: None,
        })
    }

    /// Makes the rewrite key the upload names and batch ids in row ids, rejects and warnings.
    #[must_use]
    pub fn with_name_key(mut self, key: Option<NameKey>) -> Self {
        self.name_key = key;
        if let Some(reshape) = &mut self.reshape {
            reshape.name_key = key;
        }
        self
    }

    /// Fails if a table whose columns were hidden afterwards would store one of them again under a replacing spec.
    ///
    /// # Errors
    /// `INVALID_ALTER`.
    pub fn check_replacement(
        snapshot: &TableSnapshot,
        before: &ResolvedSpec,
        after: &ResolvedSpec,
    ) -> Result<()> {
        let stored: StoredMasks = snapshot.domain(MASK_DOMAIN)?;
        check_replacement(&stored, before, after)
    }

    /// The files that are left to rewrite.
    ///
    /// # Errors
    /// `CORRUPT` if a list of files is invalid.
    pub fn rewritten(&self) -> Result<Rewritten> {
        if self.step != HideStep::Rewrite {
            return Ok(Rewritten::default());
        }
        let states: StateManifest = self.snapshot.domain(progress::STATE)?;
        let mut sizes = Vec::from_iter(
            self.snapshot
                .files
                .iter()
                .map(|file| file.size.unsigned_abs()),
        );
        sizes.extend(states.files.iter().map(|file| file.bytes));
        sizes.extend(
            Journal::of(&self.snapshot)?
                .files
                .iter()
                .map(|file| file.bytes),
        );
        Ok(Rewritten {
            files_rewritten: (sizes.len() + progress::rejects_files(&self.snapshot)?.len()) as u64,
            bytes_rewritten: sizes.iter().sum(),
            ..Rewritten::default()
        })
    }

    /// The actions of the commit besides the definition, the rows and the index. It stores the lasting `warnings`.
    pub(crate) async fn other_actions(
        &self,
        table: &JobTable,
        warnings: &[Warning],
    ) -> Result<Vec<Action>> {
        let snapshot = &*self.snapshot;
        // No task of the reshape has the last writer number.
        let mut next_file = table.attempt_of(WRITERS_MAX - 1)?.first_file;
        let mut actions = Box::pin(self.rewrite_rejects(table, &mut next_file)).await?;
        let mut domains = Vec::from_iter(Box::pin(self.rewrite_journal(table, next_file)).await?);
        let hidden = self.after.hidden();
        if let Some(mut numbers) = snapshot.domain::<Option<Progress>>(progress::PROGRESS)? {
            let mut keys = self.after.spec.keys.iter();
            numbers
                .source
                .forget_values(keys.any(|key| hidden.get(key).is_some()));
            domains.push(DomainMetadata::of(progress::PROGRESS, &numbers)?);
        }
        // Whoever reads the lake must not be able to confirm a guess of a hidden value with the ledger of files.
        let key = snapshot
            .domains
            .contains_key(Domain::LedgerKey)
            .then_some(Domain::LedgerKey);
        domains.extend(key.map(DomainMetadata::unset));
        let mut identity = self.stored.identity.unwrap_or(RecordIdentity::NotHidden);
        if self.replaces_row_ids() {
            identity = RecordIdentity::Stored;
            domains.extend(deliveries::forget(snapshot));
        }
        let stored = StoredMasks {
            identity: Some(identity),
            may_hold_values: false,
            rewritten_by: Some(table.attempt.to_string()),
            ..self.stored.clone()
        };
        domains.push(DomainMetadata::of(MASK_DOMAIN, &stored)?);
        let mut lasting: LastingWarnings = snapshot.domain(Domain::Warnings)?;
        if let Some(key) = &self.name_key {
            lasting = key.key_record(&lasting)?;
        }
        lasting.withdraw_if(|warning| {
            let is_hidden = warning
                .column
                .as_ref()
                .is_some_and(|name| hidden.get(name).is_some());
            warning.is(WarningCode::HiddenValuesStored)
                || (warning.is(WarningCode::NewClearColumn) && is_hidden)
        });
        for warning in warnings.iter().filter(|warning| warning.is_lasting()) {
            lasting.record(warning, table.now_ms);
        }
        domains.push(DomainMetadata::of(Domain::Warnings, &lasting)?);
        actions.extend(domains.into_iter().map(Action::Domain));
        let erasures = Erasures::of(snapshot)?.restarted(table.attempt, self.rewritten()?);
        actions.push(erasures.action()?);
        Ok(actions)
    }

    fn replaces_row_ids(&self) -> bool {
        self.reshape
            .as_ref()
            .is_some_and(|reshape| reshape.row_ids != RowIdRewrite::Kept)
    }

    /// Whether rejects and key changes name rows by ids that no longer exist.
    fn replaces_keys(&self) -> bool {
        self.replaces_row_ids() && has_row_ids(&self.after.spec)
    }

    async fn rewrite_rejects(&self, table: &JobTable, next_file: &mut u32) -> Result<Vec<Action>> {
        let guard =
            Guard::masking(&self.after, self.masks.clone()).filter(|_| !self.replaces_keys());
        let mut change = RejectsChange::default();
        for mut file in progress::rejects_files(&self.snapshot)? {
            if let Some(key) = &self.name_key {
                file.batch = file.batch.map(|id| key.key_text(&id));
            }
            change.removed.insert(file.path.clone());
            let stored = read_rows(&table.root, &file.path, None, RowSelection::All).await?;
            let mut batches = stored.collect().await?;
            for rejects in &mut batches {
                *rejects = safe_rejects(guard.as_ref(), self.name_key, rejects)?;
            }
            let Some(first) = batches.first() else {
                continue;
            };
            let path = names::rejects_file(table.attempt, *next_file);
            *next_file += 1;
            write_rows(&table.root, &path, &first.schema(), &batches).await?;
            change.added.push(RejectsFile { path, ..file });
        }
        progress::rejects_actions(&self.snapshot, change)
    }

    async fn rewrite_journal(
        &self,
        table: &JobTable,
        first_file: u32,
    ) -> Result<Option<DomainMetadata>> {
        let mut journal = Journal::of(&self.snapshot)?;
        let Some(reshape) = self
            .reshape
            .as_ref()
            .filter(|_| journal != Journal::default())
        else {
            return Ok(None);
        };
        if self.replaces_keys() {
            return Ok(Some(DomainMetadata::unset(journal::DOMAIN)));
        }
        let view = reshape
            .table_after(table, &reshape.definition()?.0)?
            .view(WRITERS_MAX - 1)?;
        journal
            .rewrite(&view, first_file, &|name, values| {
                reshape.plan.masked(name, values)
            })
            .await?;
        DomainMetadata::of(journal::DOMAIN, &journal).map(Some)
    }

    /// The names of the files that can hold rows and predate the rewrite. An erasure's search checks the log and the index.
    ///
    /// # Errors
    /// Storage failures.
    pub async fn outdated_files(root: &TableRoot, snapshot: &TableSnapshot) -> Result<Vec<String>> {
        let erasures = Erasures::of(snapshot)?;
        let stored: StoredMasks = snapshot.domain(MASK_DOMAIN)?;
        let rewrite = stored
            .rewritten_by
            .as_deref()
            .and_then(names::parse_attempt);
        let is_outdated = |path: &str| {
            let has_rows = path.ends_with(".parquet")
                && !path.starts_with(names::LOG_DIRECTORY)
                && (!names::is_private(path)
                    || SidePath::of(path).is_some_and(SidePath::has_listed_rows))
                && Some(path) != erasures.file.as_deref();
            let attempts = names::attempt_of(path).zip(rewrite);
            has_rows
                && attempts.is_none_or(|(own, rewrite)| {
                    own.writer != rewrite.writer || own.index < rewrite.index
                })
        };
        let mut outdated = Vec::new();
        let mut objects = root.store().list(Some(root.path()));
        let unlisted =
            |e| tidegate_delta::error::failed(format!("failed to list {}", root.path()), e);
        while let Some(object) = objects.try_next().await.map_err(unlisted)? {
            let path = object.location.as_ref().strip_prefix(root.path().as_ref());
            if is_outdated(path.unwrap_or_default().trim_start_matches('/')) {
                outdated.extend(object.location.filename().map(str::to_owned));
            }
        }
        Ok(outdated)
    }
}

/// Stored rejects with only their safe fields. Without a guard, all records are withheld.
fn safe_rejects(
    guard: Option<&Guard>,
    name_key: Option<NameKey>,
    rejects: &RecordBatch,
) -> Result<RecordBatch> {
    let at = rejects.schema_ref().index_of("event").map_err(failed)?;
    let reasons = column(rejects, "reason")?.as_string::<i32>();
    let events = reasons.iter().zip(rejects.column(at).as_string::<i32>());
    let safe =
        events.map(
            |(reason, event)| match (guard, reason.and_then(Code::from_name), event) {
                (Some(guard), Some(reason), Some(event)) => guard.reject(reason, event),
                _ => WITHHELD.to_owned(),
            },
        );
    let mut columns = rejects.columns().to_vec();
    columns[at] = Arc::new(StringArray::from_iter_values(safe));
    for (field, values) in rejects.schema_ref().fields().iter().zip(&mut columns) {
        if let Some(key) = name_key.filter(|_| ["file", "detail"].contains(&field.name().as_str()))
        {
            let texts = values.as_string::<i32>().iter();
            let keyed: StringArray = texts.map(|text| Some(key.key_text(text?))).collect();
            *values = Arc::new(keyed);
        }
    }
    RecordBatch::try_new(rejects.schema(), columns).map_err(failed)
}

/// A table without a key recognizes its erased rows by hashes of their clear values.
fn alias_warning(erasures: &Erasures, request: &HideRequest) -> Option<Warning> {
    let mut names = erasures.alias_columns.iter().flatten();
    let name = names.find(|name| {
        request
            .columns
            .keys()
            .any(|own| own.eq_ignore_ascii_case(name))
    })?;
    let message = "the table keeps hashes of its values in erased rows, which no longer match, so the copy that follows restores \
                   erased rows that the source still has; delete them there";
    Some(Warning::new(WarningCode::ErasureIncomplete, message).in_column(name))
}

fn redelivery_warning(reshape: &Reshape) -> Option<Warning> {
    let records = match reshape.row_ids {
        _ if reshape.before.spec.mode != TableMode::Append => return None,
        RowIdRewrite::Kept => return None,
        // Its name has the former key, and cannot be keyed again.
        RowIdRewrite::Recomputed(_)
            if reshape.before.spec.guards_rejects()
                && reshape.before.spec.mask_secret != reshape.plan.resolved.spec.mask_secret =>
        {
            "an uploaded, deleted or erased record"
        }
        RowIdRewrite::Recomputed(_) => "a deleted or erased record",
        RowIdRewrite::Numbered => "any earlier record",
    };
    let message = format!(
        "the row ids depend on the hidden values and are replaced, so {records} is appended again if a new batch repeats it"
    );
    Some(Warning::new(WarningCode::ColumnChanged, message))
}
