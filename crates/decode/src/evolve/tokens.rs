//! The tokens of a DDL statement of MySQL, MariaDB or Oracle.

#[derive(Debug, PartialEq)]
pub(super) enum Token {
    Word(String),
    Quoted(String),
    /// A string literal.
    Text(String),
    Mark(char),
}

pub(super) fn tokenize(mut sql: &str) -> Vec<Token> {
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$' | '#');
    let mut tokens = Vec::new();
    while let Some(first) = sql.chars().next() {
        let (_, rest) = sql.split_at(first.len_utf8());
        sql = if let Some(comment) = sql.strip_prefix("/*") {
            comment.split_once("*/").map_or("", |(_, rest)| rest)
        } else if sql.starts_with("--") || first == '#' {
            sql.split_once('\n').map_or("", |(_, rest)| rest)
        } else if matches!(first, '`' | '"' | '\'') {
            let (text, rest) = quoted(rest, first);
            tokens.push(match first {
                '\'' => Token::Text(text),
                _ => Token::Quoted(text),
            });
            rest
        } else if is_word(first) {
            let (word, rest) = sql.split_at(sql.find(|c| !is_word(c)).unwrap_or(sql.len()));
            tokens.push(Token::Word(word.to_owned()));
            rest
        } else {
            tokens.extend((!first.is_whitespace()).then_some(Token::Mark(first)));
            rest
        };
    }
    tokens
}

/// The text up to the closing quote, and what follows it.
fn quoted(sql: &str, quote: char) -> (String, &str) {
    let (mut text, mut chars) = (String::new(), sql.chars());
    while let Some(c) = chars.next() {
        let is_escape = c == '\\' && quote != '`';
        if is_escape || (c == quote && chars.as_str().starts_with(quote)) {
            text.extend(is_escape.then_some(c));
            text.extend(chars.next());
        } else if c == quote {
            break;
        } else {
            text.push(c);
        }
    }
    (text, chars.as_str())
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Tokens<'a>(pub(super) &'a [Token]);

impl<'a> Tokens<'a> {
    /// Skips keywords if all of them follow.
    pub(super) fn take(&mut self, words: &str) -> bool {
        let mut rest = self.0;
        for word in words.split(' ') {
            match rest.split_first() {
                Some((Token::Word(own), next)) if own.eq_ignore_ascii_case(word) => rest = next,
                _ => return false,
            }
        }
        self.0 = rest;
        true
    }

    pub(super) fn take_mark(&mut self, mark: char) -> bool {
        let rest = self.0.strip_prefix(&[Token::Mark(mark)]);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    pub(super) fn name(&mut self) -> Option<&'a str> {
        let (Token::Word(name) | Token::Quoted(name), rest) = self.0.split_first()? else {
            return None;
        };
        self.0 = rest;
        Some(name)
    }

    /// The parts of a name such as `shop.orders`.
    pub(super) fn qualified_name(&mut self) -> Option<Vec<&'a str>> {
        let mut parts = vec![self.name()?];
        while self.take_mark('.') {
            parts.push(self.name()?);
        }
        Some(parts)
    }

    /// Skips up to and including keywords; false if they never follow.
    pub(super) fn skip_past(&mut self, words: &str) -> bool {
        while !self.take(words) {
            let Some((_, rest)) = self.0.split_first() else {
                return false;
            };
            self.0 = rest;
        }
        true
    }

    /// The items in parentheses, or else these tokens as one item.
    pub(super) fn items(mut self) -> Vec<Self> {
        match self.take_mark('(') {
            true => split_list(self),
            false => vec![self],
        }
    }
}

/// Splits at the commas outside parentheses.
pub(super) fn split_list(tokens: Tokens<'_>) -> Vec<Tokens<'_>> {
    let mut depth = 0;
    let items = tokens.0.split(|token| {
        depth += i32::from(*token == Token::Mark('(')) - i32::from(*token == Token::Mark(')'));
        depth == 0 && *token == Token::Mark(',')
    });
    items.map(Tokens).collect()
}
