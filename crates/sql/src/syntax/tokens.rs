//! Rewrites of tokens that need no syntax tree.

use std::collections::BTreeMap;

use datafusion::sql::sqlparser::tokenizer::{Location, Token, TokenWithSpan};
use tidegate_change::Result;

use super::Fragment;
use super::lexer::{is_word, nesting};
use super::statement::Name;
use crate::error::{at, unsupported};

const UNITS: [&str; 7] = [
    "microsecond",
    "millisecond",
    "second",
    "minute",
    "hour",
    "day",
    "week",
];

/// The tokens of a fragment, numbered without the spaces between them.
pub(super) struct Tokens<'a> {
    all: &'a [TokenWithSpan],
    indexes: Vec<usize>,
}

impl<'a> Tokens<'a> {
    pub(super) fn of(all: &'a [TokenWithSpan]) -> Self {
        let indexes = (0..all.len()).filter(|own| !matches!(all[*own].token, Token::Whitespace(_)));
        Self {
            all,
            indexes: indexes.collect(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.indexes.len()
    }

    pub(super) fn get(&self, position: usize) -> &'a Token {
        let index = self.indexes.get(position);
        index.map_or(&Token::EOF, |index| &self.all[*index].token)
    }

    pub(super) fn before(&self, position: usize) -> &'a Token {
        self.get(position.wrapping_sub(1))
    }

    pub(super) fn location(&self, position: usize) -> Location {
        let index = self.indexes.get(position);
        index.map_or_else(Location::empty, |index| self.all[*index].span.start)
    }

    /// Whether these space-separated keywords and symbols start here.
    pub(super) fn is_at(&self, position: usize, words: &str) -> bool {
        (position..)
            .zip(words.split(' '))
            .all(|(own, word)| match self.get(own) {
                token @ Token::Word(_) => is_word(token, word),
                Token::SingleQuotedString(_) | Token::Number(..) => false,
                symbol => symbol.to_string() == word,
            })
    }

    /// Whether this name is here, with or without quotes.
    pub(super) fn is_name(&self, position: usize, name: &str) -> bool {
        matches!(self.get(position), Token::Word(word) if word.value.eq_ignore_ascii_case(name))
    }

    /// The dotted name that starts here, and the position after it.
    pub(super) fn name(&self, mut position: usize) -> (Name, usize) {
        let mut name = Vec::new();
        while let Token::Word(word) = self.get(position) {
            name.push(word.value.clone());
            if *self.get(position + 1) != Token::Period {
                return (name, position + 1);
            }
            position += 2;
        }
        (name, position)
    }

    /// The position of the bracket that closes this one.
    pub(super) fn closing(&self, open: usize) -> usize {
        let mut depth = 0;
        let close = (open..self.len()).find(|own| {
            depth += nesting(self.get(*own));
            depth == 0
        });
        close.unwrap_or_else(|| self.len())
    }

    fn index(&self, position: usize) -> usize {
        self.indexes
            .get(position)
            .copied()
            .unwrap_or(self.all.len())
    }

    pub(super) fn fragment(&self, start: usize, end: usize) -> Fragment {
        Fragment(self.all[self.index(start)..self.index(end)].to_vec())
    }

    /// Applies edits that do not overlap: a position, the number of tokens to replace, and their replacement.
    pub(super) fn edited(&self, mut edits: Vec<(usize, usize, String)>) -> Result<Fragment> {
        edits.sort();
        let (mut tokens, mut copied) = (Vec::with_capacity(self.all.len()), 0);
        for (position, count, text) in edits {
            let start = self.index(position).max(copied);
            tokens.extend_from_slice(&self.all[copied..start]);
            let mut new = Fragment::of(&text)?.0;
            if let Some(old) = self.all.get(start) {
                new.iter_mut().for_each(|token| token.span = old.span);
            }
            tokens.append(&mut new);
            copied = (self.index(position + count - 1) + 1).clamp(start, self.all.len());
        }
        tokens.extend_from_slice(&self.all[copied..]);
        Ok(Fragment(tokens))
    }

    /// The end of `WATERMARK column DELAY OF INTERVAL ...`, if that starts here.
    fn watermark_end(&self, start: usize) -> Option<usize> {
        if !self.is_at(start, "WATERMARK") {
            return None;
        }
        let mut rest = (start + 1..self.len()).take_while(|own| !self.is_at(*own, "WATERMARK"));
        let mut end = rest.find(|own| self.is_at(*own, "DELAY OF INTERVAL"))? + 3;
        let is_part = |token: &Token| match token {
            Token::Word(word) => UNITS.contains(&word.value.to_lowercase().trim_end_matches('s')),
            other => matches!(other, Token::Number(..) | Token::SingleQuotedString(_)),
        };
        while is_part(self.get(end)) {
            end += 1;
        }
        Some(end)
    }

    /// sqlparser allows no dots in `* EXCEPT (...)`, so each qualified name becomes one quoted name.
    fn qualified_exceptions(&self, star: usize) -> Vec<(usize, usize, String)> {
        let starts = (star + 3..self.closing(star + 2))
            .filter(|own| matches!(self.before(*own), Token::LParen | Token::Comma));
        let edit = |start| {
            let (mut name, end) = self.name(start);
            let is_qualified = name.len() > 1;
            if is_qualified
                && *self.before(star) == Token::Period
                && self.is_name(star.wrapping_sub(2), &name[0])
            {
                name.remove(0);
            }
            is_qualified.then(|| (start, end - start, super::quote_name(&name.join("."))))
        };
        starts.filter_map(edit).collect()
    }

    /// Spark allows `WITH name (query)`, so this inserts each missing `AS` in the list that starts here.
    fn missing_as(&self, with: usize) -> Vec<(usize, usize, String)> {
        let starts_query = |open: usize| {
            ["( SELECT", "( WITH", "( VALUES", "( FROM", "( ("]
                .iter()
                .any(|start| self.is_at(open, start))
        };
        let (mut edits, mut name) = (Vec::new(), with + 1);
        // `WITH VERSION (query)` belongs to a snapshot flow.
        while matches!(self.get(name), Token::Word(_)) && !self.is_at(name, "VERSION") {
            let mut open = name + 1;
            if self.is_at(open, "(") && !starts_query(open) {
                open = self.closing(open) + 1;
            }
            if starts_query(open) {
                edits.push((open, 1, " AS (".to_owned()));
            } else if self.is_at(open, "AS (") {
                open += 1;
            } else {
                break;
            }
            let close = self.closing(open);
            if !self.is_at(close + 1, ",") {
                break;
            }
            name = close + 2;
        }
        edits
    }

    /// The name in `IDENTIFIER('a' || 'b')`.
    fn constant_name(&self, open: usize) -> Result<String> {
        let parts = (open + 1..self.closing(open)).map(|own| match self.get(own) {
            Token::SingleQuotedString(text) => Ok(text.as_str()),
            Token::StringConcat => Ok(""),
            _ => Err(at(
                self.location(own),
                unsupported("IDENTIFIER with anything but strings and ||")
                    .with_hint("write the name with ${key}, and pass --conf key=value"),
            )),
        });
        parts.collect()
    }
}

/// Resolves `IDENTIFIER(...)` and qualified exceptions, completes CTEs, and removes `WATERMARK` clauses. A watermark allows Spark
/// to drop late rows in order to bound its state. Flows keep their state in the table, and drop none.
pub(super) fn simplified(statement: &[TokenWithSpan]) -> Result<Fragment> {
    let (tokens, mut edits) = (Tokens::of(statement), Vec::new());
    for position in 0..tokens.len() {
        if let Some(end) = tokens.watermark_end(position) {
            edits.push((position, end - position, " ".to_owned()));
        } else if *tokens.get(position) == Token::Mul && tokens.is_at(position + 1, "EXCEPT (") {
            edits.extend(tokens.qualified_exceptions(position));
        } else if tokens.is_at(position, "WITH") {
            edits.extend(tokens.missing_as(position));
        } else if tokens.is_at(position, "IDENTIFIER (")
            && matches!(tokens.get(position + 2), Token::SingleQuotedString(_))
        {
            let count = tokens.closing(position + 1) + 1 - position;
            edits.push((position, count, tokens.constant_name(position + 1)?));
        }
    }
    tokens.edited(edits)
}

impl Fragment {
    /// Where these space-separated keywords and symbols occur in a text.
    pub(crate) fn find_all<'a>(
        text: &str,
        line_offset: u64,
        phrases: impl Iterator<Item = &'a str>,
    ) -> Result<Vec<(Location, &'a str)>> {
        let all = super::lexer::tokenize(text, line_offset)?;
        let (tokens, mut found) = (Tokens::of(&all), Vec::new());
        for phrase in phrases {
            let starts = (0..tokens.len()).filter(|own| tokens.is_at(*own, phrase));
            found.extend(starts.map(|own| (tokens.location(own), phrase)));
        }
        Ok(found)
    }

    /// The text, with the names that `rename` changes.
    pub(crate) fn to_renamed_sql(&self, rename: fn(&str) -> String) -> String {
        let mut renamed = self.clone();
        for token in &mut renamed.0 {
            if let Token::Word(word) = &mut token.token {
                word.value = rename(&word.value);
            }
        }
        renamed.to_sql()
    }

    /// Adds items to the select list of a query that starts with `SELECT *`.
    pub(crate) fn with_items(&self, items: &[String]) -> Result<Self> {
        let text = format!("*, {}", items.join(", "));
        Tokens::of(&self.0).edited(vec![(1, 1, text)])
    }

    /// Makes a `WITH` clause visible to the subqueries of an expression.
    pub(super) fn with_ctes(&self, with: &Self) -> Result<Self> {
        let (tokens, mut edits, mut position) = (Tokens::of(&self.0), Vec::new(), 0);
        while position < tokens.len() {
            if tokens.is_at(position, "( SELECT") {
                edits.push((position, 1, format!("({} ", with.to_sql())));
                position = tokens.closing(position);
            }
            position += 1;
        }
        tokens.edited(edits)
    }

    /// Replaces calls without arguments, such as `current_user()`, by the text that `value` gives.
    pub(crate) fn with_constants(&self, value: &dyn Fn(&str) -> Option<String>) -> Result<Self> {
        let tokens = Tokens::of(&self.0);
        let edit = |position| match tokens.get(position) {
            Token::Word(word) if tokens.is_at(position + 1, "( )") => {
                Some((position, 3, value(&word.value.to_ascii_lowercase())?))
            }
            _ => None,
        };
        tokens.edited((0..tokens.len()).filter_map(edit).collect())
    }

    /// Replaces variables by their values. Also returns those written without `session.`, which a column would hide.
    pub(crate) fn with_variables(
        &self,
        values: &BTreeMap<String, String>,
    ) -> Result<(Self, Vec<String>)> {
        let (tokens, mut edits, mut bare) = (Tokens::of(&self.0), Vec::new(), Vec::new());
        for position in (0..tokens.len()).filter(|_| !values.is_empty()) {
            let before = tokens.before(position);
            if *before == Token::Period
                || ["AS", "FROM", "JOIN"]
                    .iter()
                    .any(|own| is_word(before, own))
            {
                continue;
            }
            let (name, end) = tokens.name(position);
            let name = name.join(".").to_ascii_lowercase();
            let own = name.strip_prefix("system.").unwrap_or(&name);
            let own = own.strip_prefix("session.").unwrap_or(own);
            let Some(value) = values.get(own).filter(|_| !tokens.is_at(end, "(")) else {
                continue;
            };
            let is_item = (is_word(before, "SELECT") || *before == Token::Comma)
                && [",", "FROM", "EOF"]
                    .iter()
                    .any(|next| tokens.is_at(end, next))
                && (0..position)
                    .map(|own| nesting(tokens.get(own)))
                    .sum::<i32>()
                    == 0
                && !(0..position).any(|own| tokens.is_at(own, "FROM"));
            let text = match is_item {
                true => format!("{value} AS {}", super::quote_name(own)),
                false => value.clone(),
            };
            edits.push((position, end - position, text));
            bare.extend((own == name).then(|| name.clone()));
        }
        Ok((tokens.edited(edits)?, bare))
    }

    /// Whether the query gives this name to a column of its own.
    pub(crate) fn has_alias(&self, name: &str) -> bool {
        let tokens = Tokens::of(&self.0);
        (0..tokens.len()).any(|own| tokens.is_at(own, "AS") && tokens.is_name(own + 1, name))
    }
}
