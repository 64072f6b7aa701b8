//! A parsed condition, for callers that compile parts of it or rewrite it.

use arrow::datatypes::Schema;
use datafusion_sql::sqlparser::ast::Expr;
use tidegate_change::Result;
use tidegate_change::spec::Dialect;

use crate::Compiled;
use crate::dialects::{quote_columns, refuse_quoted_names};
use crate::parse::{self, Parsed};
use crate::spark::AnsiMode;

/// A condition whose names and types have not been resolved.
#[derive(Clone, Debug)]
pub struct SyntaxTree {
    /// The dialect that it was parsed in.
    pub dialect: Dialect,
    /// The whole condition.
    pub root: Expr,
    sql: String,
    operators: usize,
}

impl SyntaxTree {
    /// Parses a condition that may have been written for the legacy dialect: a double-quoted column name means that
    /// column, and text that compiles only in the legacy dialect is read in it.
    ///
    /// # Errors
    /// `INVALID_EXPRESSION`.
    pub fn parse(preferred: Dialect, sql: &str, schema: &Schema) -> Result<Self> {
        if preferred == Dialect::Legacy {
            return Self::parse_in(preferred, sql);
        }
        let quoted = quote_columns(sql, schema);
        let text = quoted.as_deref().unwrap_or(sql);
        if Compiled::condition_in(preferred, text, schema).is_err()
            && Compiled::condition(sql, schema).is_ok()
        {
            return Self::parse_in(Dialect::Legacy, sql);
        }
        Self::parse_in(preferred, text)
    }

    fn parse_in(dialect: Dialect, sql: &str) -> Result<Self> {
        let parsed = parse::parse(dialect, sql)?;
        Ok(Self {
            dialect,
            root: parsed.tree,
            sql: sql.to_owned(),
            operators: parsed.operators,
        })
    }

    /// Refuses a double-quoted string that is compared with no column, as a misspelled name is in Spark's dialect.
    ///
    /// # Errors
    /// `INVALID_EXPRESSION`.
    pub fn refuse_quoted_names(&self) -> Result<()> {
        match self.dialect {
            Dialect::Spark => refuse_quoted_names(&self.sql, |_| false),
            Dialect::Legacy => Ok(()),
        }
    }

    /// Compiles a part of the condition, or a rewritten form of it. Errors quote the original text.
    ///
    /// # Errors
    /// Those of [`Compiled::new_in`].
    pub fn compile(&self, part: Expr, schema: &Schema) -> Result<Compiled> {
        let parsed = Parsed {
            tree: part,
            operators: self.operators,
        };
        Compiled::from_parsed(self.dialect, AnsiMode::On, &self.sql, parsed, schema)
    }

    /// As [`Self::compile`], for a part whose values must be booleans.
    ///
    /// # Errors
    /// Those of [`Compiled::condition_in`].
    pub fn compile_condition(&self, part: Expr, schema: &Schema) -> Result<Compiled> {
        self.compile(part, schema)?.into_condition()
    }
}
