//! The grammar of the statements that define and maintain tables and views.

use tidegate_change::Result;
use tidegate_cluster::metadata::SpecSummary;

use super::cursor::Cursor;
use super::definition::Defined;
use super::quote_name;
use super::statement::{
    CreateTable, DefinitionEdit, Statement, TableCommand, TableDefinition, ViewDefinition,
    column_comment,
};
use super::types::arrow_type;
use crate::error::{at, invalid, unsupported};

impl Cursor {
    pub(super) fn create(&mut self) -> Result<Statement> {
        if ["SCHEMA", "DATABASE", "CATALOG", "VOLUME"]
            .iter()
            .any(|word| self.take(word))
        {
            self.take("IF NOT EXISTS");
            let name = self.name()?;
            self.comment()?;
            return Ok(Statement::CreateNamespace(name));
        }
        let refresh = self.take("OR REFRESH");
        let replace = refresh || self.take("OR REPLACE");
        if self.take("FLOW") {
            return self.flow();
        }
        if refresh || !self.take("TABLE") {
            return self.dataset(replace);
        }
        Ok(Statement::CreateTable(Box::new(CreateTable {
            replace,
            if_not_exists: !replace && self.take("IF NOT EXISTS"),
            name: self.name()?,
            definition: self.definition(Defined::Table)?,
            query: (self.take("AS") || self.is_at_query())
                .then(|| self.query())
                .transpose()?,
        })))
    }

    /// A streaming table or any kind of view, with the older keywords `LIVE` and `INCREMENTAL`.
    fn dataset(&mut self, replace: bool) -> Result<Statement> {
        let start = self.location();
        let is_temporary = ["TEMPORARY", "TEMP", "PRIVATE"]
            .iter()
            .any(|own| self.take(own));
        let is_streaming = self.take("STREAMING") || self.take("INCREMENTAL");
        let is_live = self.take("LIVE");
        let is_table = (is_streaming || is_live) && self.take("TABLE");
        let is_stored = is_table || (!is_streaming && self.take("MATERIALIZED VIEW"));
        if !is_stored && !self.take("VIEW") {
            return Err(self.unsupported("object type"));
        }
        let if_not_exists = self.take("IF NOT EXISTS");
        let name = self.name()?;
        let defined = if is_stored && !is_streaming {
            Defined::MaterializedView
        } else {
            Defined::Dataset
        };
        let mut definition = self.definition(defined)?;
        if is_stored && is_temporary {
            let properties = &mut definition.properties;
            properties.insert(SpecSummary::PRIVATE.to_owned(), "true".to_owned());
        }
        if is_table && is_streaming {
            let flow = self.inline_flow(&name)?.map(Box::new);
            return Ok(Statement::CreateStreamingTable {
                name,
                definition,
                flow,
            });
        }
        if !self.is_at_query() {
            self.expect("AS")?;
        }
        let mut view = Box::new(ViewDefinition {
            replace,
            if_not_exists,
            definition,
            query: self.query()?,
            text: None,
        });
        if is_stored {
            return Ok(Statement::CreateMaterializedView { name, view });
        }
        view.name_columns()?;
        if !(is_temporary || is_streaming || is_live) {
            return Ok(Statement::CreatePermanentView { name, view });
        }
        let name = match name.as_slice() {
            [name] => name.clone(),
            [live, name] if live.eq_ignore_ascii_case("live") => name.clone(),
            _ => return Err(at(start, invalid("a temporary view cannot have a schema"))),
        };
        Ok(Statement::CreateView { name, view })
    }

    pub(super) fn alter(&mut self) -> Result<Statement> {
        let (name, mut changes) = (self.name()?, TableDefinition::default());
        self.reject(&["RENAME TO"]).map_err(|error| {
            error.with_hint("use CREATE TABLE new AS SELECT * FROM old and DROP TABLE old, or create a view with the new name")
        })?;
        if let Some(command) = self.table_tuning() {
            return Ok(Statement::Table(name, command));
        }
        if self.take("ALTER") || self.take("CHANGE") {
            self.take_before_name("COLUMN");
            let edits = self.separated(",", Self::column_edit)?;
            return Ok(Statement::Table(name, TableCommand::Edit(edits)));
        }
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
        if self.take("CLUSTER BY") {
            let has_columns = !self.take("NONE") && !self.take("AUTO");
            let columns = has_columns
                .then(|| self.list(Self::identifier))
                .transpose()?;
            return Ok(Statement::Table(
                name,
                TableCommand::ClusterBy(columns.unwrap_or_default()),
            ));
        }
        if self.is_at("ADD CONSTRAINT") || self.is_at("ADD PRIMARY KEY") {
            return Ok(Statement::Table(name, self.added_key()?));
        }
        if self.take("SET TBLPROPERTIES") {
            changes.properties.extend(self.list(Self::property)?);
        } else if self.take("ADD COLUMNS") || self.take("ADD COLUMN") {
            let start = self.location();
            self.elements(&mut changes, Defined::Table)?;
            if !changes.primary_key.is_empty()
                || !changes.expectations.is_empty()
                || changes.columns.iter().any(|column| column.not_null)
            {
                return Err(at(start, unsupported("a constraint on an added column")));
            }
            if changes
                .columns
                .iter()
                .any(|column| column.generated.is_some())
            {
                return Err(at(start, unsupported("adding a generated column"))
                    .with_hint("declare it in CREATE OR REPLACE TABLE ... AS SELECT, or compute it in a view"));
            }
        } else {
            return Err(self
                .unsupported("clause")
                .with_hint("ALTER TABLE supports SET TBLPROPERTIES, ADD COLUMNS, ALTER COLUMN, RENAME COLUMN, DROP COLUMNS, ADD PRIMARY KEY and CLUSTER BY"));
        }
        Ok(Statement::Table(name, TableCommand::Alter(changes)))
    }

    pub(super) fn alter_view(&mut self) -> Result<Statement> {
        Err(at(self.location(), unsupported("ALTER VIEW"))
            .with_hint("use CREATE OR REPLACE VIEW; SHOW CREATE TABLE prints its definition"))
    }

    fn column_edit(&mut self) -> Result<DefinitionEdit> {
        let column = self.identifier()?;
        if let text @ Some(_) = self.comment()? {
            return Ok(DefinitionEdit::Comment {
                column: Some(column),
                text,
            });
        }
        if self.take("DROP NOT NULL") {
            return Ok(DefinitionEdit::DropNotNull { column });
        }
        if !self.take("TYPE") {
            return Err(self.unsupported("clause").with_hint(
                "ALTER COLUMN supports COMMENT, TYPE and DROP NOT NULL of a top-level column",
            ));
        }
        let start = self.location();
        let data_type = arrow_type(&self.parse(|parser| parser.parse_data_type())?)
            .map_err(|error| at(start, error))?;
        Ok(DefinitionEdit::Type { column, data_type })
    }

    pub(super) fn comment_on(&mut self) -> Result<Statement> {
        let is_column = self.take("COLUMN");
        if !(is_column || self.take("TABLE") || self.take("VIEW") || self.take("MATERIALIZED VIEW"))
        {
            return Err(self
                .unsupported("a comment on")
                .with_hint("only tables, views and columns have comments"));
        }
        let mut name = self.name()?;
        let column = name.pop_if(|_| is_column);
        if name.is_empty() {
            return Err(self.expected("table.column"));
        }
        self.expect("IS")?;
        let text = (!self.take("NULL")).then(|| self.text()).transpose()?;
        let edits = vec![DefinitionEdit::Comment { column, text }];
        Ok(Statement::Table(name, TableCommand::Edit(edits)))
    }

    fn added_key(&mut self) -> Result<TableCommand> {
        self.expect("ADD")?;
        if self.take("CONSTRAINT") {
            self.identifier()?;
        }
        if !self.take("PRIMARY KEY") {
            return Err(self.unsupported("constraint"));
        }
        let columns = self.list(Self::identifier)?;
        self.take("RELY");
        if self.take("NOT ENFORCED") {
            self.key_options();
            return Ok(TableCommand::Tune("a key that is NOT ENFORCED"));
        }
        Ok(TableCommand::AddPrimaryKey(columns))
    }

    pub(super) fn drop_object(&mut self) -> Result<Statement> {
        if self.take("SCHEMA") || self.take("DATABASE") {
            self.take("IF EXISTS");
            return Ok(Statement::DropSchema {
                name: self.name()?,
                cascades: !self.take("RESTRICT") && self.take("CASCADE"),
            });
        }
        if self.take("VIEW") {
            return Ok(Statement::DropView {
                if_exists: self.take("IF EXISTS"),
                name: self.name()?,
            });
        }
        if !self.take("TABLE") && !self.take("MATERIALIZED VIEW") {
            return Err(self.unsupported("object type"));
        }
        let if_exists = self.take("IF EXISTS");
        Ok(Statement::Table(
            self.name()?,
            TableCommand::Drop { if_exists },
        ))
    }

    pub(super) fn optimize(&mut self) -> Result<Statement> {
        let name = self.name()?;
        let full = self.take("FULL");
        // Compaction chooses its files by itself, so the condition limits nothing.
        if self.take("WHERE") {
            self.expression()?;
        }
        let order = if !self.take("ZORDER BY") {
            Vec::new()
        } else if self.is_at("(") {
            self.list(Self::identifier)?
        } else {
            self.separated(",", Self::identifier)?
        };
        Ok(Statement::Table(
            name,
            TableCommand::Optimize { full, order },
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

/// The function that casts a value to the type of its second argument, and matches the fields of structs by name.
pub(crate) const BY_NAME: &str = "__cast_by_name";

impl ViewDefinition {
    /// Moves the column list into the query.
    fn name_columns(&mut self) -> Result<()> {
        let columns = std::mem::take(&mut self.definition.columns);
        if columns.is_empty() {
            return Ok(());
        }
        let comments = columns
            .iter()
            .filter_map(|column| Some((column_comment(&column.name), column.comment.clone()?)));
        self.definition.properties.extend(comments);
        let names: Vec<_> = columns.iter().map(|own| quote_name(&own.name)).collect();
        let items = columns
            .iter()
            .zip(&names)
            .map(|(own, name)| match own.type_name.as_str() {
                "" => name.clone(),
                type_name if type_name.to_ascii_lowercase().contains("struct<") => {
                    format!("{BY_NAME}({name}, CAST(NULL AS {type_name})) AS {name}")
                }
                type_name => format!("CAST({name} AS {type_name}) AS {name}"),
            });
        let start = match columns.iter().all(|own| own.type_name.is_empty()) {
            true => "SELECT * FROM (".to_owned(),
            false => format!("SELECT {} FROM (", items.collect::<Vec<_>>().join(", ")),
        };
        let end = format!(") AS v({})", names.join(", "));
        self.query = self.query.between(&start, &end)?;
        Ok(())
    }
}
