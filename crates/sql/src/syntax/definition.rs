//! The grammar of columns, constraints and table clauses.

use datafusion::sql::sqlparser::tokenizer::Token;
use tidegate_change::spec::{Expectation, OnViolation};
use tidegate_change::{Result, types};

use super::cursor::Cursor;
use super::policy::{INACTIVE_CLAUSE, clause_property};
use super::statement::{ColumnDefinition, TableDefinition};
use super::types::arrow_type;
use crate::error::{at, invalid};

const REFRESH_CLAUSES: [&str; 3] = ["SCHEDULE", "TRIGGER ON UPDATE", "REFRESH POLICY"];

/// Options that describe a constraint which is not enforced.
const KEY_OPTIONS: [&str; 9] = [
    "RELY",
    "NORELY",
    "NOT ENFORCED",
    "DEFERRABLE",
    "INITIALLY DEFERRED",
    "ENABLE NOVALIDATE",
    "MATCH FULL",
    "ON UPDATE NO ACTION",
    "ON DELETE NO ACTION",
];

/// What a definition belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Defined {
    Table,
    /// A streaming table or a view, whose query provides the types that it omits.
    Dataset,
    /// A dataset whose refresh clauses have an effect.
    MaterializedView,
}

impl Cursor {
    pub(super) fn comment(&mut self) -> Result<Option<String>> {
        if !self.take("COMMENT") {
            return Ok(None);
        }
        let mut comment = self.text()?;
        while matches!(self.peek(0), Token::SingleQuotedString(_)) {
            comment += &self.text()?;
        }
        Ok(Some(comment))
    }

    pub(super) fn definition(&mut self, defined: Defined) -> Result<TableDefinition> {
        let mut table = TableDefinition::default();
        if self.is_at("(") && !self.is_at_query() {
            self.elements(&mut table, defined)?;
        }
        loop {
            if self.take("USING") {
                if !self.take("DELTA") {
                    return Err(self.unsupported("table format").with_hint(
                        "every table is a Delta table; to read files, create a view on read_files(...), or load them with COPY INTO",
                    ));
                }
            } else if table.partition_by.is_empty() && self.take("PARTITIONED BY") {
                table.partition_by = self.list(Self::identifier)?;
            } else if self.take("CLUSTER BY AUTO") || self.take("CLUSTER BY NONE") {
                table.cluster_by.clear();
            } else if table.cluster_by.is_empty() && self.take("CLUSTER BY") {
                table.cluster_by = self.list(Self::identifier)?;
            } else if table.location.is_none() && self.take("LOCATION") {
                table.location = Some(self.text()?);
            } else if self.take("TBLPROPERTIES") {
                table.properties.extend(self.list(Self::property)?);
            } else if let Some(comment) = self.comment()? {
                table.properties.insert("comment".to_owned(), comment);
            } else if defined != Defined::Table && REFRESH_CLAUSES.iter().any(|own| self.is_at(own))
            {
                let clause = self.fragment(Self::schedule)?.to_sql();
                let property =
                    clause_property(&clause).filter(|_| defined == Defined::MaterializedView);
                let (key, value) = property.unwrap_or((INACTIVE_CLAUSE, clause));
                table.properties.insert(key.to_owned(), value);
            } else {
                return Ok(table);
            }
        }
    }

    fn schedule(&mut self) -> Result<()> {
        let ends = [
            "AS",
            "COMMENT",
            "TBLPROPERTIES",
            "CLUSTER",
            "PARTITIONED",
            "WITH",
            "FLOW",
        ];
        while !(self.is_at_end() || self.is_at_query() || ends.iter().any(|own| self.is_at(own))) {
            self.parse(|parser| Ok(parser.next_token()))?;
            if REFRESH_CLAUSES.iter().any(|clause| self.is_at(clause)) {
                break;
            }
        }
        Ok(())
    }

    /// Columns and constraints, in optional parentheses.
    pub(super) fn elements(&mut self, table: &mut TableDefinition, defined: Defined) -> Result<()> {
        let is_enclosed = self.take("(");
        loop {
            let starts = ["CONSTRAINT", "PRIMARY KEY", "FOREIGN KEY", "EXPECT ("];
            if starts.iter().any(|own| self.is_at(own)) {
                self.constraint(table, None, defined)?;
            } else {
                self.column(table, defined)?;
            }
            // Pipelines accept constraints that follow each other without a comma.
            if !self.take(",") && !self.is_at("CONSTRAINT") {
                return if is_enclosed {
                    self.expect(")")
                } else {
                    Ok(())
                };
            }
        }
    }

    fn column(&mut self, table: &mut TableDefinition, defined: Defined) -> Result<()> {
        let mut column = ColumnDefinition {
            name: self.identifier()?,
            ..ColumnDefinition::default()
        };
        let start = self.location();
        let has_type = ![",", ")", "COMMENT", "NOT NULL"]
            .iter()
            .any(|own| self.is_at(own));
        if has_type || defined == Defined::Table {
            let data_type = arrow_type(&self.parse(|parser| parser.parse_data_type())?);
            column.type_name = types::sql_type_name(&data_type.map_err(|error| at(start, error))?)?;
        }
        while matches!(self.peek(0), Token::Word(_)) {
            if self.take("NOT NULL") {
                column.not_null = true;
            } else if let Some(comment) = self.comment()? {
                column.comment = Some(comment);
            } else if self.take("GENERATED ALWAYS AS (") {
                column.generated = Some(self.expression()?.to_sql());
                self.expect(")")?;
            } else {
                self.constraint(table, Some(&column.name), defined)?;
            }
        }
        table.columns.push(column);
        Ok(())
    }

    fn constraint(
        &mut self,
        table: &mut TableDefinition,
        column: Option<&str>,
        defined: Defined,
    ) -> Result<()> {
        let name = match self.take("CONSTRAINT") {
            true if matches!(self.peek(0), Token::SingleQuotedString(_)) => Some(self.text()?),
            true if !self.is_at("EXPECT (") => Some(self.identifier()?),
            _ => None,
        };
        let start = self.location();
        if self.take("EXPECT") {
            table.expectations.push(self.expectation(name)?);
            return Ok(());
        }
        if self.take("FOREIGN KEY") || self.is_at("REFERENCES") {
            self.skip_group()?;
            self.expect("REFERENCES")?;
            self.name()?;
            self.skip_group()?;
        } else if !self.take("PRIMARY KEY") {
            return Err(self.unsupported("clause"));
        } else if !table.primary_key.is_empty() {
            return Err(at(start, invalid("a table can have only one primary key")));
        } else {
            table.primary_key = match column {
                Some(column) => vec![column.to_owned()],
                None => self.list(Self::identifier)?,
            };
            self.take("RELY");
            // Such a key only documents the table, whose rows may violate it.
            if defined == Defined::Table && self.take("NOT ENFORCED") {
                table.primary_key.clear();
            }
        }
        self.key_options();
        Ok(())
    }

    pub(super) fn key_options(&mut self) {
        while KEY_OPTIONS.iter().any(|option| self.take(option)) {}
    }

    fn expectation(&mut self, name: Option<String>) -> Result<Expectation> {
        self.expect("(")?;
        let expect = self.expression()?.to_sql();
        self.expect(")")?;
        let on_violation = if !self.take("ON VIOLATION") {
            OnViolation::Warn
        } else if self.take("DROP ROW") {
            OnViolation::Drop
        } else if self.take("FAIL UPDATE") {
            OnViolation::Fail
        } else {
            return Err(self.expected("DROP ROW or FAIL UPDATE"));
        };
        Ok(Expectation {
            name: name.unwrap_or_else(|| expect.clone()),
            expect,
            on_violation,
        })
    }

    pub(super) fn property(&mut self) -> Result<(String, String)> {
        let part = |cursor: &mut Self| match cursor.peek(0) {
            Token::Word(_) => cursor.name().map(|name| name.join(".")),
            Token::Number(..) | Token::Minus => Ok(cursor.expression()?.to_sql()),
            _ => cursor.text(),
        };
        let key = part(self)?;
        self.take("=");
        Ok((key, part(self)?))
    }
}
