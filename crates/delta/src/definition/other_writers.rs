//! Definitions compared by meaning, so that other writers' comments, properties and formatting survive.

use std::collections::BTreeSet;

use serde_json::Value;
use tidegate_change::Result;
use tidegate_change::spec::{ResolvedSpec, TableMode};

use super::{TableDefinition, properties, spec_properties};
use crate::actions::{Action, CLUSTERING_DOMAIN, Metadata, Protocol, SPEC_DOMAIN, domain_value};
use crate::log::TableSnapshot;
use crate::schema::{FIELD_IDS, columns_json};

/// Features that Tidegate implements, or that have no effect until a column or property uses them.
const COMPATIBLE_FEATURES: [&str; 16] = [
    "allowColumnDefaults",
    "appendOnly",
    "changeDataFeed",
    "checkConstraints",
    "clustering",
    "columnMapping",
    "deletionVectors",
    "domainMetadata",
    "generatedColumns",
    "identityColumns",
    "inCommitTimestamp",
    "invariants",
    "timestampNtz",
    "typeWidening",
    "typeWidening-preview",
    "vacuumProtocolCheck",
];
/// Properties that decide how commits must be written, with their defaults.
const BINDING_PROPERTIES: [(&str, &str); 3] = [
    (properties::DELETION_VECTORS, "false"),
    (properties::IN_COMMIT_TIMESTAMPS, "false"),
    (properties::MAPPING_MODE, "none"),
];
const APPEND_ONLY: &str = "delta.appendOnly";
const CONSTRAINTS: &str = "delta.constraints.";
/// Prefix of the properties and column metadata that the Delta protocol defines.
const RESERVED: &str = "delta.";

impl TableDefinition {
    /// Describes a change between two versions after which Tidegate cannot write the table, if there is one.
    #[must_use]
    pub fn conflict(before: &TableSnapshot, after: &TableSnapshot) -> Option<String> {
        let protocol = protocol_conflict(&before.protocol, &after.protocol);
        protocol
            .map(|what| format!("the protocol ({what})"))
            .or_else(|| {
                metadata_conflict(before, after).map(|what| format!("the metadata ({what})"))
            })
    }

    /// The actions that bring back the definition of an earlier version. The table comment, custom properties
    /// and compatible protocol features stay.
    #[must_use]
    pub fn rewind(current: &TableSnapshot, target: &TableSnapshot) -> Vec<Action> {
        let mut actions = Vec::new();
        if protocol_conflict(&target.protocol, &current.protocol).is_some() {
            actions.push(Action::Protocol(target.protocol.clone()));
        }
        if current.domains.get(SPEC_DOMAIN) == target.domains.get(SPEC_DOMAIN)
            && Self::conflict(target, current).is_none()
        {
            return actions;
        }
        let mut metadata = Metadata {
            description: current.metadata.description.clone(),
            ..target.metadata.as_ref().clone()
        };
        // Ids of mapped columns are never reused.
        let max_id = |own: &TableSnapshot| {
            own.property(properties::MAPPING_MAX_ID)?
                .parse::<i64>()
                .ok()
        };
        let stays = |name: &str| {
            (!name.starts_with(RESERVED) && name != properties::GENERATED_STATS_COLUMNS)
                || (name == properties::MAPPING_MAX_ID
                    && max_id(target).is_some()
                    && max_id(target) < max_id(current))
        };
        let kept = current
            .metadata
            .configuration
            .clone()
            .into_iter()
            .filter(|(name, _)| stays(name));
        metadata.configuration.extend(kept);
        if metadata != *current.metadata {
            actions.push(Action::Metadata(metadata));
        }
        actions
    }

    /// Keeps what `from` declares wherever the spec does not ask for a change.
    pub(super) fn preserving(mut self, spec: &ResolvedSpec, from: &TableSnapshot) -> Result<Self> {
        if features(&self.protocol) == features(&from.protocol) {
            self.protocol.clone_from(&from.protocol);
        }
        if let (Some(own), Some(stored)) =
            (&mut self.clustering, from.domains.get(CLUSTERING_DOMAIN))
            && own.value::<Value>()?.get("clusteringColumns")
                == from
                    .domain::<Value>(CLUSTERING_DOMAIN)?
                    .get("clusteringColumns")
        {
            own.configuration.clone_from(stored);
        }
        if self.metadata == *from.metadata {
            return Ok(self);
        }
        if self.schema()?.columns() == from.schema().columns() {
            self.metadata
                .schema_string
                .clone_from(&from.metadata.schema_string);
        }
        self.metadata
            .description
            .clone_from(&from.metadata.description);
        self.metadata.format.clone_from(&from.metadata.format);
        let mut kept = Vec::new();
        if let Some(earlier) = stored_spec(from)? {
            let pairs = spec_properties(spec)
                .into_iter()
                .zip(spec_properties(&earlier));
            kept.extend(
                pairs
                    .filter(|(now, before)| now == before)
                    .map(|((name, _), _)| name),
            );
        }
        for name in kept {
            if let Some(value) = from.property(name) {
                self.metadata
                    .configuration
                    .insert(name.to_owned(), value.to_owned());
            }
        }
        Ok(self)
    }
}

fn stored_spec(snapshot: &TableSnapshot) -> Result<Option<ResolvedSpec>> {
    snapshot
        .domains
        .get(SPEC_DOMAIN)
        .map(|text| domain_value(SPEC_DOMAIN.name(), text))
        .transpose()
}

fn features(protocol: &Protocol) -> BTreeSet<&str> {
    protocol
        .reader_features
        .iter()
        .chain(&protocol.writer_features)
        .flatten()
        .map(String::as_str)
        .collect()
}

fn protocol_conflict(before: &Protocol, after: &Protocol) -> Option<String> {
    let (reader, writer) = (after.min_reader_version, after.min_writer_version);
    if (before.min_reader_version, before.min_writer_version) != (reader, writer) {
        return Some(format!("reader version {reader}, writer version {writer}"));
    }
    let (before, after) = (features(before), features(after));
    if let Some(name) = before.difference(&after).next() {
        return Some(format!("dropped feature {name}"));
    }
    let unknown = after
        .difference(&before)
        .find(|name| !COMPATIBLE_FEATURES.contains(name));
    unknown.map(|name| format!("unsupported feature {name}"))
}

fn metadata_conflict(before: &TableSnapshot, after: &TableSnapshot) -> Option<String> {
    let (old, new) = (&before.metadata, &after.metadata);
    if (&old.id, &old.format.provider) != (&new.id, &new.format.provider) {
        return Some("table id or file format".into());
    }
    if old.partition_columns != new.partition_columns {
        return Some("partition columns".into());
    }
    if structure(before) != structure(after) {
        return Some("columns".into());
    }
    let differs = |name, default| {
        !before
            .property(name)
            .unwrap_or(default)
            .eq_ignore_ascii_case(after.property(name).unwrap_or(default))
    };
    let only_appends =
        matches!(stored_spec(before), Ok(Some(stored)) if stored.spec.mode == TableMode::Append);
    let constraints = new
        .configuration
        .keys()
        .filter(|name| name.starts_with(CONSTRAINTS));
    BINDING_PROPERTIES
        .into_iter()
        .chain((!only_appends).then_some((APPEND_ONLY, "false")))
        .chain(constraints.map(|name| (name.as_str(), "")))
        .find(|(name, default)| differs(*name, *default))
        .map(|(name, _)| format!("property {name}"))
}

/// A schema without comments and other annotations.
fn structure(snapshot: &TableSnapshot) -> Option<Value> {
    let mut schema = serde_json::from_str(&columns_json(snapshot.schema().columns())).ok()?;
    strip_annotations(&mut schema);
    Some(schema)
}

fn strip_annotations(value: &mut Value) {
    match value {
        Value::Object(members) => {
            if let Some(Value::Object(metadata)) = members.get_mut("metadata") {
                metadata.retain(|name, _| name.starts_with(RESERVED) || name == FIELD_IDS);
            }
            members.values_mut().for_each(strip_annotations);
        }
        Value::Array(items) => items.iter_mut().for_each(strip_annotations),
        _ => {}
    }
}
