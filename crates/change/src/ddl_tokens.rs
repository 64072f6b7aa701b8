//! Splits a statement of MySQL, MariaDB or Oracle into tokens, as far as finding its tables and columns needs.

use std::iter::Peekable;
use std::str::Chars;

/// Bits of `sql_mode`, as the binlog stores it. The last is MariaDB's.
const ANSI_QUOTES: u64 = 1 << 2;
const NO_BACKSLASH_ESCAPES: u64 = 1 << 20;
const EMPTY_STRING_IS_NULL: u64 = 1 << 32;

/// The rules for comments, quotes and names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// MySQL or MariaDB.
    MySql {
        /// The mode of the session that ran the statement.
        sql_mode: u64,
    },
    /// Oracle, where a name may contain `#`, and `--` needs no space after it.
    Oracle,
    /// Any of them, in an unknown mode: Oracle's rules, with MySQL's escapes and executable comments.
    Unknown,
}

impl Dialect {
    fn is_mysql(self) -> bool {
        matches!(self, Self::MySql { .. })
    }

    fn has_mode(self, bit: u64) -> bool {
        matches!(self, Self::MySql { sql_mode } if sql_mode & bit != 0)
    }

    fn has_escapes(self) -> bool {
        self != Self::Oracle && !self.has_mode(NO_BACKSLASH_ESCAPES)
    }

    fn is_letter(self, character: char) -> bool {
        match character {
            '_' | '$' => true,
            '#' => !self.is_mysql(),
            _ if character.is_ascii() => character.is_ascii_alphanumeric(),
            _ => self.is_mysql() || !character.is_whitespace(),
        }
    }
}

/// A piece of a statement other than whitespace or a comment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token {
    /// A keyword or an unquoted name.
    Word(String),
    /// A name in backticks or double quotes. In [`Dialect::Unknown`], the latter may be a string.
    Quoted(String),
    /// A string, with its text unless it has backslash escapes or may be NULL.
    Literal(Option<String>),
    /// Digits.
    Number(String),
    /// Any other character.
    Symbol(char),
}

impl Token {
    /// The text of a word or a quoted name.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Word(name) | Self::Quoted(name) => Some(name),
            Self::Literal(_) | Self::Number(_) | Self::Symbol(_) => None,
        }
    }

    /// Whether it is one of some keywords, which spaces separate.
    #[must_use]
    pub fn is(&self, keywords: &str) -> bool {
        let Self::Word(word) = self else {
            return false;
        };
        keywords
            .split(' ')
            .any(|keyword| keyword.eq_ignore_ascii_case(word))
    }
}

/// The text up to the closing quote. A backslash escape is kept as it is written.
fn quoted(characters: &mut Peekable<Chars<'_>>, quote: char, has_escapes: bool) -> String {
    let mut text = String::new();
    while let Some(character) = characters.next() {
        if character == quote && characters.next_if_eq(&quote).is_none() {
            break;
        }
        text.push(character);
        if character == '\\' && has_escapes {
            text.extend(characters.next());
        }
    }
    text
}

/// The token that starts with a quote.
fn quoted_token(characters: &mut Peekable<Chars<'_>>, quote: char, dialect: Dialect) -> Token {
    if quote == '`' || (quote == '"' && dialect.has_mode(ANSI_QUOTES)) {
        return Token::Quoted(quoted(characters, quote, false));
    }
    let text = quoted(characters, quote, dialect.has_escapes());
    if quote == '"' && !dialect.is_mysql() {
        return Token::Quoted(text);
    }
    let is_escaped = dialect.has_escapes() && text.contains('\\');
    let may_be_null = text.is_empty() && dialect.has_mode(EMPTY_STRING_IS_NULL);
    Token::Literal((!is_escaped && !may_be_null).then_some(text))
}

/// The tokens of a statement.
///
/// They include the content of a comment like `/*!80000 … */`, whatever its version: MySQL executes it, and removes
/// the `!` from those that it skips before it logs the statement.
#[must_use]
pub fn split(sql: &str, dialect: Dialect) -> Vec<Token> {
    let mut characters = sql.chars().peekable();
    let mut tokens = Vec::new();
    while let Some(first) = characters.next() {
        let mut ahead = characters.clone();
        match (first, ahead.next(), ahead.next()) {
            ('/', Some('*'), Some(mark))
                if dialect != Dialect::Oracle
                    && (mark == '!' || (mark == 'M' && ahead.next() == Some('!'))) =>
            {
                characters = ahead;
                while characters.next_if(char::is_ascii_digit).is_some() {}
            }
            ('/', Some('*'), _) => {
                characters.next();
                while characters
                    .next()
                    .is_some_and(|next| next != '*' || characters.next_if_eq(&'/').is_none())
                {
                }
            }
            // The end of an executable comment.
            ('*', Some('/'), next) if next != Some('*') => drop(characters.next()),
            ('-', Some('-'), Some('!'..)) if dialect.is_mysql() => {
                tokens.push(Token::Symbol(first));
            }
            ('#', ..) | ('-', Some('-'), _) => {
                while characters.next().is_some_and(|next| next != '\n') {}
            }
            ('`' | '"' | '\'', ..) => tokens.push(quoted_token(&mut characters, first, dialect)),
            _ if dialect.is_letter(first) => {
                let rest =
                    std::iter::from_fn(|| characters.next_if(|next| dialect.is_letter(*next)));
                let word: String = std::iter::once(first).chain(rest).collect();
                let is_number = word.bytes().all(|byte| byte.is_ascii_digit());
                tokens.push(if is_number {
                    Token::Number(word)
                } else {
                    Token::Word(word)
                });
            }
            _ if first.is_whitespace() => {}
            _ => tokens.push(Token::Symbol(first)),
        }
    }
    tokens
}

/// The unread tokens of a statement.
#[derive(Clone, Copy, Debug)]
pub struct Cursor<'a>(pub &'a [Token]);

impl<'a> Cursor<'a> {
    /// Reads the next token, if a condition holds for it.
    pub fn next_if(&mut self, holds: impl FnOnce(&Token) -> bool) -> Option<&'a Token> {
        let (first, rest) = self.0.split_first().filter(|(first, _)| holds(first))?;
        self.0 = rest;
        Some(first)
    }

    /// Skips one of some keywords, if it is next.
    pub fn take(&mut self, keywords: &str) -> bool {
        self.next_if(|token| token.is(keywords)).is_some()
    }

    /// Skips a sequence of keywords, if all of it is next.
    pub fn take_phrase(&mut self, phrase: &str) -> bool {
        let mut rest = *self;
        let is_next = phrase.split(' ').all(|keyword| rest.take(keyword));
        if is_next {
            *self = rest;
        }
        is_next
    }

    /// Skips a symbol, if it is next.
    pub fn take_symbol(&mut self, symbol: char) -> bool {
        self.next_if(|token| *token == Token::Symbol(symbol))
            .is_some()
    }

    /// Skips up to and including a sequence of keywords. Returns false, at the end, if it never follows.
    pub fn skip_past(&mut self, phrase: &str) -> bool {
        while !self.take_phrase(phrase) {
            if self.next_if(|_| true).is_none() {
                return false;
            }
        }
        true
    }

    /// Reads any token, and returns it if it is a name.
    pub fn name(&mut self) -> Option<String> {
        self.next_if(|_| true)?.name().map(str::to_owned)
    }

    /// As [`Self::name`], but it may be all digits, as a name after a dot may.
    pub fn name_or_number(&mut self) -> Option<&'a str> {
        match self.next_if(|_| true)? {
            Token::Number(name) => Some(name),
            token => token.name(),
        }
    }

    /// Reads the parts of a name such as `shop.orders`.
    pub fn qualified_name(&mut self) -> Option<Vec<&'a str>> {
        let mut parts = vec![self.name_or_number()?];
        while self.take_symbol('.') {
            parts.push(self.name_or_number()?);
        }
        Some(parts)
    }

    /// The tokens before one of some keywords, or all.
    #[must_use]
    pub fn before(self, keywords: &str) -> &'a [Token] {
        self.0
            .split(|token| token.is(keywords))
            .next()
            .unwrap_or_default()
    }

    /// The parts between the commas that are outside parentheses.
    #[must_use]
    pub fn list(self) -> Vec<Self> {
        let mut depth = 0_usize;
        let parts = self.0.split(|token| {
            match token {
                Token::Symbol('(') => depth += 1,
                Token::Symbol(')') => depth = depth.saturating_sub(1),
                _ => {}
            }
            depth == 0 && *token == Token::Symbol(',')
        });
        parts.map(Cursor).collect()
    }

    /// The items of a list in parentheses, or else these tokens as one item.
    #[must_use]
    pub fn items(mut self) -> Vec<Self> {
        if self.take_symbol('(') {
            self.list()
        } else {
            vec![self]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MYSQL: Dialect = Dialect::MySql { sql_mode: 0 };

    /// The MySQL manual, "Comments", and MariaDB's, "Comment Syntax".
    #[test]
    fn only_executable_comments_have_tokens() {
        for (sql, executed) in [
            ("SELECT /*! STRAIGHT_JOIN */ a", "SELECT STRAIGHT_JOIN a"),
            ("a /*!50110 KEY_BLOCK_SIZE=1024 */", "a KEY_BLOCK_SIZE=1024"),
            ("/*M!100100 SELECT 1 */", "SELECT 1"),
            ("SELECT 1 /* in-line */ + 1 # a\n-- b", "SELECT 1 + 1"),
        ] {
            for dialect in [MYSQL, Dialect::Unknown] {
                assert_eq!(split(sql, dialect), split(executed, dialect), "{sql}");
            }
        }
        assert_eq!(split("/*! DROP a */", Dialect::Oracle), []);
    }

    #[test]
    fn dashes_and_number_signs_depend_on_the_dialect() {
        assert_eq!(split("a--1", MYSQL), split("a - - 1", MYSQL));
        assert_eq!(split("a#b", MYSQL), [Token::Word("a".into())]);
        for dialect in [Dialect::Oracle, Dialect::Unknown] {
            assert_eq!(split("a#b--1", dialect), [Token::Word("a#b".into())]);
        }
    }

    #[test]
    fn quotes_depend_on_the_dialect_and_the_mode() {
        let mode = |sql_mode| Dialect::MySql { sql_mode };
        let text = |text: &str| Token::Literal(Some(text.into()));
        for (sql, dialect, expected) in [
            (r#""a""#, MYSQL, text("a")),
            (r#""a""#, mode(ANSI_QUOTES), Token::Quoted("a".into())),
            (r#""a""#, Dialect::Unknown, Token::Quoted("a".into())),
            ("'hel''lo'", MYSQL, text("hel'lo")),
            (r"'\'hello'", MYSQL, Token::Literal(None)),
            (r"'C:\'", mode(NO_BACKSLASH_ESCAPES), text(r"C:\")),
            (r"'C:\'", Dialect::Oracle, text(r"C:\")),
            ("''", mode(EMPTY_STRING_IS_NULL), Token::Literal(None)),
        ] {
            assert_eq!(split(sql, dialect), [expected], "{sql} in {dialect:?}");
        }
    }
}
