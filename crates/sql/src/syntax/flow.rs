//! The grammar of `CREATE FLOW`, `AUTO CDC` and `APPLY CHANGES`.

use datafusion::sql::sqlparser::tokenizer::Token;
use tidegate_change::Result;

use super::cursor::Cursor;
use super::statement::{CdcClauses, Choice, Flow, FlowKind, Name, Statement};
use super::{Fragment, quote_name};

/// The keywords that start a clause of AUTO CDC.
const CLAUSES: [&str; 8] = [
    "APPLY", "COLUMNS", "IGNORE", "KEYS", "SEQUENCE", "STORED", "TRACK", "WHERE",
];

/// A member of `SEQUENCE BY`.
enum Member {
    Column(String),
    Computed(Fragment),
}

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
        if self.take("FLOW") {
            self.expect("INSERT BY NAME")?;
            return self.append(target.clone()).map(Some);
        }
        (self.take("AS") || self.is_at_query())
            .then(|| self.append(target.clone()))
            .transpose()
    }

    fn append(&mut self, target: Name) -> Result<Flow> {
        Ok(Flow {
            name: None,
            target,
            once: false,
            copy: None,
            query: self.query()?,
            kind: FlowKind::Append,
            clauses: CdcClauses::default(),
        })
    }

    fn changes(&mut self, target: Name) -> Result<Flow> {
        self.expect("FROM")?;
        let is_snapshot =
            !self.is_at("SNAPSHOT KEYS") && !self.is_at("SNAPSHOT .") && self.take("SNAPSHOT");
        let mut query = self.source()?;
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
            || (!is_snapshot && self.event_clause(&mut clauses, &mut query)?)
        {}
        self.expect_end()?;
        if !is_snapshot && clauses.sequence.is_none() {
            return Err(self.expected("SEQUENCE BY"));
        }
        Ok(Flow {
            name: None,
            target,
            once: false,
            copy: None,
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
            if cursor.take("AS") || (cursor.peek(1).to_string().eq_ignore_ascii_case("KEYS")) {
                cursor.identifier()?;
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

    fn event_clause(&mut self, clauses: &mut CdcClauses, query: &mut Fragment) -> Result<bool> {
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
            self.sequence(clauses, query)?;
        } else if clauses.condition.is_none() && self.take("WHERE") {
            clauses.condition = Some(self.expression()?);
        } else if clauses.columns_to_update.is_none() && self.take("COLUMNS TO UPDATE") {
            clauses.columns_to_update = Some(self.identifier()?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// An expression becomes a column of the flow's query.
    fn sequence(&mut self, clauses: &mut CdcClauses, query: &mut Fragment) -> Result<()> {
        let members = if (self.is_at("STRUCT (") && self.take("STRUCT")) || self.is_at("(") {
            self.list(Self::member)?
        } else {
            self.separated(",", Self::member)?
        };
        let (mut names, mut items) = (Vec::new(), Vec::new());
        for (number, member) in (1..).zip(members) {
            names.push(match member {
                Member::Column(name) => name,
                Member::Computed(value) => {
                    let name = format!("_sequence_{number}");
                    items.push(format!("{} AS {}", value.to_sql(), quote_name(&name)));
                    clauses.computed.push(name.clone());
                    name
                }
            });
        }
        if !items.is_empty() {
            *query = query.with_items(&items)?;
        }
        clauses.sequence = Some(names);
        Ok(())
    }

    fn member(&mut self) -> Result<Member> {
        let next = self.peek(1).to_string().to_ascii_uppercase();
        let ends = matches!(self.peek(1), Token::EOF | Token::Comma | Token::RParen)
            || CLAUSES.contains(&next.as_str());
        match self.peek(0) {
            Token::Word(_) if ends => self.identifier().map(Member::Column),
            _ => self.expression().map(Member::Computed),
        }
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
