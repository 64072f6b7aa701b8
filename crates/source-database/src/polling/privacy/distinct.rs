//! Counts the distinct values of columns in a polled MySQL source. The database returns only the numbers.

use std::collections::BTreeSet;

use tidegate_change::Result;
use tidegate_privacy::identity::DistinctCounts;

use crate::rows::{Reader, Relation};

/// The rows at each end of the key's range, or the first ones if no index orders the key.
const SAMPLE_ROWS: usize = 10_000;

pub(super) async fn count_distinct(
    reader: &mut Reader,
    relation: &Relation,
    names: &BTreeSet<String>,
) -> Result<DistinctCounts> {
    if names.is_empty() {
        return Ok(DistinctCounts::new());
    }
    let quoted = Vec::from_iter(names.iter().map(|name| relation.quoted(name).1));
    let digests = Vec::from_iter(quoted.iter().map(|name| format!("crc32({name}) AS {name}")));
    let counts = Vec::from_iter(quoted.iter().map(|name| format!("count(DISTINCT {name})")));
    let select = format!(
        "SELECT {} FROM {} t",
        digests.join(", "),
        relation.quoted("").0
    );
    let keys = relation.layout.keys();
    let end = |direction: &str| {
        let order = Vec::from_iter(
            keys.iter()
                .map(|key| format!("t.{} {direction}", relation.quoted(key).1)),
        );
        format!(
            "({select} ORDER BY {} LIMIT {SAMPLE_ROWS})",
            order.join(", ")
        )
    };
    let sample = if relation.has_ranges {
        format!("{} UNION ALL {}", end("ASC"), end("DESC"))
    } else {
        format!("{select} LIMIT {SAMPLE_ROWS}")
    };
    let sql = format!("SELECT {} FROM ({sample}) s", counts.join(", "));
    let cells = reader.last_row(&sql).await?;
    let numbers = cells
        .iter()
        .map_while(|cell| cell.as_ref()?.parse::<usize>().ok());
    Ok(names.iter().cloned().zip(numbers).collect())
}
