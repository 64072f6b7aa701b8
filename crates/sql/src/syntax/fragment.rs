//! A query or expression as tokens, which keep their positions and can be written back as text exactly.

use datafusion::sql::sqlparser::ast::{Expr, Query};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use tidegate_change::Result;
pub(crate) use tidegate_change::quoting::{quote_name, quote_text};
use tidegate_expression::spark::syntax::for_parser;

use super::cursor::Cursor;
use super::lexer::tokenize;

#[derive(Clone, Debug)]
pub(crate) struct Fragment(pub(super) Vec<TokenWithSpan>);

impl Fragment {
    /// Generated or stored text, which has no position in the user's script.
    pub(crate) fn of(text: &str) -> Result<Self> {
        Ok(Self(
            tokenize(text, 0)?
                .into_iter()
                .map(|token| TokenWithSpan::wrap(token.token))
                .collect(),
        ))
    }

    pub(crate) fn between(&self, before: &str, after: &str) -> Result<Self> {
        Ok(Self(
            [Self::of(before)?.0, self.0.clone(), Self::of(after)?.0].concat(),
        ))
    }

    pub(crate) fn query(&self) -> Result<Box<Query>> {
        self.unquoted().whole(|parser| parser.parse_query())
    }

    pub(crate) fn expression(&self) -> Result<Expr> {
        self.unquoted().whole(|parser| parser.parse_expr())
    }

    fn unquoted(&self) -> Cursor {
        let mut tokens = self.0.clone();
        for_parser(&mut tokens);
        Cursor::new(tokens)
    }

    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.0.iter().any(|token| matches!(&token.token, Token::Word(word) if word.value.eq_ignore_ascii_case(name)))
    }

    /// Whether it has a column without a qualifier, or with that of this relation.
    pub(crate) fn mentions_column(&self, relation: &str, column: &str) -> bool {
        let is = |token: &Token, name: &str| matches!(token, Token::Word(word) if word.value.eq_ignore_ascii_case(name));
        let tokens = Vec::from_iter(self.0.iter().map(|token| &token.token));
        (0..tokens.len()).any(|end| match tokens[..=end] {
            [.., qualifier, Token::Period, name] => is(qualifier, relation) && is(name, column),
            _ => is(tokens[end], column),
        })
    }

    pub(crate) fn has_parameters(&self) -> bool {
        self.0
            .iter()
            .any(|token| matches!(token.token, Token::Placeholder(_)))
    }

    pub(crate) fn to_sql(&self) -> String {
        self.render(&|token| match token {
            Token::SingleQuotedString(text) => quote_text(text),
            Token::Word(word) if word.quote_style.is_some() => quote_name(&word.value),
            other => other.to_string(),
        })
    }

    /// The expression in the ANSI dialect of table specs; `column` gives the spec's spelling of a column.
    pub(crate) fn to_spec_sql(&self, column: &dyn Fn(&str) -> Option<String>) -> String {
        self.render(&|token| match token {
            Token::SingleQuotedString(text) => format!("'{}'", text.replace('\'', "''")),
            Token::Word(word) if word.quote_style.is_none() && is_long(&word.value) => {
                word.value.replace(['l', 'L'], "")
            }
            Token::Word(word) => {
                let name = column(&word.value).unwrap_or_else(|| word.value.clone());
                match word.quote_style {
                    Some(_) => format!("\"{}\"", name.replace('"', "\"\"")),
                    None => name,
                }
            }
            other => other.to_string(),
        })
    }

    fn render(&self, write: &dyn Fn(&Token) -> String) -> String {
        let mut parts: Vec<String> = self.0.iter().map(|token| write(&token.token)).collect();
        parts.dedup_by(|a, b| a == " " && b == " ");
        parts.concat().trim().to_owned()
    }
}

/// Whether a word is a literal such as `10L`.
fn is_long(word: &str) -> bool {
    word.strip_suffix(['l', 'L'])
        .is_some_and(|digits| digits.parse::<u64>().is_ok())
}
