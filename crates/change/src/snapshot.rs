//! Batches that are a complete snapshot of the source, and sequences as users write them.

use std::sync::Arc;

use arrow::array::{ArrayRef, StructArray, new_null_array};
use arrow::datatypes::{DataType, Fields};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::history::typed_value;
use crate::spec::{Dialect, TableMode};
use crate::{Code, Digest, Error, Result, TableSpec, json, types};

/// Marks a batch as a complete snapshot. Values are text, as on the command line; a struct is a JSON object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Snapshot {
    /// For `mode: snapshot`: the version, greater than all earlier ones (R-P2).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// For `mode: cdc`: the position in the change stream at which the snapshot was taken (R-P7).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// For `mode: snapshot`: a SQL condition. The snapshot replaces only the rows for which it holds (R-P8).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// The dialect of `scope`, which the coordinator sets. Without it, the scope is in the legacy dialect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope_dialect: Option<Dialect>,
    /// Whether it replaces an earlier snapshot of its version and scope, as a pipeline's corrected export does (R-P9).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_correction: bool,
    /// Whether another scope may have a later version. Only a pipeline knows the latest version of each scope.
    #[serde(skip)]
    pub may_lag: bool,
}

impl Snapshot {
    /// Checks that a batch is of the kind that its table accepts (R-P6, R-P7).
    ///
    /// # Errors
    /// `NULL_SNAPSHOT_VERSION`, `NO_SNAPSHOT_POSITION` or `INVALID_ARGUMENT`.
    pub fn check(snapshot: Option<&Self>, spec: &TableSpec) -> Result<()> {
        let given = |text: &Option<String>| {
            text.as_deref()
                .is_some_and(|text| !matches!(text, "" | "null"))
        };
        let is_scoped = snapshot.is_some_and(|own| own.scope.is_some());
        let given = snapshot.map(|own| (given(&own.version), given(&own.position)));
        let (code, message, hint) = match (spec.mode, given) {
            (TableMode::Snapshot, None | Some((false, _))) => (
                Code::NullSnapshotVersion,
                "mode snapshot requires a snapshot version",
                "pass --snapshot-version V, greater than the table's watermark",
            ),
            (TableMode::Cdc, _) if is_scoped => (
                Code::InvalidArgument,
                "a snapshot scope requires mode snapshot",
                "resync a table in mode cdc from a dump of all its rows",
            ),
            (TableMode::Cdc, Some((_, false))) => (
                Code::NoSnapshotPosition,
                "a snapshot of a table in mode cdc requires its position in the change stream",
                "pass --snapshot-position P, a value of the table's sequence",
            ),
            (TableMode::InsertOnly | TableMode::Append, Some(_)) => (
                Code::InvalidArgument,
                "modes insert_only and append do not accept snapshots",
                "apply the files without --snapshot",
            ),
            (_, Some((true, true))) => (
                Code::InvalidArgument,
                "a snapshot cannot have both a version and a position",
                "use the version for mode snapshot and the position for mode cdc",
            ),
            _ => return Ok(()),
        };
        Err(Error::new(code, format!("table {}: {message}", spec.name)).with_hint(hint))
    }

    /// The digest of a batch with this content. Equal content under another version is another batch (R-P6).
    #[must_use]
    pub fn digest(&self, content: Digest) -> Digest {
        let parts = match &self.scope {
            None => serde_json::json!([content, self.version, self.position]),
            Some(scope) => serde_json::json!([content, self.version, self.position, scope]),
        };
        Digest::of(parts.to_string().as_bytes())
    }

    /// The sequence of the snapshot's rows, as an array of one element.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the version or position does not have the type of the table's sequence.
    pub fn sequence(&self, spec: &TableSpec, data_type: &DataType) -> Result<ArrayRef> {
        let (option, text) = match spec.mode {
            TableMode::Snapshot => ("--snapshot-version", &self.version),
            _ => ("--snapshot-position", &self.position),
        };
        let given = parse_sequence(spec, option, data_type, text.as_deref().unwrap_or_default())?;
        let DataType::Struct(fields) = data_type else {
            return Ok(given.value);
        };
        let mut value = json::value_at(&given.value, 0)?;
        for field in fields.iter().skip(given.members) {
            let filler = match field.name().as_str() {
                "rank" if is_log_position(spec) => Some(0.into()),
                // These only order streamed changes at one position, which all rank above the snapshot.
                "stream_file" | "stream_offset" | "record_lsn" if is_log_position(spec) => continue,
                _ => greatest(field.data_type()),
            };
            value[field.name()] = filler.ok_or_else(|| {
                Error::new(
                    Code::InvalidArgument,
                    format!("{option}: member {} is required", field.name()),
                )
            })?;
        }
        json::scalar(data_type, &value)
    }
}

fn greatest(data_type: &DataType) -> Option<Value> {
    Some(match data_type {
        DataType::Boolean => true.into(),
        DataType::Int8 => i8::MAX.into(),
        DataType::Int16 => i16::MAX.into(),
        DataType::Int32 => i32::MAX.into(),
        DataType::Int64 => i64::MAX.into(),
        DataType::Float32 | DataType::Float64 => "NaN".into(),
        DataType::Utf8 => char::MAX.to_string().into(),
        DataType::Date32 => "9999-12-31".into(),
        DataType::Timestamp(..) => "9999-12-31T23:59:59.999999".into(),
        _ => return None,
    })
}

/// A sequence that a user wrote.
pub(crate) struct GivenSequence {
    /// An array of one element, in which omitted members are NULL.
    pub(crate) value: ArrayRef,
    /// Number of leading struct members that were given.
    pub(crate) members: usize,
}

/// Parses plain text or JSON. For a struct, a scalar is its first member.
pub(crate) fn parse_sequence(
    spec: &TableSpec,
    option: &str,
    data_type: &DataType,
    text: &str,
) -> Result<GivenSequence> {
    let candidates = serde_json::from_str::<Value>(text)
        .into_iter()
        .chain([text.into()]);
    let mut parsed = candidates.filter_map(|value| match (data_type, value) {
        (DataType::Struct(fields), value) => {
            leading_members(fields, &named_members(spec, fields, value)?)
        }
        (DataType::Utf8, value) if !value.is_string() => None,
        (_, value) => {
            typed_value(data_type, &value).map(|value| GivenSequence { value, members: 0 })
        }
    });
    let expected = types::type_name(data_type)?;
    parsed.next().ok_or_else(|| {
        let message = format!("{option}: expected a value of type {expected}, found {text:?}");
        Error::new(Code::InvalidArgument, message)
            .with_hint("write it like the watermark in `tidegate table describe`")
    })
}

fn is_log_position(spec: &TableSpec) -> bool {
    spec.sequence_by.is_none() && spec.has_derived_sequence()
}

/// The members by name. Like the watermark, a log position may omit unused members; its epoch is then the current one.
fn named_members(spec: &TableSpec, fields: &Fields, value: Value) -> Option<Map<String, Value>> {
    let mut names = fields.iter().map(|field| field.name());
    let mut members = match value {
        Value::Object(members) => members,
        scalar => {
            let first = names.find(|name| *name != "epoch" || !is_log_position(spec))?;
            Map::from_iter([(first.clone(), scalar)])
        }
    };
    if is_log_position(spec) {
        let last = fields
            .iter()
            .rposition(|field| members.contains_key(field.name()))?;
        for field in fields.iter().take(last) {
            let epoch = spec.source.epoch.filter(|_| field.name() == "epoch");
            members.entry(field.name()).or_insert_with(|| epoch.into());
        }
        // The first epoch is stored as NULL.
        if let Some(epoch) = members.get_mut("epoch").filter(|epoch| **epoch == 0) {
            *epoch = Value::Null;
        }
    }
    Some(members)
}

fn leading_members(fields: &Fields, given: &Map<String, Value>) -> Option<GivenSequence> {
    let members = fields
        .iter()
        .take_while(|field| given.contains_key(field.name()))
        .count();
    if members < given.len() || given.values().all(Value::is_null) {
        return None;
    }
    let columns = fields.iter().map(|field| match given.get(field.name()) {
        None | Some(Value::Null) => Some(new_null_array(field.data_type(), 1)),
        Some(value) => typed_value(field.data_type(), value),
    });
    let value = StructArray::try_new(fields.clone(), columns.collect::<Option<_>>()?, None).ok()?;
    Some(GivenSequence {
        value: Arc::new(value),
        members,
    })
}
