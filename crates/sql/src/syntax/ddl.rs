//! The grammar of the statements that define and maintain tables and views.

use datafusion::sql::sqlparser::tokenizer::Token;
use tidegate_change::{Result, types};

use super::cursor::Cursor;
use super::quote_name;
use super::statement::{ColumnDefinition, CreateTable, Statement, TableCommand, TableDefinition};
use super::types::arrow_type;
use crate::error::{at, invalid, unsupported};

impl Cursor {
    pub(super) fn create(&mut self) -> Result<Statement> {
        if self.take("FLOW") {
            return self.flow();
        }
        if self.take("SCHEMA") || self.take("DATABASE") || self.take("CATALOG") {
            self.take("IF NOT EXISTS");
            return self.name().map(Statement::CreateNamespace);
        }
        let refresh = self.take("OR REFRESH");
        if self.take("STREAMING TABLE") || self.take("STREAMING LIVE TABLE") {
            self.take("IF NOT EXISTS");
            let (name, definition) = (self.name()?, self.definition()?);
            let flow = self.inline_flow(&name)?.map(Box::new);
            return Ok(Statement::CreateStreamingTable {
                name,
                definition,
                flow,
            });
        }
        let replace = refresh || self.take("OR REPLACE");
        if refresh || !self.take("TABLE") {
            return self.view(replace);
        }
        Ok(Statement::CreateTable(Box::new(CreateTable {
            replace,
            if_not_exists: !replace && self.take("IF NOT EXISTS"),
            name: self.name()?,
            definition: self.definition()?,
            query: self.take("AS").then(|| self.query()).transpose()?,
        })))
    }

    fn view(&mut self, replace: bool) -> Result<Statement> {
        self.reject(&["MATERIALIZED VIEW", "LIVE TABLE"])?;
        if self.is_at("VIEW") {
            return Err(at(
                self.location(),
                unsupported("a permanent view").with_hint("use CREATE TEMPORARY VIEW"),
            ));
        }
        for modifier in ["TEMPORARY", "TEMP", "STREAMING", "LIVE"] {
            self.take(modifier);
        }
        if !self.take("VIEW") {
            return Err(self.unsupported("object type"));
        }
        let name = self.identifier()?;
        let columns = self
            .is_at("(")
            .then(|| self.list(Self::identifier))
            .transpose()?;
        self.comment()?;
        self.expect("AS")?;
        let mut query = self.query()?;
        if let Some(columns) = columns {
            let columns: Vec<_> = columns.iter().map(|column| quote_name(column)).collect();
            query = query.between(
                "SELECT * FROM (",
                &format!(") AS v({})", columns.join(", ")),
            )?;
        }
        Ok(Statement::CreateView {
            name,
            replace,
            query,
        })
    }

    pub(super) fn comment(&mut self) -> Result<Option<String>> {
        self.take("COMMENT").then(|| self.text()).transpose()
    }

    fn definition(&mut self) -> Result<TableDefinition> {
        let mut table = TableDefinition::default();
        if self.is_at("(") {
            self.elements(&mut table)?;
        }
        loop {
            if self.take("USING") {
                if !self.take("DELTA") {
                    return Err(self.unsupported("table format"));
                }
            } else if table.partition_by.is_empty() && self.take("PARTITIONED BY") {
                table.partition_by = self.list(Self::identifier)?;
            } else if table.cluster_by.is_empty() && self.take("CLUSTER BY") {
                table.cluster_by = self.list(Self::identifier)?;
            } else if table.location.is_none() && self.take("LOCATION") {
                table.location = Some(self.text()?);
            } else if self.take("TBLPROPERTIES") {
                table.properties.extend(self.list(Self::property)?);
            } else if let Some(comment) = self.comment()? {
                table.properties.insert("comment".to_owned(), comment);
            } else {
                return Ok(table);
            }
        }
    }

    /// Columns and constraints, in optional parentheses.
    fn elements(&mut self, table: &mut TableDefinition) -> Result<()> {
        let is_enclosed = self.take("(");
        loop {
            if self.is_at("CONSTRAINT") || self.is_at("PRIMARY KEY") || self.is_at("FOREIGN KEY") {
                self.constraint(table, None)?;
            } else {
                self.column(table)?;
            }
            if !self.take(",") {
                return if is_enclosed {
                    self.expect(")")
                } else {
                    Ok(())
                };
            }
        }
    }

    fn column(&mut self, table: &mut TableDefinition) -> Result<()> {
        let (name, start) = (self.identifier()?, self.location());
        let data_type = arrow_type(&self.parse(|parser| parser.parse_data_type())?)
            .map_err(|error| at(start, error))?;
        let mut column = ColumnDefinition {
            name,
            type_name: types::type_name(&data_type)?,
            ..ColumnDefinition::default()
        };
        while matches!(self.peek(0), Token::Word(_)) {
            if self.take("NOT NULL") {
                column.not_null = true;
            } else if let Some(comment) = self.comment()? {
                column.comment = Some(comment);
            } else {
                self.constraint(table, Some(&column.name))?;
            }
        }
        table.columns.push(column);
        Ok(())
    }

    fn constraint(&mut self, table: &mut TableDefinition, column: Option<&str>) -> Result<()> {
        if self.take("CONSTRAINT") {
            self.identifier()?;
        }
        let start = self.location();
        if !self.take("PRIMARY KEY") {
            return Err(self.unsupported("clause"));
        }
        if !table.primary_key.is_empty() {
            return Err(at(start, invalid("a table can have only one primary key")));
        }
        table.primary_key = match column {
            Some(column) => vec![column.to_owned()],
            None => self.list(Self::identifier)?,
        };
        self.take("RELY");
        self.reject(&["NOT ENFORCED"])
    }

    fn property(&mut self) -> Result<(String, String)> {
        let part = |cursor: &mut Self| match cursor.peek(0) {
            Token::Word(_) => cursor.name().map(|name| name.join(".")),
            Token::Number(..) => cursor.number().map(|number| number.to_string()),
            _ => cursor.text(),
        };
        let key = part(self)?;
        self.take("=");
        Ok((key, part(self)?))
    }

    pub(super) fn alter(&mut self) -> Result<Statement> {
        let (name, mut changes) = (self.name()?, TableDefinition::default());
        if self.take("RENAME COLUMN") {
            let from = self.identifier()?;
            self.expect("TO")?;
            let to = self.identifier()?;
            return Ok(Statement::Table(
                name,
                TableCommand::RenameColumn { from, to },
            ));
        }
        if self.take("DROP COLUMNS") || self.take("DROP COLUMN") {
            let if_exists = self.take("IF EXISTS");
            let is_enclosed = self.take("(");
            let mut names = vec![self.identifier()?];
            while self.take(",") {
                names.push(self.identifier()?);
            }
            if is_enclosed {
                self.expect(")")?;
            }
            return Ok(Statement::Table(
                name,
                TableCommand::DropColumns { names, if_exists },
            ));
        }
        if self.take("SET TBLPROPERTIES") {
            changes.properties.extend(self.list(Self::property)?);
        } else if self.take("ADD COLUMNS") || self.take("ADD COLUMN") {
            let start = self.location();
            self.elements(&mut changes)?;
            if !changes.primary_key.is_empty()
                || changes.columns.iter().any(|column| column.not_null)
            {
                return Err(at(start, unsupported("a constraint on an added column")));
            }
        } else {
            return Err(self
                .unsupported("clause")
                .with_hint("ALTER TABLE supports SET TBLPROPERTIES, ADD COLUMNS, RENAME COLUMN and DROP COLUMNS"));
        }
        Ok(Statement::Table(name, TableCommand::Alter(changes)))
    }

    pub(super) fn drop_object(&mut self) -> Result<Statement> {
        if self.take("VIEW") {
            return Ok(Statement::DropView {
                if_exists: self.take("IF EXISTS"),
                name: self.identifier()?,
            });
        }
        if !self.take("TABLE") {
            return Err(self.unsupported("object type"));
        }
        let if_exists = self.take("IF EXISTS");
        Ok(Statement::Table(
            self.name()?,
            TableCommand::Drop { if_exists },
        ))
    }

    pub(super) fn optimize(&mut self) -> Result<Statement> {
        Ok(Statement::Table(
            self.name()?,
            TableCommand::Optimize {
                full: self.take("FULL"),
            },
        ))
    }

    pub(super) fn vacuum(&mut self) -> Result<Statement> {
        let name = self.name()?;
        let retain_hours = self.take("RETAIN").then(|| self.number()).transpose()?;
        if retain_hours.is_some() {
            self.expect("HOURS")?;
        }
        Ok(Statement::Table(
            name,
            TableCommand::Vacuum {
                retain_hours,
                dry_run: self.take("DRY RUN"),
            },
        ))
    }

    pub(super) fn restore(&mut self) -> Result<Statement> {
        self.take("TABLE");
        let name = self.name()?;
        self.take("TO");
        let command = if self.take("TIMESTAMP AS OF") {
            TableCommand::RestoreTimestamp(self.expression()?)
        } else {
            self.expect("VERSION AS OF")?;
            TableCommand::RestoreVersion(self.number()?)
        };
        Ok(Statement::Table(name, command))
    }
}
