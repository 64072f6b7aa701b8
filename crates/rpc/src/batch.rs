//! Results and progress of batches as messages, and back.

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::{
    BatchId, BatchResult, Counters, Digest, Error, ExpectationCounts, Result, StopRemedy,
    TableSpec, TableVersion, Warning,
};

use crate::status::{causes_of, error_from};
use crate::{time, v1};

/// Marks a client's batch as a complete snapshot. Values are text, as on the command line; a struct is a JSON object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Snapshot {
    /// For `mode: snapshot`: the version, greater than all earlier ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// For `mode: cdc`: the position in the change stream at which the snapshot was taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
}

impl Snapshot {
    /// Checks that a batch is of the kind that its table accepts.
    ///
    /// # Errors
    /// `NULL_SNAPSHOT_VERSION`, `NO_SNAPSHOT_POSITION` or `INVALID_ARGUMENT`.
    pub fn check(snapshot: Option<&Self>, spec: &TableSpec) -> Result<()> {
        tidegate_change::Snapshot::check(snapshot.map(Self::unscoped).as_ref(), spec)
    }

    /// The digest of a batch with this content. Equal content under another version is another batch.
    #[must_use]
    pub fn digest(&self, content: Digest) -> Digest {
        self.unscoped().digest(content)
    }

    /// The sequence of the snapshot's rows, as an array of one element.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the version or position does not have the type of the table's sequence.
    pub fn sequence(&self, spec: &TableSpec, data_type: &DataType) -> Result<ArrayRef> {
        self.unscoped().sequence(spec, data_type)
    }

    fn unscoped(&self) -> tidegate_change::Snapshot {
        self.clone().into()
    }
}

/// Converts to the snapshot of a [`crate::flight::PutRequest`], without a scope.
impl From<Snapshot> for tidegate_change::Snapshot {
    fn from(Snapshot { version, position }: Snapshot) -> Self {
        Self {
            version,
            position,
            ..Self::default()
        }
    }
}

/// The message of a result.
#[must_use]
pub fn result_message(result: &BatchResult) -> v1::BatchResult {
    let counters = &result.counters;
    v1::BatchResult {
        version: version_message(result.version),
        repeated: result.repeated,
        watermark: result.watermark.to_string(),
        offsets: result.offsets.clone(),
        events: counters.events,
        inserted: counters.inserted,
        updated: counters.updated,
        deleted: counters.deleted,
        unchanged: counters.unchanged,
        late: counters.late,
        duplicates: counters.duplicates,
        ties: counters.ties,
        ignored: counters.ignored,
        unresolved: counters.unresolved,
        absent: counters.absent,
        unrepresentable: counters.unrepresentable,
        quarantined: counters.quarantined,
        files_written: counters.files_written,
        files_touched: counters.files_touched,
        bytes_written: counters.bytes_written,
        elapsed: Some(time::duration(result.seconds)),
        other: result.other.clone(),
        expectations: (result.expectations.iter())
            .map(|(rule, &ExpectationCounts { passed, failed })| {
                (rule.clone(), v1::ExpectationCounts { passed, failed })
            })
            .collect(),
        warnings: result.warnings.iter().cloned().map(Into::into).collect(),
    }
}

/// The result of a message, which does not hold the names.
///
/// # Errors
/// `INTERNAL` for a message that no server of Tidegate sends.
pub fn result_from(table: &str, batch_id: &str, message: v1::BatchResult) -> Result<BatchResult> {
    Ok(BatchResult {
        table: table.to_owned(),
        batch_id: BatchId(batch_id.to_owned()),
        version: version_from(message.version)?,
        repeated: message.repeated,
        watermark: json_from("watermark", &message.watermark)?,
        offsets: message.offsets,
        counters: Counters {
            events: message.events,
            inserted: message.inserted,
            updated: message.updated,
            deleted: message.deleted,
            unchanged: message.unchanged,
            late: message.late,
            duplicates: message.duplicates,
            ties: message.ties,
            ignored: message.ignored,
            unresolved: message.unresolved,
            absent: message.absent,
            unrepresentable: message.unrepresentable,
            quarantined: message.quarantined,
            files_written: message.files_written,
            files_touched: message.files_touched,
            bytes_written: message.bytes_written,
        },
        other: message.other,
        expectations: (message.expectations.into_iter())
            .map(|(rule, v1::ExpectationCounts { passed, failed })| {
                (rule, ExpectationCounts { passed, failed })
            })
            .collect(),
        warnings: message.warnings.into_iter().map(Into::into).collect(),
        seconds: message.elapsed.as_ref().map_or(0.0, time::seconds),
        overhead: Default::default(),
    })
}

impl From<Warning> for v1::BatchWarning {
    fn from(warning: Warning) -> Self {
        Self {
            code: warning.code,
            message: warning.message,
            column: warning.column,
            position: warning.position,
            count: warning.count,
            remedy: warning.remedy,
        }
    }
}

impl From<v1::BatchWarning> for Warning {
    fn from(warning: v1::BatchWarning) -> Self {
        Self {
            code: warning.code,
            message: warning.message,
            column: warning.column,
            position: warning.position,
            count: warning.count,
            subject: None,
            remedy: warning.remedy,
        }
    }
}

/// The result as the object that `apply` prints.
///
/// # Errors
/// `INTERNAL` when it cannot be written.
pub fn result_to_json(result: &BatchResult) -> Result<Value> {
    serde_json::to_value(result)
        .map_err(|e| Error::internal("a result cannot be written").with_source(e))
}

/// The message of why a batch failed.
#[must_use]
pub fn error_message(error: &Error) -> v1::BatchError {
    v1::BatchError {
        code: error.code().as_str().to_owned(),
        message: error.to_string(),
        hint: error.hint().unwrap_or_default().to_owned(),
        causes: causes_of(error),
        remedy: error.remedy().map(StopRemedy::to_json),
    }
}

/// The reverse of [`error_message`].
#[must_use]
pub fn error_of_message(message: v1::BatchError) -> Error {
    let remedy = message.remedy.as_deref().and_then(StopRemedy::from_json);
    error_from(
        &message.code,
        &message.message,
        &message.hint,
        message.causes,
    )
    .with_remedy(remedy)
}

/// A version as messages hold it.
#[must_use]
pub fn version_message(version: TableVersion) -> i64 {
    i64::try_from(version.0).unwrap_or(i64::MAX)
}

/// The version of a message.
///
/// # Errors
/// `INTERNAL` for one below zero, which no server of Tidegate sends.
pub fn version_from(version: i64) -> Result<TableVersion> {
    u64::try_from(version)
        .map(TableVersion)
        .map_err(|_| Error::internal(format!("version {version} is negative")))
}

/// JSON text in a message; empty text is null.
///
/// # Errors
/// `INTERNAL` for what is not valid JSON, which no server of Tidegate sends.
pub fn json_from(field: &str, text: &str) -> Result<Value> {
    if text.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_str(text)
        .map_err(|e| Error::internal(format!("field {field} is not valid JSON")).with_source(e))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use tidegate_change::WarningCode;

    use super::*;

    #[test]
    fn a_result_comes_back_as_it_went() {
        let result = BatchResult {
            table: "t".into(),
            batch_id: BatchId("b".into()),
            version: TableVersion(7),
            repeated: false,
            overhead: Default::default(),
            watermark: serde_json::from_str("{\"lsn\":18446744073709551615,\"rank\":2}").unwrap(),
            offsets: BTreeMap::from([("topic/0".to_owned(), 12)]),
            expectations: [(
                "positive".into(),
                ExpectationCounts {
                    passed: 2,
                    failed: 1,
                },
            )]
            .into(),
            counters: Counters {
                events: 1,
                inserted: 2,
                updated: 3,
                deleted: 4,
                unchanged: 5,
                late: 6,
                duplicates: 7,
                ties: 8,
                ignored: 9,
                unresolved: 10,
                absent: 11,
                unrepresentable: 12,
                quarantined: 13,
                files_written: 14,
                files_touched: 15,
                bytes_written: 16,
            },
            other: BTreeMap::from([("heartbeat".to_owned(), 2)]),
            warnings: vec![
                Warning::new(WarningCode::Ties, "text")
                    .in_column("seq")
                    .times(2),
            ],
            seconds: 0.5,
        };
        let back = result_from("t", "b", result_message(&result)).unwrap();
        assert_eq!(back, result);
        let object = result_to_json(&result).unwrap();
        let text = serde_json::to_string(&object).unwrap();
        let read: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(BatchResult::from_json(&read).unwrap(), result);
    }
}
