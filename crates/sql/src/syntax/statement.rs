//! Parsed statements. Queries and expressions stay [`Fragment`]s until they are planned.

use std::collections::BTreeMap;

use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use tidegate_change::spec::Expectation;

use super::Fragment;

/// The parts of a dotted name, as written.
pub(crate) type Name = Vec<String>;

/// The property that holds a column's comment.
pub(crate) fn column_comment(column: &str) -> String {
    format!("column.{column}.comment")
}

#[derive(Clone, Debug)]
pub(crate) enum Statement {
    Query(Fragment),
    Explain(Fragment),
    Inspect(Inspection),
    UseCatalog(String),
    UseSchema(Name),
    CreateNamespace(Name),
    DropSchema {
        name: Name,
        cascades: bool,
    },
    /// `SET key = value`, or `RESET key`.
    Set {
        key: String,
        value: Option<String>,
    },
    /// `DECLARE` or `SET VAR`.
    Variable(Box<Assignment>),
    CreateView {
        name: String,
        view: Box<ViewDefinition>,
    },
    CreatePermanentView {
        name: Name,
        view: Box<ViewDefinition>,
    },
    CreateMaterializedView {
        name: Name,
        view: Box<ViewDefinition>,
    },
    Refresh {
        name: Name,
        is_full: bool,
    },
    DropView {
        name: Name,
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
    /// A statement that only tunes Spark, and what it tunes.
    Tune(&'static str),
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
                | Self::Set { .. }
                | Self::Variable(_)
        )
    }

    pub(crate) fn writes(&self) -> bool {
        !self.is_query() && !self.is_session_only()
    }

    /// The table or view that the statement writes.
    pub(crate) fn target(&self) -> Option<&Name> {
        match self {
            Self::CreatePermanentView { name, .. }
            | Self::CreateMaterializedView { name, .. }
            | Self::Refresh { name, .. }
            | Self::DropView { name, .. }
            | Self::CreateStreamingTable { name, .. }
            | Self::Table(name, _) => Some(name),
            Self::CreateTable(table) => Some(&table.name),
            Self::CreateFlow(flow) => Some(&flow.target),
            Self::Dml(dml) => Some(&dml.table),
            _ => None,
        }
    }

    /// The leading keywords, for the audit log and the list of jobs.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Query(_) => "SELECT",
            Self::Explain(_) | Self::Inspect(Inspection::Refresh(..)) => "EXPLAIN",
            Self::Inspect(
                Inspection::List { .. }
                | Inspection::Properties(_)
                | Inspection::CreateStatement(_)
                | Inspection::Columns(_, ColumnDetail::Names),
            ) => "SHOW",
            Self::Inspect(Inspection::Setting(_)) => "SET",
            Self::Inspect(_) => "DESCRIBE",
            Self::UseCatalog(_) | Self::UseSchema(_) => "USE",
            Self::CreateNamespace(_) => "CREATE SCHEMA",
            Self::Tune(_) => "TUNE",
            Self::DropSchema { .. } => "DROP SCHEMA",
            Self::Set { .. } | Self::Variable(_) => "SET",
            Self::CreateView { .. } => "CREATE TEMPORARY VIEW",
            Self::CreatePermanentView { .. } => "CREATE VIEW",
            Self::CreateMaterializedView { .. } => "CREATE MATERIALIZED VIEW",
            Self::Refresh { .. } => "REFRESH",
            Self::DropView { .. } => "DROP VIEW",
            Self::CreateTable(table) if table.replace => "REPLACE TABLE",
            Self::CreateTable(_) => "CREATE TABLE",
            Self::CreateStreamingTable { .. } => "CREATE STREAMING TABLE",
            Self::CreateFlow(_) => "CREATE FLOW",
            Self::Table(_, command) => match command {
                TableCommand::Alter(_)
                | TableCommand::Edit(_)
                | TableCommand::AddPrimaryKey(_)
                | TableCommand::ClusterBy(_)
                | TableCommand::RenameColumn { .. }
                | TableCommand::DropColumns { .. } => "ALTER TABLE",
                TableCommand::Tune(keywords) => keywords,
                TableCommand::Drop { .. } => "DROP TABLE",
                TableCommand::Optimize { .. } => "OPTIMIZE",
                TableCommand::Vacuum { .. } => "VACUUM",
                TableCommand::RestoreVersion(_) | TableCommand::RestoreTimestamp(_) => "RESTORE",
            },
            Self::Dml(dml) => match &dml.kind {
                DmlKind::Insert { overwrite, .. } if *overwrite => "INSERT OVERWRITE",
                DmlKind::Insert { .. } => "INSERT",
                DmlKind::Modify {
                    action: Action::Delete,
                    ..
                } => "DELETE",
                DmlKind::Modify { .. } => "UPDATE",
                DmlKind::Truncate => "TRUNCATE",
                DmlKind::Merge(_) => "MERGE",
                DmlKind::Define { .. } => "CREATE TABLE",
            },
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Assignment {
    pub(crate) name: String,
    /// Whether `DECLARE` has `OR REPLACE`; None for `SET VAR`.
    pub(crate) replace: Option<bool>,
    pub(crate) data_type: Option<Fragment>,
    pub(crate) value: Fragment,
}

#[derive(Clone, Debug)]
pub(crate) struct ViewDefinition {
    pub(crate) replace: bool,
    pub(crate) if_not_exists: bool,
    pub(crate) definition: TableDefinition,
    pub(crate) query: Fragment,
    /// The query as it was written, if it has line breaks or comments.
    pub(crate) text: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) enum Inspection {
    List {
        what: Listed,
        within: Option<Name>,
        pattern: Option<String>,
    },
    Schema(Name),
    Columns(Name, ColumnDetail),
    CreateStatement(Name),
    Query(Fragment),
    /// `SET key`.
    Setting(String),
    Detail(Name),
    History {
        table: Name,
        limit: Option<u64>,
    },
    Properties(Name),
    /// How a stored materialized view, or one with this definition, is refreshed.
    Refresh(Name, Option<Box<ViewDefinition>>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    Catalogs,
    Schemas,
    Tables,
    ExtendedTables,
    Views,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ColumnDetail {
    Names,
    Types,
    /// Followed by the details of the table.
    Extended,
}

#[derive(Clone, Debug)]
pub(crate) enum DefinitionEdit {
    /// Sets or removes the comment of a column, or else of the table.
    Comment {
        column: Option<String>,
        text: Option<String>,
    },
    Type {
        column: String,
        data_type: DataType,
    },
    DropNotNull {
        column: String,
    },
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
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) expectations: Vec<Expectation>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ColumnDefinition {
    pub(crate) name: String,
    /// The type as a table spec writes it; empty if the query determines it.
    pub(crate) type_name: String,
    pub(crate) not_null: bool,
    pub(crate) comment: Option<String>,
    /// The expression of `GENERATED ALWAYS AS`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) generated: Option<String>,
}

/// A statement that manages an existing table.
#[derive(Clone, Debug)]
pub(crate) enum TableCommand {
    Alter(TableDefinition),
    Edit(Vec<DefinitionEdit>),
    AddPrimaryKey(Vec<String>),
    /// Empty for `NONE` and `AUTO`.
    ClusterBy(Vec<String>),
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
        /// The columns of `ZORDER BY`.
        order: Vec<String>,
    },
    Vacuum {
        retain_hours: Option<u64>,
        dry_run: bool,
    },
    RestoreVersion(u64),
    RestoreTimestamp(Fragment),
    /// A command that only tunes or documents the table, and its keywords.
    Tune(&'static str),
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
        /// The condition of `REPLACE WHERE`, to which the overwrite is limited.
        replaced: Option<Fragment>,
        evolves_schema: bool,
        partitions: PartitionClause,
        columns: InsertColumns,
        query: Fragment,
    },
    /// `UPDATE` or `DELETE`.
    Modify {
        action: Action,
        filter: Option<Fragment>,
    },
    Truncate,
    Merge(Merge),
    /// Fills a table that is created or replaced.
    Define {
        query: Fragment,
    },
}

/// The partitions that an `INSERT` writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionClause {
    /// The columns of `PARTITION (...)`, with their static values.
    pub(crate) columns: Vec<(String, Option<Fragment>)>,
    /// Whether an overwrite replaces only the partitions that receive rows.
    pub(crate) is_dynamic: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum InsertColumns {
    ByPosition,
    ByName,
    Listed(Vec<String>),
}

#[derive(Clone, Debug)]
pub(crate) struct Merge {
    /// The `WITH` clause before the statement.
    pub(crate) with: Option<Fragment>,
    pub(crate) evolves_schema: bool,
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
    /// Set if it stands for `COPY INTO`, and therefore runs only within its statement.
    pub(crate) copy: Option<CopyOptions>,
    /// The source, as a query.
    pub(crate) query: Fragment,
    pub(crate) kind: FlowKind,
    pub(crate) clauses: CdcClauses,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct CopyOptions {
    /// The name that its flow would have if its path had a final slash, or lacked it.
    pub(crate) other_name: String,
    /// Whether files are loaded although they were loaded before.
    pub(crate) force: bool,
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
    /// The sequence columns that the flow's query computes, and that the table does not store.
    pub(crate) computed: Vec<String>,
    /// The condition of `WHERE`, which every event must satisfy.
    pub(crate) condition: Option<Fragment>,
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
