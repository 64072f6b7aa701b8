//! What reads need from the mirrors of a node.

use std::fmt::Debug;
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_change::{ReadConsistency, Result, Warning};
use tidegate_query::Scan;
use tonic::metadata::MetadataMap;

/// The pipelines that follow a database.
pub trait Mirrors: Debug + Send + Sync {
    /// A position of a pipeline's log that is after every transaction that committed before this call.
    fn source_position<'a>(&'a self, pipeline: &'a str) -> BoxFuture<'a, Result<i64>>;

    /// The version of one table that a read with this consistency sees, and why it may be another.
    fn scan<'a>(
        &'a self,
        table: &'a str,
        consistency: ReadConsistency,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(Scan, Vec<Warning>)>>;
}

/// The consistency that a call's header asks for, if it has one.
pub(crate) fn consistency_header(metadata: &MetadataMap) -> Result<Option<ReadConsistency>> {
    let value = metadata.get(ReadConsistency::HEADER);
    value
        .map(|value| String::from_utf8_lossy(value.as_bytes()).parse())
        .transpose()
}
