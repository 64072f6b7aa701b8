//! The grammar of `CREATE FLOW`, `AUTO CDC` and `APPLY CHANGES`.

use tidegate_change::Result;

use super::Fragment;
use super::cursor::Cursor;
use super::statement::{CdcClauses, Choice, Flow, FlowKind, Name, Statement};

impl Cursor {
    pub(super) fn flow(&mut self) -> Result<Statement> {
        let name = Some(self.name()?.join("."));
        self.comment()?;
        self.reject(&["DEPENDS ON"])?;
        self.expect("AS")?;
        if self.take("AUTO CDC") || self.take("APPLY CHANGES") {
            return self.auto_cdc(name);
        }
        let once = self.take("INSERT ONCE INTO") || self.take("INSERT INTO ONCE");
        if !once && !self.take("INSERT INTO") {
            return Err(self.expected("AUTO CDC or INSERT INTO"));
        }
        let target = self.name()?;
        self.expect("BY NAME")?;
        Ok(Statement::CreateFlow(Box::new(Flow {
            name,
            once,
            ..self.append(target)?
        })))
    }

    pub(super) fn auto_cdc(&mut self, name: Option<String>) -> Result<Statement> {
        let once = self.take("ONCE");
        self.expect("INTO")?;
        let target = self.name()?;
        Ok(Statement::CreateFlow(Box::new(Flow {
            name,
            once,
            ..self.changes(target)?
        })))
    }

    /// The flow at the end of `CREATE STREAMING TABLE`.
    pub(super) fn inline_flow(&mut self, target: &Name) -> Result<Option<Flow>> {
        if self.take("FLOW AUTO CDC") {
            return self.changes(target.clone()).map(Some);
        }
        self.take("AS")
            .then(|| self.append(target.clone()))
            .transpose()
    }

    fn append(&mut self, target: Name) -> Result<Flow> {
        Ok(Flow {
            name: None,
            target,
            once: false,
            query: self.query()?,
            kind: FlowKind::Append,
            clauses: CdcClauses::default(),
        })
    }

    fn changes(&mut self, target: Name) -> Result<Flow> {
        self.expect("FROM")?;
        let is_snapshot =
            !self.is_at("SNAPSHOT KEYS") && !self.is_at("SNAPSHOT .") && self.take("SNAPSHOT");
        let query = self.source()?;
        let kind = if is_snapshot {
            let version = self
                .take("WITH VERSION (")
                .then(|| self.query())
                .transpose()?;
            if version.is_some() {
                self.expect(")")?;
            }
            FlowKind::Snapshots { version }
        } else {
            FlowKind::Changes
        };
        self.expect("KEYS")?;
        let mut clauses = CdcClauses {
            keys: self.list(Self::identifier)?,
            ..CdcClauses::default()
        };
        while self.storage_clause(&mut clauses)?
            || (!is_snapshot && self.event_clause(&mut clauses)?)
        {}
        self.expect_end()?;
        if !is_snapshot && clauses.sequence.is_none() {
            return Err(self.expected("SEQUENCE BY"));
        }
        Ok(Flow {
            name: None,
            target,
            once: false,
            query,
            kind,
            clauses,
        })
    }

    /// A name, a function call or a subquery. sqlparser would take the `KEYS` that follows for an alias.
    fn source(&mut self) -> Result<Fragment> {
        let relation = self.fragment(|cursor| {
            if !cursor.is_at("(") {
                cursor.name()?;
            }
            cursor.skip_group()?;
            if cursor.is_at("WITH (") && cursor.take("WITH") {
                cursor.skip_group()?;
            }
            Ok(())
        })?;
        let query = relation.between("SELECT * FROM ", "")?;
        query.query()?;
        Ok(query)
    }

    fn storage_clause(&mut self, clauses: &mut CdcClauses) -> Result<bool> {
        self.reject(&["SYSTEM SEQUENCE BY", "STORED AS BITEMPORAL"])?;
        if clauses.scd_type.is_none() && self.take("STORED AS SCD TYPE") {
            clauses.scd_type = Some(self.number()?);
        } else if clauses.tracked.is_none() && self.take("TRACK HISTORY ON") {
            clauses.tracked = Some(self.choice()?);
        } else if clauses.columns.is_none()
            && !self.is_at("COLUMNS TO UPDATE")
            && self.take("COLUMNS")
        {
            clauses.columns = Some(self.choice()?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn event_clause(&mut self, clauses: &mut CdcClauses) -> Result<bool> {
        if clauses.ignore_nulls.is_none() && self.take("IGNORE NULL UPDATES") {
            clauses.ignore_nulls = Some(if self.take("ON") {
                self.choice()?
            } else {
                Choice::Except(Vec::new())
            });
        } else if clauses.deletes.is_none() && self.take("APPLY AS DELETE WHEN") {
            clauses.deletes = Some(self.expression()?);
        } else if clauses.truncates.is_none() && self.take("APPLY AS TRUNCATE WHEN") {
            clauses.truncates = Some(self.expression()?);
        } else if clauses.sequence.is_none() && self.take("SEQUENCE BY") {
            self.take("STRUCT");
            clauses.sequence = Some(self.columns()?);
        } else if clauses.columns_to_update.is_none() && self.take("COLUMNS TO UPDATE") {
            clauses.columns_to_update = Some(self.identifier()?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn choice(&mut self) -> Result<Choice> {
        if self.take("*") {
            self.exceptions().map(Choice::Except)
        } else {
            self.columns().map(Choice::Only)
        }
    }

    fn columns(&mut self) -> Result<Vec<String>> {
        if self.is_at("(") {
            self.list(Self::identifier)
        } else {
            self.separated(",", Self::identifier)
        }
    }
}
