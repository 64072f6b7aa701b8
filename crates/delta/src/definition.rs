//! What a table declares of itself: protocol, metadata and clustering, from a spec.
//!
//! `docs/internals/storage.md` describes the result.

mod other_writers;
mod restore;
mod statistics;

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::{DataType, Schema, TimeUnit};
use serde_json::json;
use tidegate_change::by_name::field_positions;
use tidegate_change::spec::{ColumnMark, FeedMode, ResolvedSpec, Retention};
use tidegate_change::{Code, Error, Result, numbers, types};
use tidegate_expression::GeneratedColumns;

use crate::actions::{
    Action, CLUSTERING_DOMAIN, DomainMetadata, Format, Metadata, Protocol, SPEC_DOMAIN,
};
use crate::log::TableSnapshot;
use crate::schema::{
    Assigned, Column, Mapping, TableSchema, assign, assign_field_ids, check_promotions,
    convert_column, follow_changes, forbidden_column, needs_mapping, remove_field_ids, uses_type,
    was_widened,
};

pub use statistics::statistics_columns;

/// Names of the table properties that Tidegate sets.
pub mod properties {
    /// Days that removed files stay.
    pub const DELETED_FILE_RETENTION: &str = "delta.deletedFileRetentionDuration";
    /// Days that log entries stay.
    pub const LOG_RETENTION: &str = "delta.logRetentionDuration";
    /// Commits between checkpoints.
    pub const CHECKPOINT_INTERVAL: &str = "delta.checkpointInterval";
    /// Columns with statistics.
    pub const STATS_COLUMNS: &str = "delta.dataSkippingStatsColumns";
    /// How many of the first columns have statistics; -1 means all.
    pub const INDEXED_COLUMNS: &str = "delta.dataSkippingNumIndexedCols";
    /// The last [`STATS_COLUMNS`] that Tidegate set, unless those were only keys. Any other value is another writer's.
    pub const GENERATED_STATS_COLUMNS: &str = "tidegate.generatedStatsColumns";
    /// Whether writers may use deletion vectors.
    pub const DELETION_VECTORS: &str = "delta.enableDeletionVectors";
    /// Whether commits hold their time.
    pub const IN_COMMIT_TIMESTAMPS: &str = "delta.enableInCommitTimestamps";
    /// Whether the feed may be read.
    pub const CHANGE_DATA_FEED: &str = "delta.enableChangeDataFeed";
    /// Whether columns may widen.
    pub const TYPE_WIDENING: &str = "delta.enableTypeWidening";
    /// How columns are found in files.
    pub const MAPPING_MODE: &str = "delta.columnMapping.mode";
    /// Highest id of column mapping.
    pub const MAPPING_MAX_ID: &str = "delta.columnMapping.maxColumnId";
    /// Highest field id so far. A table has it from its first version with `iceberg: true` on, even after a restore.
    pub const MAX_FIELD_ID: &str = "tidegate.maxFieldId";
    /// A table has it from its first version with `unity_catalog` on.
    pub const UNITY_CATALOG: &str = "tidegate.unityCatalog";
}

/// The metadata of a generated column.
const GENERATION_EXPRESSION: &str = "delta.generationExpression";
/// Most clustering columns that Delta for Spark reads.
const CLUSTERING_COLUMNS_MAX: usize = 4;
/// Stands for "for ever": readers subtract it from the time and must not fall below the epoch.
const FOREVER_DAYS: i64 = 18_250;

/// Protocol, metadata and clustering of a table.
#[derive(Clone, Debug, PartialEq)]
pub struct TableDefinition {
    /// The protocol.
    pub protocol: Protocol,
    /// Schema and properties.
    pub metadata: Metadata,
    /// The `delta.clustering` domain; None for tables with partitions or without clusterable key.
    pub clustering: Option<DomainMetadata>,
    /// The `tidegate.spec` domain.
    pub spec: DomainMetadata,
}

impl TableDefinition {
    /// The definition of a table that does not exist yet.
    ///
    /// # Errors
    /// `INVALID_SPEC` for columns that Delta cannot hold, and what the spec's layout says.
    pub fn create(spec: &ResolvedSpec, table_id: &str, created_ms: i64) -> Result<Self> {
        Self::build(spec, table_id, Some(created_ms), None)
    }

    /// The definition of a table whose spec or columns changed.
    ///
    /// # Errors
    /// As [`Self::create`]; `INVALID_ALTER` for a change of type that is no widening.
    pub fn evolve(spec: &ResolvedSpec, from: &TableSnapshot) -> Result<Self> {
        let metadata = &from.metadata;
        Self::build(spec, &metadata.id, metadata.created_time, Some(from))?.preserving(spec, from)
    }

    /// All actions, for version 0.
    #[must_use]
    pub fn actions(&self) -> Vec<Action> {
        let mut actions = vec![
            Action::Protocol(self.protocol.clone()),
            Action::Metadata(self.metadata.clone()),
        ];
        actions.extend(self.clustering.clone().map(Action::Domain));
        actions.push(Action::Domain(self.spec.clone()));
        actions
    }

    /// The actions that a snapshot lacks; empty when nothing changed.
    #[must_use]
    pub fn changes_from(&self, snapshot: &TableSnapshot) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.protocol != snapshot.protocol {
            actions.push(Action::Protocol(self.protocol.clone()));
        }
        if self.metadata != *snapshot.metadata {
            actions.push(Action::Metadata(self.metadata.clone()));
        }
        match (&self.clustering, snapshot.domains.get(CLUSTERING_DOMAIN)) {
            (Some(domain), stored) if stored != Some(&domain.configuration) => {
                actions.push(Action::Domain(domain.clone()));
            }
            (None, Some(_)) => {
                actions.push(Action::Domain(DomainMetadata::unset(CLUSTERING_DOMAIN)));
            }
            _ => {}
        }
        // A spec of an earlier revision is rewritten only when its settings change.
        let read = |text: &str| serde_json::from_str::<ResolvedSpec>(text).ok();
        let wanted = &self.spec.configuration;
        let is_current = |stored: &String| stored == wanted || read(stored) == read(wanted);
        if !snapshot.domains.get(SPEC_DOMAIN).is_some_and(is_current) {
            actions.push(Action::Domain(self.spec.clone()));
        }
        actions
    }

    /// The schema, ready for writers.
    ///
    /// # Errors
    /// Never for a definition that this type built.
    pub fn schema(&self) -> Result<TableSchema> {
        TableSchema::from_metadata(&self.metadata)
    }

    fn build(
        spec: &ResolvedSpec,
        table_id: &str,
        created_ms: Option<i64>,
        from: Option<&TableSnapshot>,
    ) -> Result<Self> {
        let name = &spec.spec.name;
        let arrow = visible_schema(spec)?;
        let previous = from.map_or(&[][..], |from| from.schema().columns());
        let mapping = mapping_start(spec, from, &arrow)?;
        refuse_mapped_partitions(spec, &arrow, mapping)?;
        let previous = renamed_columns(previous, spec, from, (&arrow, mapping.is_some()))?;
        let mut previous = typed_columns(previous, spec, from)?;
        let declared = spec.spec.declared_names();
        let positions = field_positions(arrow.fields());
        for column in &mut previous {
            let Some(&position) = positions.get(column.name.as_str()) else {
                continue;
            };
            let stored = column.data_type.arrow(false);
            let wanted = arrow.field(position).data_type();
            if spec.spec.converts_number(&column.name, &stored, wanted) {
                convert_column(column, wanted, numbers::is_conversion);
            } else if !declared.contains(column.name.as_str())
                || spec.spec.has_mark(&column.name, ColumnMark::Inferred)
            {
                convert_column(column, wanted, types::is_inferred_again);
            }
        }
        let mut assigned = assign_all(spec, (&previous, &arrow), table_id, mapping, from)
            .map_err(|e| e.context(format!("table {name}")))?;
        if from.is_some_and(crate::schema::never_had_rows) {
            assigned.forget_widening();
        }
        // Other engines then compute or check these columns, or else refuse to write.
        for column in &mut assigned.columns {
            if let Some(expression) = GeneratedColumns::published(&spec.spec, &arrow, &column.name)?
            {
                column
                    .metadata
                    .insert(GENERATION_EXPRESSION.into(), expression.into());
            }
        }
        let partition_columns = partition_columns(spec, &assigned.columns)?;
        check_cluster_column(spec, &arrow)?;
        let clustering = clustering(spec, &assigned.columns, &partition_columns);
        let mut configuration = configuration(spec, &assigned, mapping.is_some(), from);
        statistics::declare(spec, &arrow, &mut configuration);
        let metadata = Metadata {
            id: table_id.to_owned(),
            name: Some(name.clone()),
            description: None,
            format: Format::default(),
            schema_string: crate::schema::columns_json(&assigned.columns),
            partition_columns,
            created_time: created_ms,
            configuration,
        };
        let json = serde_json::to_string(spec).map_err(|e| {
            Error::internal(format!("table {name}: spec has no JSON")).with_source(e)
        })?;
        Ok(Self {
            protocol: protocol(
                spec,
                &assigned.columns,
                mapping.is_some(),
                &clustering,
                from,
            ),
            metadata,
            clustering,
            spec: DomainMetadata::set(SPEC_DOMAIN, json),
        })
    }
}

/// The columns with their mapping ids and field ids, which share one counter.
fn assign_all(
    spec: &ResolvedSpec,
    (previous, arrow): (&[Column], &Schema),
    table_id: &str,
    mapping: Option<i64>,
    from: Option<&TableSnapshot>,
) -> Result<Assigned> {
    let used = from.and_then(|from| from.property(properties::MAX_FIELD_ID));
    let used = used.map_or(Ok(0), str::parse::<i64>).map_err(|e| {
        Error::corrupt(format!("{} is not a number", properties::MAX_FIELD_ID)).with_source(e)
    })?;
    let mapping = mapping.map(|max| Mapping {
        table_id,
        max_id: max.max(used),
        changes: &spec.column_changes,
    });
    let mut assigned = assign(previous, arrow, mapping)?;
    if !spec.spec.iceberg {
        remove_field_ids(&mut assigned.columns);
        return Ok(assigned);
    }
    if from.is_some_and(|from| !from.files.is_empty()) {
        check_promotions(&assigned.columns, previous)?;
    }
    assigned.max_id = assigned.max_id.max(used);
    assign_field_ids(&mut assigned.columns, &mut assigned.max_id);
    Ok(assigned)
}

/// The previous columns after the renames and drops that the spec adds.
fn renamed_columns(
    previous: &[Column],
    spec: &ResolvedSpec,
    from: Option<&TableSnapshot>,
    (wanted, is_mapped): (&Schema, bool),
) -> Result<Vec<Column>> {
    let mut columns = previous.to_vec();
    if let Some(from) = from.filter(|_| !spec.column_changes.is_empty()) {
        let stored: Option<ResolvedSpec> = from.domain(SPEC_DOMAIN)?;
        let known = stored.map_or(0, |stored| stored.column_changes.len());
        let changes = spec.column_changes.get(known..).unwrap_or_default();
        follow_changes(&mut columns, changes, wanted, is_mapped);
    }
    Ok(columns)
}

/// The previous columns whose types are final. Until the first event shows the type of a derived sequence, columns that
/// hold sequences, such as `deleted_at`, have a placeholder type.
fn typed_columns(
    mut columns: Vec<Column>,
    spec: &ResolvedSpec,
    from: Option<&TableSnapshot>,
) -> Result<Vec<Column>> {
    if spec.sequence_type.is_some() && from.is_some_and(|from| from.files.iter().next().is_none()) {
        let schema = visible_schema(spec)?;
        let positions = field_positions(schema.fields());
        columns.retain(|column| {
            let is_nested = positions
                .get(column.name.as_str())
                .is_some_and(|position| schema.field(*position).data_type().is_nested());
            !(is_nested && column.data_type.arrow(false) == DataType::Int64)
        });
    }
    Ok(columns)
}

/// The visible columns that are known: none of a table whose columns come with its first batch.
fn visible_schema(spec: &ResolvedSpec) -> Result<Schema> {
    if spec.columns.is_empty() {
        return Ok(Schema::empty());
    }
    Ok(spec.layout()?.table_schema().as_ref().clone())
}

/// The highest id of column mapping so far where the table has it or needs it.
fn mapping_start(
    spec: &ResolvedSpec,
    from: Option<&TableSnapshot>,
    arrow: &Schema,
) -> Result<Option<i64>> {
    let configuration = from.map(|from| &from.metadata.configuration);
    if let Some(configuration) = configuration
        && configuration
            .get(properties::MAPPING_MODE)
            .is_some_and(|mode| mode != "none")
    {
        let max = configuration.get(properties::MAPPING_MAX_ID);
        let max = max.and_then(|id| id.parse().ok());
        // A guess would give ids of columns a second time.
        let max = max.ok_or_else(|| {
            let what = format!("{} is not a number", properties::MAPPING_MAX_ID);
            Error::corrupt(what)
        })?;
        return Ok(Some(max));
    }
    Ok((!spec.spec.column_mapping.is_off() || needs_mapping(&spec.spec, arrow)?).then_some(0))
}

/// DuckDB reads NULL for the partition columns of a table with column mapping, whatever their names.
fn refuse_mapped_partitions(
    spec: &ResolvedSpec,
    arrow: &Schema,
    mapping: Option<i64>,
) -> Result<()> {
    if mapping.is_none() || spec.spec.partition_by.is_empty() {
        return Ok(());
    }
    let columns = crate::schema::columns_of_arrow(arrow)?;
    let column = forbidden_column(&columns).unwrap_or_default();
    let table = &spec.spec.name;
    let message = format!(
        "table {table}: column {column:?} contains a character that a partitioned table does not allow"
    );
    Err(Error::new(Code::InvalidSpec, message).with_hint("rename it under source.columns"))
}

fn partition_columns(spec: &ResolvedSpec, columns: &[Column]) -> Result<Vec<String>> {
    let wanted = &spec.spec.partition_by;
    if columns.is_empty() {
        return Ok(Vec::new());
    }
    for name in wanted {
        if !columns.iter().any(|column| column.name == *name) {
            let message = format!(
                "table {}: partition column {name} is not stored",
                spec.spec.name
            );
            return Err(Error::new(Code::UnknownColumn, message));
        }
    }
    Ok(wanted.clone())
}

fn check_cluster_column(spec: &ResolvedSpec, schema: &Schema) -> Result<()> {
    let Some(name) = spec.spec.cluster_by.first() else {
        return Ok(());
    };
    let table = &spec.spec.name;
    match schema.field_with_name(name) {
        Ok(field) if has_bounds(field.data_type()) => Ok(()),
        Ok(_) => {
            let message = format!(
                "table {table}: cannot cluster by column {name}: expected a date, timestamp, number or string"
            );
            Err(Error::new(Code::InvalidSpec, message))
        }
        Err(_) if schema.fields().is_empty() => Ok(()),
        Err(_) => {
            let message = format!("table {table}: the cluster_by column {name} is not stored");
            let known = schema.fields().iter().map(|field| field.name().as_str());
            Err(Error::new(Code::UnknownColumn, message).suggesting(name, known))
        }
    }
}

fn clustering(
    spec: &ResolvedSpec,
    columns: &[Column],
    partition_columns: &[String],
) -> Option<DomainMetadata> {
    if !partition_columns.is_empty() || !spec.spec.partition_by.is_empty() {
        return None;
    }
    let clustered = match spec.spec.cluster_by.as_slice() {
        [] => &spec.spec.keys,
        columns => columns,
    };
    let names: Vec<Vec<&str>> = clustered
        .iter()
        .filter_map(|key| columns.iter().find(|column| column.name == *key))
        .filter(|column| has_bounds(&column.data_type.arrow(false)))
        .map(|column| vec![column.physical_name()])
        .take(CLUSTERING_COLUMNS_MAX)
        .collect();
    if names.is_empty() {
        return None;
    }
    let configuration =
        json!({ "clusteringColumns": names, "domainName": CLUSTERING_DOMAIN.name() });
    Some(DomainMetadata::set(
        CLUSTERING_DOMAIN,
        configuration.to_string(),
    ))
}

/// Whether Delta keeps lower and upper bounds of values of the type.
pub(crate) fn has_bounds(data_type: &DataType) -> bool {
    data_type.is_numeric()
        || matches!(
            data_type,
            DataType::Utf8 | DataType::Date32 | DataType::Timestamp(..)
        )
}

fn protocol(
    spec: &ResolvedSpec,
    columns: &[Column],
    is_mapped: bool,
    clustering: &Option<DomainMetadata>,
    from: Option<&TableSnapshot>,
) -> Protocol {
    let mut reader = BTreeSet::from(["deletionVectors".to_owned()]);
    if is_mapped {
        reader.insert("columnMapping".into());
    }
    if was_widened(columns) {
        reader.insert("typeWidening".into());
    }
    if uses_type(columns, &DataType::Timestamp(TimeUnit::Microsecond, None)) {
        reader.insert("timestampNtz".into());
    }
    let mut writer = reader.clone();
    writer.extend(
        [
            "appendOnly",
            "invariants",
            "domainMetadata",
            "inCommitTimestamp",
        ]
        .map(str::to_owned),
    );
    if spec.spec.change_data_feed != FeedMode::False {
        writer.insert("changeDataFeed".into());
    }
    if spec.spec.generated_columns().next().is_some() {
        writer.insert("generatedColumns".into());
    }
    if clustering.is_some() {
        writer.insert("clustering".into());
    }
    // A feature that a version once used stays: older versions still need it.
    if let Some(before) = from.map(|from| &from.protocol) {
        reader.extend(before.reader_features.iter().flatten().cloned());
        writer.extend(before.writer_features.iter().flatten().cloned());
    }
    Protocol {
        min_reader_version: 3,
        min_writer_version: 7,
        reader_features: Some(reader.into_iter().collect()),
        writer_features: Some(writer.into_iter().collect()),
    }
}

fn configuration(
    spec: &ResolvedSpec,
    assigned: &Assigned,
    is_mapped: bool,
    from: Option<&TableSnapshot>,
) -> BTreeMap<String, String> {
    let mut set = from
        .map(|from| from.metadata.configuration.clone())
        .unwrap_or_default();
    let mut put = |name: &str, value: String| set.insert(name.to_owned(), value);
    put(properties::DELETION_VECTORS, "true".into());
    put(properties::IN_COMMIT_TIMESTAMPS, "true".into());
    for (name, value) in spec_properties(spec) {
        put(name, value);
    }
    if was_widened(&assigned.columns) {
        put(properties::TYPE_WIDENING, "true".into());
    }
    if is_mapped {
        put(properties::MAPPING_MODE, "name".into());
        put(properties::MAPPING_MAX_ID, assigned.max_id.to_string());
    }
    if spec.spec.iceberg {
        put(properties::MAX_FIELD_ID, assigned.max_id.to_string());
    }
    if spec.spec.unity_catalog.is_some() {
        put(properties::UNITY_CATALOG, "true".into());
    }
    set
}

/// The properties that mirror a field of the spec.
fn spec_properties(resolved: &ResolvedSpec) -> [(&'static str, String); 4] {
    let spec = &resolved.spec;
    [
        (
            properties::CHANGE_DATA_FEED,
            (spec.change_data_feed != FeedMode::False).to_string(),
        ),
        (
            properties::DELETED_FILE_RETENTION,
            interval(spec.deleted_file_retention),
        ),
        (properties::LOG_RETENTION, interval(spec.log_retention)),
        (
            properties::CHECKPOINT_INTERVAL,
            spec.checkpoint.commits.max(1).to_string(),
        ),
    ]
}

/// A column name as Spark parses it in a list.
fn quoted(name: &str) -> String {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !name.starts_with(|c: char| c.is_ascii_digit());
    if is_plain {
        name.to_owned()
    } else {
        format!("`{}`", name.replace('`', "``"))
    }
}

fn interval(retention: Retention) -> String {
    match retention.ms() {
        None => format!("interval {FOREVER_DAYS} days"),
        Some(ms) if ms % 86_400_000 == 0 => format!("interval {} days", ms / 86_400_000),
        Some(ms) if ms % 1_000 == 0 => format!("interval {} seconds", ms / 1_000),
        Some(ms) => format!("interval {ms} milliseconds"),
    }
}

#[cfg(test)]
mod definition_test;
