//! SQL text to statements. Pure.
//!
//! sqlparser parses queries, expressions and types. The statements around them are parsed here, because it lacks
//! most of Databricks' grammar and accepts many clauses that would then have to be rejected one by one.

mod cursor;
mod ddl;
mod dialect;
mod dml;
mod flow;
mod fragment;
mod lexer;
pub(crate) mod statement;
#[cfg(test)]
mod tests;
pub(crate) mod types;

use datafusion::sql::sqlparser::tokenizer::{Location, Token};
use tidegate_change::Result;

use cursor::Cursor;
pub(crate) use fragment::{Fragment, quote_name, quote_text};
pub(crate) use lexer::{HISTORY, STREAM};
use statement::{Inspection, Statement};

/// A statement and where it starts.
#[derive(Clone, Debug)]
pub(crate) struct Located {
    pub(crate) statement: Statement,
    pub(crate) start: Location,
}

/// The text of one statement of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptPart {
    /// The text, indented to its column in the script.
    pub sql: String,
    /// The number of lines before it.
    pub line_offset: u64,
    /// Whether it returns rows and changes nothing.
    pub is_query: bool,
    /// Whether running it again with the same id changes nothing more.
    pub is_retryable: bool,
}

/// Parses all statements of a script.
pub(crate) fn parse(script: &str, line_offset: u64) -> Result<Vec<Located>> {
    let tokens = lexer::tokenize(script, line_offset)?;
    let mut statements = Vec::new();
    for tokens in tokens.split(|token| token.token == Token::SemiColon) {
        let mut cursor = Cursor::new(tokens.to_vec());
        if !cursor.is_at_end() {
            let start = cursor.location();
            let statement = cursor.statement()?;
            cursor.expect_end()?;
            statements.push(Located { statement, start });
        }
    }
    Ok(statements)
}

/// Checks the syntax of a script and splits it into statements.
pub(crate) fn split(script: &str) -> Result<Vec<ScriptPart>> {
    let mut statements = parse(script, 0)?.into_iter().peekable();
    let mut parts = Vec::new();
    for (line, text) in (1..).zip(script.split_inclusive('\n')) {
        for (indent, character) in text.chars().enumerate() {
            let here = Location::new(line, indent as u64 + 1);
            if let Some(next) = statements.next_if(|next| next.start == here) {
                parts.push(ScriptPart {
                    sql: " ".repeat(indent),
                    line_offset: line - 1,
                    is_query: next.statement.is_query(),
                    is_retryable: !next.statement.writes()
                        || matches!(next.statement, Statement::Dml(_)),
                });
            }
            if let Some(part) = parts.last_mut() {
                part.sql.push(character);
            }
        }
    }
    Ok(parts)
}

/// Whether interactive input ends with a semicolon outside of strings and comments.
#[must_use]
pub fn is_complete(input: &str) -> bool {
    lexer::raw_tokens(input).is_ok_and(|tokens| {
        let last = tokens
            .iter()
            .rfind(|token| !matches!(token.token, Token::Whitespace(_)));
        last.is_none_or(|last| last.token == Token::SemiColon)
    })
}

impl Cursor {
    fn statement(&mut self) -> Result<Statement> {
        if self.is_at_query() {
            return self.query().map(Statement::Query);
        }
        type Parse = fn(&mut Cursor) -> Result<Statement>;
        let parsers: [(&str, Parse); 17] = [
            ("EXPLAIN", |cursor| cursor.query().map(Statement::Explain)),
            ("SHOW", |cursor| cursor.show().map(Statement::Inspect)),
            ("DESCRIBE", |cursor| {
                cursor.describe().map(Statement::Inspect)
            }),
            ("DESC", |cursor| cursor.describe().map(Statement::Inspect)),
            ("USE", Self::use_namespace),
            ("CREATE", Self::create),
            ("ALTER TABLE", Self::alter),
            ("DROP", Self::drop_object),
            ("OPTIMIZE", Self::optimize),
            ("VACUUM", Self::vacuum),
            ("RESTORE", Self::restore),
            ("INSERT", Self::insert),
            ("UPDATE", Self::update),
            ("DELETE FROM", Self::delete),
            ("TRUNCATE TABLE", Self::truncate),
            ("MERGE", Self::merge),
            ("APPLY CHANGES", |cursor| cursor.auto_cdc(None)),
        ];
        match parsers.iter().find(|(words, _)| self.take(words)) {
            Some((_, parse)) => parse(self),
            None => Err(self.unsupported("statement")),
        }
    }

    fn show(&mut self) -> Result<Inspection> {
        if self.take("TBLPROPERTIES") {
            return self.name().map(Inspection::Properties);
        }
        self.expect("TABLES")?;
        let namespace = (self.take("IN") || self.take("FROM"))
            .then(|| self.name())
            .transpose()?;
        let pattern = self.take("LIKE").then(|| self.text()).transpose()?;
        Ok(Inspection::Tables { namespace, pattern })
    }

    fn describe(&mut self) -> Result<Inspection> {
        if self.take_before_name("HISTORY") {
            let table = self.name()?;
            let limit = self.take("LIMIT").then(|| self.number()).transpose()?;
            return Ok(Inspection::History { table, limit });
        }
        if self.take_before_name("DETAIL") {
            return self.name().map(Inspection::Detail);
        }
        self.take_before_name("TABLE");
        self.reject(&["EXTENDED", "FORMATTED"])?;
        self.name().map(Inspection::Columns)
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
