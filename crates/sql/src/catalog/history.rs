//! A table's commits as rows, for `DESCRIBE HISTORY` as a statement or in a query.

use arrow::datatypes::DataType::{Int64, Utf8};
use arrow::temporal_conversions::timestamp_ms_to_datetime;
use serde_json::json;
use tidegate_change::Result;
use tidegate_change::types::{map_of, timestamp_utc};
use tidegate_engine::{HistoryLine, Reader};
use tidegate_query::Rows;

use crate::outcome::rows_of;

pub(crate) async fn history(reader: &Reader, table: &str, limit: Option<u64>) -> Result<Rows> {
    reader.check(table).await?;
    let limit = limit.and_then(|limit| usize::try_from(limit).ok());
    let mut rows = Vec::new();
    for entry in reader.log(table)?.history(limit).await? {
        let metrics = json!(entry.info.operation_metrics);
        let line = HistoryLine::of(entry)?;
        let time =
            timestamp_ms_to_datetime(line.timestamp_ms).map(|time| time.and_utc().to_rfc3339());
        rows.push(json!([
            line.version,
            time,
            line.operation,
            line.batch_id,
            metrics
        ]));
    }
    let columns = [
        ("version", Int64),
        ("timestamp", timestamp_utc()),
        ("operation", Utf8),
        ("batchId", Utf8),
        ("operationMetrics", map_of(Utf8, Utf8)),
    ];
    rows_of(&columns, &rows)
}
