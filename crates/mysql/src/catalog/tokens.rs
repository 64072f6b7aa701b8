//! Splits a statement into words, as far as finding its tables and columns needs.

use std::iter::Peekable;
use std::str::Chars;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    Word(String),
    /// A name in backticks, or in double quotes under `ANSI_QUOTES`.
    Quoted(String),
    /// A string, with its text if that is ASCII without escapes.
    Literal(Option<String>),
    /// Digits.
    Number(String),
    Symbol(char),
}

impl Token {
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Word(name) | Self::Quoted(name) => Some(name),
            Self::Literal(_) | Self::Number(_) | Self::Symbol(_) => None,
        }
    }

    /// Whether it is one of some keywords, which spaces separate.
    pub(super) fn is(&self, keywords: &str) -> bool {
        matches!(self, Self::Word(word) if keywords.split(' ').any(|own| own.eq_ignore_ascii_case(word)))
    }
}

fn is_letter(character: &char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '$') || !character.is_ascii()
}

fn quoted(characters: &mut Peekable<Chars<'_>>, quote: char, has_escapes: bool) -> String {
    let mut text = String::new();
    while let Some(character) = characters.next() {
        match character {
            '\\' if has_escapes => text.extend(characters.next()),
            _ if character == quote && characters.next_if_eq(&quote).is_none() => break,
            _ => text.push(character),
        }
    }
    text
}

/// The server runs what is in a comment like `/*!80000 … */`, and removes the `!` from those that it skips.
pub(super) fn split(sql: &str, sql_mode: u64) -> Vec<Token> {
    let (has_ansi_quotes, has_escapes) = (sql_mode & 1 << 2 != 0, sql_mode & 1 << 20 == 0);
    let (mut characters, mut tokens) = (sql.chars().peekable(), Vec::new());
    while let Some(first) = characters.next() {
        let mut ahead = characters.clone();
        match (first, ahead.next(), ahead.next()) {
            ('/', Some('*'), Some(mark))
                if mark == '!' || (mark == 'M' && ahead.next() == Some('!')) =>
            {
                characters = ahead;
                while characters.next_if(char::is_ascii_digit).is_some() {}
            }
            ('/', Some('*'), _) => {
                characters.next();
                while characters
                    .next()
                    .is_some_and(|own| own != '*' || characters.next_if_eq(&'/').is_none())
                {
                }
            }
            ('*', Some('/'), next) if next != Some('*') => drop(characters.next()),
            ('#', ..) | ('-', Some('-'), None | Some('\0'..=' ')) => {
                while characters.next().is_some_and(|own| own != '\n') {}
            }
            ('`', ..) => tokens.push(Token::Quoted(quoted(&mut characters, first, false))),
            ('"', ..) if has_ansi_quotes => {
                tokens.push(Token::Quoted(quoted(&mut characters, first, false)));
            }
            ('"' | '\'', ..) => {
                let raw = quoted(&mut characters.clone(), first, false);
                let text = quoted(&mut characters, first, has_escapes);
                // MariaDB's `EMPTY_STRING_IS_NULL`.
                let may_be_null = text.is_empty() && sql_mode & 1 << 32 != 0;
                tokens.push(Token::Literal(
                    (!may_be_null && text == raw && text.is_ascii()).then_some(text),
                ));
            }
            _ if first.is_ascii_whitespace() => {}
            _ if is_letter(&first) => {
                let rest = std::iter::from_fn(|| characters.next_if(is_letter));
                let word: String = std::iter::once(first).chain(rest).collect();
                let is_number = word.bytes().all(|byte| byte.is_ascii_digit());
                tokens.push(if is_number {
                    Token::Number(word)
                } else {
                    Token::Word(word)
                });
            }
            _ => tokens.push(Token::Symbol(first)),
        }
    }
    tokens
}

/// The parts between the commas that are outside parentheses.
pub(super) fn list(tokens: &[Token]) -> Vec<&[Token]> {
    let mut depth = 0_usize;
    let parts = tokens.split(|token| {
        match token {
            Token::Symbol('(') => depth += 1,
            Token::Symbol(')') => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0 && *token == Token::Symbol(',')
    });
    parts.collect()
}

/// The unread tokens of a statement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor<'a>(pub(super) &'a [Token]);

impl<'a> Cursor<'a> {
    pub(super) fn next_if(&mut self, holds: impl FnOnce(&Token) -> bool) -> Option<&'a Token> {
        let (first, rest) = self.0.split_first().filter(|(first, _)| holds(first))?;
        self.0 = rest;
        Some(first)
    }

    /// Skips one of some keywords, if it is next.
    pub(super) fn take(&mut self, keywords: &str) -> bool {
        self.next_if(|token| token.is(keywords)).is_some()
    }

    pub(super) fn take_symbol(&mut self, symbol: char) -> bool {
        self.next_if(|token| *token == Token::Symbol(symbol))
            .is_some()
    }

    pub(super) fn name(&mut self) -> Option<String> {
        self.next_if(|_| true)?.name().map(str::to_owned)
    }

    /// A name after a dot, which may be all digits.
    pub(super) fn qualified_name(&mut self) -> Option<String> {
        match self.next_if(|_| true)? {
            Token::Number(name) => Some(name.clone()),
            token => token.name().map(str::to_owned),
        }
    }

    /// The tokens before a keyword, or all.
    pub(super) fn before(self, keywords: &str) -> &'a [Token] {
        self.0
            .split(|token| token.is(keywords))
            .next()
            .unwrap_or_default()
    }
}
