//! What tables record about the origin of their rows, in a form that does not depend on the release that wrote them.

use std::collections::{BTreeMap, BTreeSet};

/// Starts the name of the empty table that stores a permanent view.
pub const VIEW_PREFIX: &str = "_views.";

/// For each column of an input, the derived table's columns that copy it.
pub type Copies = BTreeMap<String, BTreeSet<String>>;

/// What a version of a table records about its inputs.
#[derive(Debug, Default)]
pub struct RecordedInputs {
    pub id: String,
    pub lineage: Option<LineageFacts>,
    pub view_definition: Option<String>,
    /// No file has a row that was deleted or replaced before this version.
    pub purged_before: u64,
}

/// The part of a table's lineage that an erasure follows.
#[derive(Clone, Debug, Default)]
pub struct LineageFacts {
    pub inputs: Vec<InputFacts>,
    /// The inputs of rows that were replaced, each with the last version that had such rows.
    pub former: BTreeMap<String, u64>,
    /// The tables that have supplied values, directly or through others.
    pub sources: BTreeSet<String>,
    /// The ids of those tables by name. An id is None if several tables of that name were read.
    pub source_ids: BTreeMap<String, Option<String>>,
}

/// A table that a derived table has read.
#[derive(Clone, Debug, Default)]
pub struct InputFacts {
    pub id: String,
    pub name: String,
    pub copies: Copies,
    /// The tables that the input was derived from.
    pub upstream: BTreeSet<String>,
    /// The other inputs whose rows it was joined with.
    pub joined: BTreeSet<String>,
    /// Whether it has only selected rows, and supplied no value.
    pub is_filter: bool,
}

/// How a table with a stored query gets its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ViewKind {
    Materialized,
    /// A streaming table keeps the results of its earlier runs.
    Streaming,
}
