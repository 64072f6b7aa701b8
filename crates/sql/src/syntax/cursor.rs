//! A position in the tokens of one statement, and the building blocks of the grammar.

use datafusion::sql::sqlparser::keywords::{Keyword, RESERVED_FOR_TABLE_ALIAS};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Location, Token, TokenWithSpan};
use tidegate_change::{Error, Result};
use tidegate_expression::spark::syntax::Databricks;

use super::Fragment;
use super::lexer::{is_word, nesting};
use super::statement::Name;
use crate::error::{at, invalid, unsupported};

/// Whether a token is a word that SQL does not know.
pub(super) fn is_plain_name(token: &Token) -> bool {
    matches!(token, Token::Word(word) if word.keyword == Keyword::NoKeyword && word.quote_style.is_none())
}

type Parse<T> = fn(&mut Parser<'static>) -> Result<T, ParserError>;

pub(super) struct Cursor {
    parser: Parser<'static>,
    end: Location,
}

impl Cursor {
    pub(super) fn new(tokens: Vec<TokenWithSpan>) -> Self {
        let last = tokens
            .iter()
            .rfind(|token| !matches!(token.token, Token::Whitespace(_)));
        Self {
            end: last.map_or_else(Location::empty, |token| token.span.end),
            parser: Parser::new(&Databricks).with_tokens_with_locations(tokens),
        }
    }

    /// A cursor of its own over the remaining tokens.
    pub(super) fn clone_rest(&self) -> Self {
        let rest = (self.parser.index()..).map(|index| self.parser.token_at(index));
        Self::new(
            rest.take_while(|own| own.token != Token::EOF)
                .cloned()
                .collect(),
        )
    }

    pub(super) fn peek(&self, ahead: usize) -> &Token {
        &self.parser.peek_nth_token_ref(ahead).token
    }

    pub(super) fn location(&self) -> Location {
        if self.is_at_end() {
            self.end
        } else {
            self.parser.peek_token_ref().span.start
        }
    }

    pub(super) fn is_at_end(&self) -> bool {
        *self.peek(0) == Token::EOF
    }

    pub(super) fn is_at_query(&self) -> bool {
        let first = (0..)
            .map(|ahead| self.peek(ahead))
            .take(64)
            .find(|token| **token != Token::LParen);
        first.is_some_and(|first| {
            ["SELECT", "WITH", "VALUES"]
                .iter()
                .any(|word| is_word(first, word))
        })
    }

    /// Whether these space-separated keywords and symbols come next.
    pub(super) fn is_at(&self, words: &str) -> bool {
        words
            .split(' ')
            .enumerate()
            .all(|(ahead, word)| self.peek(ahead).to_string().eq_ignore_ascii_case(word))
    }

    pub(super) fn take(&mut self, words: &str) -> bool {
        let is_next = self.is_at(words);
        if is_next {
            words.split(' ').for_each(|_| self.parser.advance_token());
        }
        is_next
    }

    /// Takes an optional keyword that could also be the name itself.
    pub(super) fn take_before_name(&mut self, word: &str) -> bool {
        matches!(self.peek(1), Token::Word(_)) && self.take(word)
    }

    pub(super) fn expect(&mut self, words: &str) -> Result<()> {
        if self.take(words) {
            Ok(())
        } else {
            Err(self.expected(words))
        }
    }

    pub(super) fn expect_end(&self) -> Result<()> {
        let before = (0..self.parser.index())
            .rev()
            .map(|index| self.parser.token_at(index));
        let mut before = before.filter(|own| !matches!(own.token, Token::Whitespace(_)));
        let previous = before
            .next()
            .unwrap_or_else(|| self.parser.peek_token_ref());
        match self.peek(0) {
            Token::EOF => Ok(()),
            Token::Word(word) if RESERVED_FOR_TABLE_ALIAS.contains(&word.keyword) => {
                Err(self.unsupported("clause"))
            }
            // The parser has taken a misspelled keyword, as in `FROM t WHER id = 1`, for an alias.
            next if is_plain_name(&previous.token) => {
                let message = format!("syntax error near {previous} {next}");
                Err(at(previous.span.start, invalid(message)))
            }
            next @ Token::Word(_) if !is_plain_name(next) => Err(self.unsupported("clause")),
            _ => Err(self.expected("the end of the statement")),
        }
    }

    /// Fails if one of these clauses comes next.
    pub(super) fn reject(&self, clauses: &[&str]) -> Result<()> {
        match clauses.iter().find(|clause| self.is_at(clause)) {
            Some(clause) => Err(at(self.location(), unsupported(clause))),
            None => Ok(()),
        }
    }

    pub(super) fn expected(&self, what: &str) -> Error {
        let found = match self.peek(0) {
            Token::EOF => "the end of the statement".to_owned(),
            token => token.to_string(),
        };
        at(
            self.location(),
            invalid(format!("expected {what}, found {found}")),
        )
    }

    pub(super) fn unsupported(&self, kind: &str) -> Error {
        match self.peek(0) {
            Token::EOF => self.expected(&format!("the {kind}")),
            token => at(self.location(), unsupported(&format!("{kind} {token}"))),
        }
    }

    pub(super) fn identifier(&mut self) -> Result<String> {
        let Token::Word(word) = self.peek(0).clone() else {
            return Err(self.expected("a name"));
        };
        self.parser.advance_token();
        Ok(word.value)
    }

    pub(super) fn text(&mut self) -> Result<String> {
        let Token::SingleQuotedString(text) = self.peek(0).clone() else {
            return Err(self.expected("a string"));
        };
        self.parser.advance_token();
        Ok(text)
    }

    pub(super) fn number(&mut self) -> Result<u64> {
        let number = self
            .peek(0)
            .to_string()
            .parse()
            .map_err(|_| self.expected("a non-negative integer"))?;
        self.parser.advance_token();
        Ok(number)
    }

    pub(super) fn name(&mut self) -> Result<Name> {
        self.separated(".", Self::identifier)
    }

    pub(super) fn separated<T>(
        &mut self,
        separator: &str,
        item: fn(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Comma-separated items in parentheses.
    pub(super) fn list<T>(&mut self, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect("(")?;
        let items = self.separated(",", item)?;
        self.expect(")")?;
        Ok(items)
    }

    /// Skips a parenthesized group, if one comes next.
    pub(super) fn skip_group(&mut self) -> Result<()> {
        let mut depth = i32::from(self.take("("));
        while depth > 0 {
            if self.is_at_end() {
                return Err(self.expected(")"));
            }
            depth += nesting(&self.parser.next_token().token);
        }
        Ok(())
    }

    pub(super) fn query(&mut self) -> Result<Fragment> {
        self.fragment(|cursor| cursor.parse(|parser| parser.parse_query().map(drop)))
    }

    pub(super) fn expression(&mut self) -> Result<Fragment> {
        self.fragment(|cursor| cursor.parse(|parser| parser.parse_expr().map(drop)))
    }

    /// The tokens that a function consumes.
    pub(super) fn fragment(&mut self, consume: fn(&mut Self) -> Result<()>) -> Result<Fragment> {
        let start = self.parser.index();
        consume(self)?;
        let tokens = (start..self.parser.index()).map(|index| self.parser.token_at(index));
        Ok(Fragment(
            tokens
                .filter(|token| token.token != Token::EOF)
                .cloned()
                .collect(),
        ))
    }

    pub(super) fn parse<T>(&mut self, parse: Parse<T>) -> Result<T> {
        parse(&mut self.parser).map_err(|error| self.syntax_error(error))
    }

    pub(super) fn whole<T>(mut self, parse: Parse<T>) -> Result<T> {
        let parsed = self.parse(parse)?;
        self.expect_end()?;
        Ok(parsed)
    }

    fn syntax_error(&self, error: ParserError) -> Error {
        let (ParserError::ParserError(text) | ParserError::TokenizerError(text)) = error else {
            return at(
                self.location(),
                invalid("the statement is nested too deeply"),
            );
        };
        let located = text.rsplit_once(" at Line: ").and_then(|(text, position)| {
            let (line, column) = position.split_once(", Column: ")?;
            Some((
                text,
                Location::new(line.parse().ok()?, column.parse().ok()?),
            ))
        });
        let (text, location) = located.unwrap_or_else(|| (&text, self.location()));
        let text = text.replace("found: EOF", "found the end of the statement");
        at(
            location,
            invalid(
                text.replace("Expected:", "expected")
                    .replace("found:", "found"),
            ),
        )
    }
}
