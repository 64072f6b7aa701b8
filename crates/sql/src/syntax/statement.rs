//! Parsed statements. Queries and expressions stay [`Fragment`]s until they are planned.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Fragment;

/// The parts of a dotted name, as written.
pub(crate) type Name = Vec<String>;

#[derive(Clone, Debug)]
pub(crate) enum Statement {
    Query(Fragment),
    Explain(Fragment),
    Inspect(Inspection),
    UseCatalog(String),
    UseSchema(Name),
    CreateNamespace(Name),
    CreateView {
        name: String,
        replace: bool,
        query: Fragment,
    },
    DropView {
        name: String,
        if_exists: bool,
    },
    CreateTable(Box<CreateTable>),
    CreateStreamingTable {
        name: Name,
        definition: TableDefinition,
        flow: Option<Box<Flow>>,
    },
    CreateFlow(Box<Flow>),
    Table(Name, TableCommand),
    Dml(Box<Dml>),
}

impl Statement {
    pub(crate) fn is_query(&self) -> bool {
        matches!(self, Self::Query(_) | Self::Explain(_) | Self::Inspect(_))
    }

    /// Whether the statement changes nothing but its session.
    pub(crate) fn is_session_only(&self) -> bool {
        matches!(
            self,
            Self::UseCatalog(_)
                | Self::UseSchema(_)
                | Self::CreateView { .. }
                | Self::DropView { .. }
        )
    }

    pub(crate) fn writes(&self) -> bool {
        !self.is_query() && !self.is_session_only()
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Inspection {
    Tables {
        namespace: Option<Name>,
        pattern: Option<String>,
    },
    Columns(Name),
    Detail(Name),
    History {
        table: Name,
        limit: Option<u64>,
    },
    Properties(Name),
}

#[derive(Clone, Debug)]
pub(crate) struct CreateTable {
    pub(crate) name: Name,
    pub(crate) if_not_exists: bool,
    pub(crate) replace: bool,
    pub(crate) definition: TableDefinition,
    pub(crate) query: Option<Fragment>,
}

/// The columns and clauses of `CREATE TABLE`, or those that `ALTER TABLE` adds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TableDefinition {
    pub(crate) columns: Vec<ColumnDefinition>,
    pub(crate) primary_key: Vec<String>,
    pub(crate) partition_by: Vec<String>,
    pub(crate) cluster_by: Vec<String>,
    pub(crate) location: Option<String>,
    pub(crate) properties: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ColumnDefinition {
    pub(crate) name: String,
    /// The type as a table spec writes it.
    pub(crate) type_name: String,
    pub(crate) not_null: bool,
    pub(crate) comment: Option<String>,
}

/// A statement that manages an existing table.
#[derive(Clone, Debug)]
pub(crate) enum TableCommand {
    Alter(TableDefinition),
    RenameColumn {
        from: String,
        to: String,
    },
    DropColumns {
        names: Vec<String>,
        if_exists: bool,
    },
    Drop {
        if_exists: bool,
    },
    Optimize {
        full: bool,
    },
    Vacuum {
        retain_hours: Option<u64>,
        dry_run: bool,
    },
    RestoreVersion(u64),
    RestoreTimestamp(Fragment),
}

#[derive(Clone, Debug)]
pub(crate) struct Dml {
    pub(crate) table: Name,
    pub(crate) alias: Option<String>,
    pub(crate) kind: DmlKind,
}

#[derive(Clone, Debug)]
pub(crate) enum DmlKind {
    Insert {
        overwrite: bool,
        columns: InsertColumns,
        query: Fragment,
    },
    /// `UPDATE` or `DELETE`.
    Modify {
        action: Action,
        filter: Option<Fragment>,
    },
    Merge(Merge),
}

#[derive(Clone, Debug)]
pub(crate) enum InsertColumns {
    ByPosition,
    ByName,
    Listed(Vec<String>),
}

#[derive(Clone, Debug)]
pub(crate) struct Merge {
    pub(crate) source: Fragment,
    pub(crate) on: Fragment,
    pub(crate) clauses: Vec<MergeClause>,
}

#[derive(Clone, Debug)]
pub(crate) struct MergeClause {
    pub(crate) when: When,
    pub(crate) condition: Option<Fragment>,
    pub(crate) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum When {
    Matched,
    NotMatched,
    NotMatchedBySource,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Insert(Values),
    Update(Values),
    Delete,
}

#[derive(Clone, Debug)]
pub(crate) enum Values {
    /// `*`, without the columns of `EXCEPT`.
    Star(Vec<String>),
    Assigned(Vec<(Name, Fragment)>),
}

#[derive(Clone, Debug)]
pub(crate) struct Flow {
    pub(crate) name: Option<String>,
    pub(crate) target: Name,
    pub(crate) once: bool,
    /// The source, as a query.
    pub(crate) query: Fragment,
    pub(crate) kind: FlowKind,
    pub(crate) clauses: CdcClauses,
}

#[derive(Clone, Debug)]
pub(crate) enum FlowKind {
    Append,
    Changes,
    Snapshots { version: Option<Fragment> },
}

#[derive(Clone, Debug, Default)]
pub(crate) struct CdcClauses {
    pub(crate) keys: Vec<String>,
    pub(crate) ignore_nulls: Option<Choice>,
    pub(crate) deletes: Option<Fragment>,
    pub(crate) truncates: Option<Fragment>,
    pub(crate) sequence: Option<Vec<String>>,
    pub(crate) columns: Option<Choice>,
    pub(crate) scd_type: Option<u64>,
    pub(crate) tracked: Option<Choice>,
    pub(crate) columns_to_update: Option<String>,
}

/// Some columns; `*` is `Except` with no names.
#[derive(Clone, Debug)]
pub(crate) enum Choice {
    Only(Vec<String>),
    Except(Vec<String>),
}
