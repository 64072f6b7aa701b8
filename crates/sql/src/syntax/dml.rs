//! The grammar of `INSERT`, `UPDATE`, `DELETE`, `TRUNCATE` and `MERGE`.

use tidegate_change::Result;

use super::cursor::Cursor;
use super::statement::{
    Action, Dml, DmlKind, InsertColumns, Merge, MergeClause, Name, Statement, Values, When,
};
use crate::error::{at, invalid};

fn dml(table: Name, alias: Option<String>, kind: DmlKind) -> Statement {
    Statement::Dml(Box::new(Dml { table, alias, kind }))
}

impl Cursor {
    pub(super) fn insert(&mut self) -> Result<Statement> {
        let overwrite = self.take("OVERWRITE");
        if !overwrite {
            self.expect("INTO")?;
        }
        self.take("TABLE");
        let table = self.name()?;
        self.reject(&["PARTITION", "REPLACE"])?;
        let columns = if self.take("BY NAME") {
            InsertColumns::ByName
        } else if self.is_at_query() {
            InsertColumns::ByPosition
        } else {
            InsertColumns::Listed(self.list(Self::identifier)?)
        };
        let query = self.query()?;
        Ok(dml(
            table,
            None,
            DmlKind::Insert {
                overwrite,
                columns,
                query,
            },
        ))
    }

    pub(super) fn update(&mut self) -> Result<Statement> {
        let (table, alias) = (self.name()?, self.alias_before("SET")?);
        self.expect("SET")?;
        let action = Action::Update(self.assignments()?);
        let filter = self.take("WHERE").then(|| self.expression()).transpose()?;
        Ok(dml(table, alias, DmlKind::Modify { action, filter }))
    }

    pub(super) fn delete(&mut self) -> Result<Statement> {
        let (table, alias) = (self.name()?, self.alias_before("WHERE")?);
        let filter = self.take("WHERE").then(|| self.expression()).transpose()?;
        Ok(dml(
            table,
            alias,
            DmlKind::Modify {
                action: Action::Delete,
                filter,
            },
        ))
    }

    pub(super) fn truncate(&mut self) -> Result<Statement> {
        Ok(dml(
            self.name()?,
            None,
            DmlKind::Modify {
                action: Action::Delete,
                filter: None,
            },
        ))
    }

    pub(super) fn merge(&mut self) -> Result<Statement> {
        self.reject(&["WITH SCHEMA EVOLUTION"])?;
        self.expect("INTO")?;
        let (table, alias) = (self.name()?, self.alias_before("USING")?);
        self.expect("USING")?;
        let source =
            self.fragment(|cursor| cursor.parse(|parser| parser.parse_table_factor().map(drop)))?;
        self.expect("ON")?;
        let on = self.expression()?;
        let mut clauses: Vec<MergeClause> = Vec::new();
        while clauses.is_empty() || self.is_at("WHEN") {
            let (start, clause) = (self.location(), self.merge_clause()?);
            if clauses
                .iter()
                .any(|earlier| earlier.when == clause.when && earlier.condition.is_none())
            {
                return Err(at(
                    start,
                    invalid(
                        "unreachable WHEN clause: only the last clause of its kind can omit the condition",
                    ),
                ));
            }
            clauses.push(clause);
        }
        Ok(dml(
            table,
            alias,
            DmlKind::Merge(Merge {
                source,
                on,
                clauses,
            }),
        ))
    }

    fn alias_before(&mut self, keyword: &str) -> Result<Option<String>> {
        let has_alias = self.take("AS") || !(self.is_at_end() || self.is_at(keyword));
        has_alias.then(|| self.identifier()).transpose()
    }

    fn merge_clause(&mut self) -> Result<MergeClause> {
        self.expect("WHEN")?;
        let when = if self.take("NOT MATCHED BY SOURCE") {
            When::NotMatchedBySource
        } else if self.take("NOT MATCHED BY TARGET") || self.take("NOT MATCHED") {
            When::NotMatched
        } else {
            self.expect("MATCHED")?;
            When::Matched
        };
        let condition = self.take("AND").then(|| self.expression()).transpose()?;
        self.expect("THEN")?;
        let action = if when == When::NotMatched {
            self.expect("INSERT")?;
            Action::Insert(self.insert_values()?)
        } else if self.take("DELETE") {
            Action::Delete
        } else if !self.take("UPDATE SET") {
            return Err(self.expected("UPDATE SET or DELETE"));
        } else if when == When::Matched && self.take("*") {
            Action::Update(Values::Star(self.exceptions()?))
        } else {
            Action::Update(self.assignments()?)
        };
        Ok(MergeClause {
            when,
            condition,
            action,
        })
    }

    /// The optional `EXCEPT (...)` after `*`.
    pub(super) fn exceptions(&mut self) -> Result<Vec<String>> {
        if self.take("EXCEPT") {
            self.list(Self::identifier)
        } else {
            Ok(Vec::new())
        }
    }

    fn assignments(&mut self) -> Result<Values> {
        let assignments = self.separated(",", |cursor| {
            let column = cursor.name()?;
            cursor.expect("=")?;
            Ok((column, cursor.expression()?))
        });
        assignments.map(Values::Assigned)
    }

    fn insert_values(&mut self) -> Result<Values> {
        if self.take("*") {
            return self.exceptions().map(Values::Star);
        }
        let columns = self.list(Self::name)?;
        self.expect("VALUES")?;
        let (start, values) = (self.location(), self.list(Self::expression)?);
        if values.len() != columns.len() {
            return Err(at(
                start,
                invalid(format!(
                    "expected {} values, found {}",
                    columns.len(),
                    values.len()
                )),
            ));
        }
        Ok(Values::Assigned(columns.into_iter().zip(values).collect()))
    }
}
