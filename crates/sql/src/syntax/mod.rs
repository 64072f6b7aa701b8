//! SQL text to statements. Pure.
//!
//! sqlparser parses queries, expressions and types. The statements around them are parsed here, because it lacks
//! most of Databricks' grammar and accepts many clauses that would then have to be rejected one by one.

mod cursor;
pub(crate) mod ddl;
mod definition;
mod dml;
mod flow;
mod fragment;
mod lexer;
mod original_text;
mod pipes;
pub(crate) mod policy;
mod references;
pub(crate) mod statement;
#[cfg(test)]
mod tests;
mod tokens;
mod tuning;
pub(crate) mod types;

use arrow::datatypes::{Field, Fields};
use datafusion::sql::sqlparser::tokenizer::{Location, Token};
use tidegate_change::Result;

use cursor::{Cursor, is_plain_name};
use definition::Defined;
pub(crate) use fragment::{Fragment, quote_name, quote_text};
pub(crate) use lexer::{HISTORY, STREAM};
pub(crate) use original_text::with_comments;
pub(crate) use pipes::REPLACEMENT;
pub(crate) use references::{Call, METADATA, MODIFICATION_TIME};
use statement::{
    Assignment, ColumnDefinition, ColumnDetail, Inspection, Listed, Statement, TableDefinition,
};

/// A statement and where it starts.
#[derive(Clone, Debug)]
pub(crate) struct Located {
    pub(crate) statement: Statement,
    pub(crate) start: Location,
}

/// Parses all statements of a script.
pub(crate) fn parse(script: &str, line_offset: u64) -> Result<Vec<Located>> {
    let tokens = lexer::tokenize(script, line_offset)?;
    let mut statements = Vec::new();
    for tokens in tokens.split(|token| token.token == Token::SemiColon) {
        let mut cursor = Cursor::new(
            pipes::nested(tokens::simplified(tokens)?)?
                .without_table_brackets()?
                .0,
        );
        if !cursor.is_at_end() {
            let start = cursor.location();
            let mut statement = cursor.statement()?;
            cursor.expect_end()?;
            original_text::add(&mut statement, tokens, script, line_offset);
            statements.push(Located { statement, start });
        }
    }
    Ok(statements)
}

/// The columns of a list that has comments or constraints, as in `CREATE TABLE`. Like Spark, a read of files ignores those.
pub(crate) fn described_columns(text: &str) -> Option<Fields> {
    let mut cursor = Cursor::new(Fragment::of(text).ok()?.0);
    let mut table = TableDefinition::default();
    cursor.elements(&mut table, Defined::Table).ok()?;
    cursor.expect_end().ok()?;

    let field = |column: &ColumnDefinition| {
        let data_type = tidegate_change::types::parse_sql_type(&column.type_name).ok()?;
        Some(Field::new(&column.name, data_type, true))
    };
    table.columns.iter().map(field).collect()
}

impl Cursor {
    fn statement(&mut self) -> Result<Statement> {
        if self.is_at("WITH") && self.is_at_dml_with_ctes() {
            return self.dml_with_ctes();
        }
        if self.is_at_query() {
            return self.query().map(Statement::Query);
        }
        if let Some(statement) = self.tuning()? {
            return Ok(statement);
        }
        type Parse = fn(&mut Cursor) -> Result<Statement>;
        let parsers: [(&str, Parse); 26] = [
            ("EXPLAIN", Self::explain),
            ("SHOW", |cursor| cursor.show().map(Statement::Inspect)),
            ("DESCRIBE", |cursor| {
                cursor.describe().map(Statement::Inspect)
            }),
            ("DESC", |cursor| cursor.describe().map(Statement::Inspect)),
            ("USE", Self::use_namespace),
            ("CREATE", Self::create),
            ("ALTER TABLE", Self::alter),
            ("ALTER VIEW", Self::alter_view),
            ("COMMENT ON", Self::comment_on),
            ("DROP", Self::drop_object),
            ("OPTIMIZE", Self::optimize),
            ("VACUUM", Self::vacuum),
            ("RESTORE", Self::restore),
            ("INSERT", Self::insert),
            ("COPY INTO", Self::copy_into),
            // Every statement reads the latest version, so there is no cache to refresh.
            ("REFRESH TABLE", |cursor| {
                cursor
                    .name()
                    .map(|name| Statement::Inspect(Inspection::Detail(name)))
            }),
            ("UPDATE", Self::update),
            ("DELETE FROM", Self::delete),
            ("TRUNCATE TABLE", Self::truncate),
            ("MERGE", Self::merge),
            ("APPLY CHANGES", |cursor| cursor.auto_cdc(None)),
            ("AUTO CDC", |cursor| cursor.auto_cdc(None)),
            ("REFRESH MATERIALIZED VIEW", |cursor| {
                let name = cursor.name()?;
                let is_full = cursor.take("FULL");
                if !is_full {
                    cursor.take("SYNC");
                }
                Ok(Statement::Refresh { name, is_full })
            }),
            ("DECLARE", Self::declare),
            ("SET VAR", Self::assign),
            ("SET VARIABLE", Self::assign),
        ];
        match parsers.iter().find(|(words, _)| self.take(words)) {
            Some((_, parse)) => parse(self),
            None if is_plain_name(self.peek(0)) => Err(self.expected("a statement")),
            None => Err(self.unsupported("statement")),
        }
    }

    fn explain(&mut self) -> Result<Statement> {
        if self.take("REFRESH MATERIALIZED VIEW") {
            return Ok(Statement::Inspect(Inspection::Refresh(self.name()?, None)));
        }
        let other_statement = self.expected("a query or a materialized view");
        if !self.take("CREATE") {
            return self.query().map(Statement::Explain);
        }
        match self.create()? {
            Statement::CreateMaterializedView { name, view } => {
                Ok(Statement::Inspect(Inspection::Refresh(name, Some(view))))
            }
            _ => Err(other_statement),
        }
    }

    fn show(&mut self) -> Result<Inspection> {
        if self.take("TBLPROPERTIES") {
            return self.name().map(Inspection::Properties);
        }
        if self.take("CREATE TABLE") {
            return self.name().map(Inspection::CreateStatement);
        }
        if self.take("COLUMNS") {
            let mut name = self.within()?.ok_or_else(|| self.expected("IN"))?;
            if name.len() == 1 {
                name = [self.within()?.unwrap_or_default(), name].concat();
            }
            return Ok(Inspection::Columns(name, ColumnDetail::Names));
        }
        let lists = [
            ("CATALOGS", Listed::Catalogs),
            ("SCHEMAS", Listed::Schemas),
            ("DATABASES", Listed::Schemas),
            ("TABLES", Listed::Tables),
            ("TABLE EXTENDED", Listed::ExtendedTables),
            ("VIEWS", Listed::Views),
        ];
        let Some((_, what)) = lists.into_iter().find(|(words, _)| self.take(words)) else {
            return Err(self.expected("CATALOGS, SCHEMAS, TABLES, VIEWS, COLUMNS or CREATE TABLE"));
        };
        let within = if what == Listed::Catalogs {
            None
        } else {
            self.within()?
        };
        let has_pattern = self.take("LIKE") || matches!(self.peek(0), Token::SingleQuotedString(_));
        let pattern = has_pattern.then(|| self.text()).transpose()?;
        Ok(Inspection::List {
            what,
            within,
            pattern,
        })
    }

    fn within(&mut self) -> Result<Option<statement::Name>> {
        (self.take("IN") || self.take("FROM"))
            .then(|| self.name())
            .transpose()
    }

    fn describe(&mut self) -> Result<Inspection> {
        if self.take_before_name("QUERY") || self.is_at_query() {
            return self.query().map(Inspection::Query);
        }
        if self.take_before_name("HISTORY") {
            let table = self.name()?;
            let limit = self.take("LIMIT").then(|| self.number()).transpose()?;
            return Ok(Inspection::History { table, limit });
        }
        if self.take_before_name("DETAIL") {
            return self.name().map(Inspection::Detail);
        }
        if self.take_before_name("SCHEMA") || self.take_before_name("DATABASE") {
            self.take_before_name("EXTENDED");
            return self.name().map(Inspection::Schema);
        }
        self.take_before_name("TABLE");
        let detail = match self.take_before_name("EXTENDED") || self.take_before_name("FORMATTED") {
            true => ColumnDetail::Extended,
            false => ColumnDetail::Types,
        };
        Ok(Inspection::Columns(self.name()?, detail))
    }

    fn declare(&mut self) -> Result<Statement> {
        let replace = Some(self.take("OR REPLACE"));
        self.take_before_name("VARIABLE");
        let name = self.name()?.pop().unwrap_or_default();
        let has_type = !(self.is_at_end() || self.is_at("DEFAULT") || self.is_at("="));
        let data_type = has_type.then(|| {
            self.fragment(|cursor| cursor.parse(|parser| parser.parse_data_type().map(drop)))
        });
        Ok(Statement::Variable(Box::new(Assignment {
            name,
            replace,
            data_type: data_type.transpose()?,
            value: match self.take("DEFAULT") || self.take("=") {
                true => self.expression()?,
                false => Fragment::of("NULL")?,
            },
        })))
    }

    fn assign(&mut self) -> Result<Statement> {
        let name = self.name()?.pop().unwrap_or_default();
        self.expect("=")?;
        self.reject(&["DEFAULT"])?;
        Ok(Statement::Variable(Box::new(Assignment {
            name,
            replace: None,
            data_type: None,
            value: self.expression()?,
        })))
    }

    fn use_namespace(&mut self) -> Result<Statement> {
        if self.take_before_name("CATALOG") {
            return self.identifier().map(Statement::UseCatalog);
        }
        if !self.take_before_name("SCHEMA") {
            self.take_before_name("DATABASE");
        }
        self.name().map(Statement::UseSchema)
    }
}
