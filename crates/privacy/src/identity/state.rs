//! What the checkpoint holds about the identity of source tables and their columns. It outlives their copies.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_change::SharedMap;

/// The source tables by their current names.
pub type Identities = SharedMap<String, SourceIdentity>;

/// A column's name, and PostgreSQL's number for it. The number is 0 if only the name is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceColumn(pub String, pub i16);

/// A hash that identifies a PostgreSQL database, and a table's OID in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableId(pub u32, pub u32);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceIdentity {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<TableId>,
    /// When MySQL created or last rebuilt it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<i64>,
    /// The OIDs of its partitions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<u32>,
    /// In order; empty until the table is described.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<SourceColumn>,
    /// By current name: the columns whose past may matter.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub histories: BTreeMap<String, ColumnHistory>,
    /// In lower case: the names that its columns lost by a rename or a drop, until another column of that name is reviewed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub vacated_names: BTreeSet<String>,
    /// By name: the tables whose hidden columns it may have.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ancestors: BTreeMap<String, Descent>,
    /// For a polled view: what its columns read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub view: Option<ViewLineage>,
    /// For a polled view or MySQL table: its state when its rows were last known to be under their own column names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// Whether it has taken the name of an unrelated, selected table since the last review.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_replacement: bool,
    /// Whether its first known columns have yet to be compared with its targets.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unchecked: bool,
    /// Whether it was dropped or renamed. A table that takes the name is compared with it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_gone: bool,
}

/// What changes when MySQL alters, rebuilds or replaces a table, or when a function below a view changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Revision {
    /// The creation time of the table, or of each table that the view reads.
    pub created: Vec<i64>,
    /// The server's id and InnoDB's id for the table, if the account may read it.
    pub storage: Option<(u32, u64)>,
    /// In MySQL: those of the hidden columns.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub counts: DistinctCounts,
    /// For a view with untraced columns: a digest of what each name refers to.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub digests: BTreeMap<String, u32>,
    /// How often the functions below the view mention each of those names, if at all.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mentions: BTreeMap<String, usize>,
}

/// By column: the number of distinct values in a sample of rows.
pub type DistinctCounts = BTreeMap<String, usize>;

/// The name of a table, and that of its column. Both are empty for values whose origin is not known.
pub type BaseColumn = (String, String);

/// How a view computes a column.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Derivation {
    pub inputs: BTreeSet<BaseColumn>,
    /// A digest of its functions and constants, such as the path into a JSON column.
    pub formula: u32,
}

/// A table that a view reads, directly or through other views.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseTable {
    pub id: Option<TableId>,
    pub columns: Vec<SourceColumn>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ViewLineage {
    /// A digest of the catalog entries that it was traced from.
    pub signature: u64,
    /// Empty if the account may not read a definition.
    pub columns: BTreeMap<String, Derivation>,
    pub tables: BTreeMap<String, BaseTable>,
}

/// How a table came from another, from the weakest to the strongest relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Descent {
    /// It may be the other one or its copy, and the database does not show that.
    Resembles,
    /// It was created like the other one, or was its partition.
    Copied,
    /// It is the other one.
    Renamed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ColumnHistory {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_names: BTreeSet<String>,
    /// Those of them that it had only between two reviews, as in a swap. `column_list` does not hide these.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub transient_names: BTreeSet<String>,
    /// The names of the columns whose values it may hold.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub suspected: BTreeSet<String>,
    pub age: Age,
    /// Whether its own definition or values raised the suspicion, so that an answer about another column does not clear it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_redefined: bool,
    /// Whether its name may have passed to it since the last review.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unreviewed: bool,
}

/// When a column appeared, which decides what clears it of a suspicion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Age {
    /// Only the user's decision clears it.
    #[default]
    Original,
    /// A migration added it. Values that the guard has let into the table clear it too.
    Added,
    /// The mirror has not added it to its targets yet. Declaring it there clears it too.
    Fresh,
}
