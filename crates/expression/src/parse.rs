//! Text to syntax tree, within bounds that keep recursion over the tree shallow.

use datafusion_sql::sqlparser::ast::Expr;
use datafusion_sql::sqlparser::dialect::{Dialect as Grammar, GenericDialect};
use datafusion_sql::sqlparser::keywords::Keyword;
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::{Token, Tokenizer};
use tidegate_change::spec::Dialect;
use tidegate_change::{Code, Error, Result};

use crate::spark::syntax::{self, Databricks};

/// Longest expression, bytes.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// Most operators: the depth of the tree is at most their number, and planning recurses over it.
const OPERATORS_MAX: usize = 500;
/// The parser's default recursion limit.
const RECURSION_LIMIT: isize = 50;
/// Operators up to which planning fits the stack of any thread.
pub(crate) const OPERATORS_SHALLOW: usize = 24;

/// A parsed expression.
#[derive(Debug)]
pub(crate) struct Parsed {
    /// The syntax tree.
    pub(crate) tree: Expr,
    /// Number of operators in the text, an upper bound of the tree's depth beyond nesting.
    pub(crate) operators: usize,
}

/// Reads one expression.
pub(crate) fn parse(dialect: Dialect, sql: &str) -> Result<Parsed> {
    if sql.len() > TEXT_BYTES_MAX {
        let message = format!("an expression of {} bytes is longer than 64 KiB", sql.len());
        return Err(Error::new(Code::InvalidExpression, message));
    }
    let (grammar, tokens): (&dyn Grammar, _) = match dialect {
        Dialect::Legacy => (
            &GenericDialect,
            Tokenizer::new(&GenericDialect, sql).tokenize_with_location(),
        ),
        Dialect::Spark => (&Databricks, syntax::tokenize(sql)),
    };
    let mut tokens = tokens.map_err(|e| invalid(sql, &e.to_string()))?;
    if dialect == Dialect::Spark {
        syntax::for_parser(&mut tokens);
    }
    let operators = tokens.iter().filter(|t| is_operator(&t.token)).count();
    if operators > OPERATORS_MAX {
        let message =
            format!("an expression of {operators} operators is too deep, at most {OPERATORS_MAX}");
        return Err(Error::new(Code::InvalidExpression, message)
            .with_hint("write a list of alternatives as column IN (a, b, …)"));
    }
    // At its recursion limit the parser retries `CASE` as a column name, and would report a syntax error.
    if nesting(tokens.iter().map(|t| &t.token)) >= RECURSION_LIMIT {
        return Err(invalid(sql, "nested too deeply"));
    }
    let mut parser = Parser::new(grammar).with_tokens_with_locations(tokens);
    let tree = parser.parse_expr().map_err(|e| refused(sql, e))?;
    match parser.peek_token() {
        end if end.token == Token::EOF => Ok(Parsed { tree, operators }),
        rest => {
            let place = rest.span.start;
            let what = format!(
                "unexpected {} at line {}, column {}",
                rest.token, place.line, place.column
            );
            Err(invalid(sql, &what))
        }
    }
}

/// An `INVALID_EXPRESSION` that quotes the expression.
pub(crate) fn invalid(sql: &str, what: &str) -> Error {
    Error::new(
        Code::InvalidExpression,
        format!("expression {}: {what}", quoted(sql)),
    )
}

/// The expression as an error quotes it: in one line, cut where it is long.
pub(crate) fn quoted(sql: &str) -> String {
    const CHARS_MAX: usize = 120;
    let line = sql.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.chars().count() <= CHARS_MAX {
        return format!("`{line}`");
    }
    format!("`{}…`", line.chars().take(CHARS_MAX).collect::<String>())
}

fn refused(sql: &str, error: ParserError) -> Error {
    match error {
        ParserError::RecursionLimitExceeded => invalid(sql, "nested too deeply"),
        ParserError::TokenizerError(text) | ParserError::ParserError(text) => {
            let text = text
                .replace("Expected:", "expected")
                .replace(" at Line:", " at line");
            invalid(sql, &text.replace(", Column:", ", column"))
        }
    }
}

/// The deepest nesting of parentheses and `CASE`.
fn nesting<'a>(tokens: impl Iterator<Item = &'a Token>) -> isize {
    let depths = tokens.scan(0, |depth, token| {
        *depth += match token {
            Token::LParen => 1,
            Token::RParen => -1,
            Token::Word(word) if word.keyword == Keyword::CASE => 1,
            Token::Word(word) if word.keyword == Keyword::END => -1,
            _ => 0,
        };
        Some(*depth)
    });
    depths.max().unwrap_or(0)
}

fn is_operator(token: &Token) -> bool {
    match token {
        Token::Word(word) => is_infix(word.keyword),
        Token::EOF
        | Token::Whitespace(_)
        | Token::Comma
        | Token::Number(..)
        | Token::SingleQuotedString(_)
        | Token::LParen
        | Token::RParen => false,
        _ => true,
    }
}

/// Words that the parser puts between operands, and `NOT`: it chains them in a loop, which its own limit of depth
/// does not see.
fn is_infix(word: Keyword) -> bool {
    matches!(
        word,
        Keyword::AND
            | Keyword::AT
            | Keyword::BETWEEN
            | Keyword::COLLATE
            | Keyword::DIV
            | Keyword::ILIKE
            | Keyword::IN
            | Keyword::IS
            | Keyword::LIKE
            | Keyword::MATCH
            | Keyword::MEMBER
            | Keyword::NOT
            | Keyword::NOTNULL
            | Keyword::OPERATOR
            | Keyword::OR
            | Keyword::OVERLAPS
            | Keyword::REGEXP
            | Keyword::RLIKE
            | Keyword::SIMILAR
            | Keyword::XOR
    )
}
