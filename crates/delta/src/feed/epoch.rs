//! What held for the feed in which versions: whether it is recorded, and whether images are paired.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::TryStreamExt;
use tidegate_change::spec::{ChangeKind, ColumnChange, FeedMode, ResolvedSpec, ScdType};
use tidegate_change::{Code, Error, Result, TableVersion, types};

use super::{VersionRange, renames};
use crate::actions::{Action, Metadata, SPEC_DOMAIN, domain_value, parse_commit};
use crate::definition::properties;
use crate::diff;
use crate::log::{DeltaLog, TableSnapshot};
use crate::names;
use crate::schema::TableSchema;

/// Default name of the column where an SCD 2 version starts.
const START_COLUMN: &str = "__START_AT";

/// What holds from a version on.
#[derive(Clone, Debug, Default)]
pub(super) struct Epoch {
    /// Columns that tell rows apart, where images are to be paired; empty where they are not.
    pub(super) identity: Arc<[String]>,
}

impl Epoch {
    /// Pairs the images of a version whose table writes change files.
    pub(super) fn paired(snapshot: &TableSnapshot) -> Result<Self> {
        identity(&State::of(snapshot), FeedMode::True).map(|identity| Self { identity })
    }
}

/// The epochs of a range.
#[derive(Debug, Default)]
pub(super) struct Epochs {
    by_version: BTreeMap<TableVersion, Epoch>,
    /// The renames and drops up to the latest version.
    changes: Vec<ColumnChange>,
    /// Whether a version of the range is a restore, and none replaces the table, which also resets its changes.
    reverses_changes: bool,
    /// If names may differ from the latest: the schema that reads the files of a version and later ones.
    schemas: BTreeMap<TableVersion, TableSchema>,
}

/// Metadata and spec at a version.
#[derive(Clone)]
struct State {
    metadata: Arc<Metadata>,
    spec: Option<String>,
}

impl State {
    fn of(snapshot: &TableSnapshot) -> Self {
        Self {
            metadata: Arc::clone(&snapshot.metadata),
            spec: snapshot.domains.get(SPEC_DOMAIN).cloned(),
        }
    }

    fn column_changes(&self) -> Result<Vec<ColumnChange>> {
        let parse = |text: &String| domain_value::<ResolvedSpec>(SPEC_DOMAIN.name(), text);
        let spec = self.spec.as_ref().map(parse).transpose()?;
        Ok(spec.map(|spec| spec.column_changes).unwrap_or_default())
    }
}

impl Epochs {
    /// Checks every version of the range and tells what holds in it.
    pub(super) async fn of_range(
        log: &DeltaLog,
        latest: &TableSnapshot,
        range: VersionRange,
    ) -> Result<Self> {
        let mut changed = Vec::new();
        let mut commits = diff::commit_bytes(log, range.first.0..=range.last.0);
        while let Some((version, bytes)) = commits.try_next().await? {
            let name = names::commit(version);
            // Few commits change what holds: only those are parsed.
            if contains(&bytes, b"\"metaData\"") || contains(&bytes, SPEC_DOMAIN.name().as_bytes())
            {
                changed.push((version, parse_commit(&name, &bytes)?));
            }
        }
        let holds_still = changed.is_empty() && range.last == latest.version;
        let is_defined = changed
            .first()
            .is_some_and(|(version, _)| *version == range.first && version.0 == 0);
        let mut state = match (holds_still, is_defined) {
            (true, _) => Some(State::of(latest)),
            (false, true) => None,
            (false, false) => Some(State::of(&log.snapshot(Some(range.first)).await?)),
        };
        let mut epochs = Self {
            changes: State::of(latest).column_changes()?,
            ..Self::default()
        };
        epochs.reverses_changes = changed
            .iter()
            .any(|(_, actions)| has_operation(actions, "RESTORE"))
            && !changed.iter().any(|(_, actions)| replaces_table(actions));
        // The first commit may replace files that have the columns of the version before it.
        if let Some(before) = range.first.0.checked_sub(1).map(TableVersion)
            && let Some((_, actions)) = changed.first().filter(|(at, _)| *at == range.first)
            && (epochs.follows_names() || replaces_table(actions))
        {
            let snapshot = log.snapshot(Some(before)).await?;
            let changes = epochs.locate(before, &State::of(&snapshot), latest)?;
            if replaces_table(actions) {
                check_schema(range.first, &snapshot.metadata, latest, &changes)?;
            }
        }
        if let Some(state) = &state {
            epochs.enter(range.first, state, latest)?;
        }
        for (version, actions) in changed {
            if let Some(next) = apply(state.clone(), actions) {
                epochs.enter(version, &next, latest)?;
                state = Some(next);
            }
        }
        Ok(epochs)
    }

    /// What holds at a version.
    pub(super) fn at(&self, version: TableVersion) -> Epoch {
        let found = self.by_version.range(..=version).next_back();
        found.map(|(_, epoch)| epoch.clone()).unwrap_or_default()
    }

    /// The schemas that read the files which a version adds and removes; None if no column was renamed or dropped.
    pub(super) fn schemas_at(&self, version: TableVersion) -> Option<(TableSchema, TableSchema)> {
        let (_, own) = self.schemas.range(..=version).next_back()?;
        let before = self.schemas.range(..version).next_back();
        let before = before.map_or(own, |(_, schema)| schema);
        Some((own.clone(), before.clone()))
    }

    fn follows_names(&self) -> bool {
        self.reverses_changes || !self.changes.is_empty()
    }

    /// Notes how the files of a version are read, and returns the column changes since.
    fn locate(
        &mut self,
        version: TableVersion,
        state: &State,
        latest: &TableSnapshot,
    ) -> Result<Vec<ColumnChange>> {
        if !self.follows_names() {
            return Ok(Vec::new());
        }
        let earlier = state.column_changes()?;
        // Otherwise the columns must match by name.
        let since = if self.reverses_changes || self.changes.starts_with(&earlier) {
            renames::between(&earlier, &self.changes)
        } else {
            Vec::new()
        };
        let then = TableSchema::from_metadata(&state.metadata)?;
        let schema = renames::located(latest.schema(), &then, &since)?;
        self.schemas.insert(version, schema);
        Ok(since)
    }

    fn enter(
        &mut self,
        version: TableVersion,
        state: &State,
        latest: &TableSnapshot,
    ) -> Result<()> {
        let property = state
            .metadata
            .configuration
            .get(properties::CHANGE_DATA_FEED);
        if property.map(String::as_str) != Some("true") {
            let message = format!("version {version}: the change feed was disabled");
            return Err(Error::new(Code::NotRecorded, message));
        }
        let changes = self.locate(version, state, latest)?;
        check_schema(version, &state.metadata, latest, &changes)?;
        let identity = identity(state, FeedMode::Inferred)
            .map_err(|e| e.context(format!("version {version}: the stored spec")))?;
        let identity = identity.iter();
        let identity = identity.filter_map(|name| renames::current_name(&changes, name));
        let identity = identity.map(str::to_owned).collect();
        self.by_version.insert(version, Epoch { identity });
        Ok(())
    }
}

fn replaces_table(actions: &[Action]) -> bool {
    has_operation(actions, "REPLACE TABLE")
}

fn has_operation(actions: &[Action], name: &str) -> bool {
    let is_named = |operation: &String| operation.contains(name);
    actions.iter().any(|action| {
        matches!(action, Action::CommitInfo(info) if info.operation.as_ref().is_some_and(is_named))
    })
}

fn apply(state: Option<State>, actions: Vec<Action>) -> Option<State> {
    let (mut metadata, mut spec) = match state {
        Some(state) => (Some(state.metadata), state.spec),
        None => (None, None),
    };
    for action in actions {
        match action {
            Action::Metadata(next) => metadata = Some(Arc::new(next)),
            Action::Domain(domain) if domain.domain == SPEC_DOMAIN => {
                spec = (!domain.removed).then_some(domain.configuration);
            }
            _ => {}
        }
    }
    metadata.map(|metadata| State { metadata, spec })
}

/// The columns that tell rows apart, for tables whose images this reader pairs (R-C3, R-C9).
///
/// Without them, an update would read as a delete and an insert.
fn identity(state: &State, mode: FeedMode) -> Result<Arc<[String]>> {
    let Some(json) = state.spec.as_deref() else {
        return Ok(Arc::default());
    };
    let resolved: ResolvedSpec = serde_json::from_str(json)
        .map_err(|e| Error::corrupt("failed to parse it").with_source(e))?;
    let spec = resolved.spec;
    if spec.change_data_feed != mode {
        return Ok(Arc::default());
    }
    let mut columns = spec.keys.clone();
    if spec.stored_as_scd_type == ScdType::Two && !columns.is_empty() {
        let start = spec.history_columns.and_then(|columns| columns.start);
        columns.push(start.unwrap_or_else(|| START_COLUMN.into()));
    }
    Ok(columns.into())
}

/// Whether the latest schema can hold the rows of an older one.
fn check_schema(
    version: TableVersion,
    metadata: &Metadata,
    snapshot: &TableSnapshot,
    changes: &[ColumnChange],
) -> Result<()> {
    let then = TableSchema::from_metadata(metadata)?;
    let latest = snapshot.schema();
    // Of the columns that no source has, only those that show sequences can be strings.
    let shows_sequence = |name: &str| {
        let spec = snapshot.domain::<Option<ResolvedSpec>>(SPEC_DOMAIN);
        matches!(spec, Ok(Some(spec)) if spec.column(name).is_none())
    };
    for field in then.arrow().fields() {
        let Some(name) = renames::current_name(changes, field.name()) else {
            continue;
        };
        let is_rewritten = changes.iter().any(|own| own.target() == Some(name));
        // A merge has converted the column's values, but perhaps not those that were replaced before it.
        let is_merged =
            |own: &ColumnChange| matches!(&own.kind, ChangeKind::Merged(to) if to == name);
        let holds = latest.field(name).is_some_and(|(physical, logical)| {
            (is_rewritten || physical.name() == then.physical_name(name))
                && then.is_partition_column(field.name()) == latest.is_partition_column(name)
                && (field.data_type().is_nested()
                    || changes.iter().any(is_merged)
                    // A placeholder for a derived sequence, which changes only while the table has no rows.
                    || (field.data_type().is_integer() && logical.data_type().is_nested())
                    || types::is_long_to_double(field.data_type(), logical.data_type())
                    || (types::is_text_to_typed(field.data_type(), logical.data_type())
                        && shows_sequence(name))
                    || types::widens_to(field.data_type(), logical.data_type()))
        });
        if !holds {
            let message =
                format!("version {version}: column {name} is incompatible with the latest schema");
            return Err(Error::new(Code::Unsupported, message)
                .with_hint("read the versions before and after the change separately"));
        }
    }
    Ok(())
}

fn contains(bytes: &[u8], wanted: &[u8]) -> bool {
    bytes.windows(wanted.len()).any(|window| window == wanted)
}
