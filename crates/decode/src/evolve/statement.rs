//! The column changes in an `ALTER TABLE` statement of MySQL, MariaDB or Oracle.

use tidegate_change::spec::{ChangeKind, ColumnChange};

/// Words after `DROP` that start something other than a column.
const NOT_COLUMNS: [&str; 15] = [
    "check",
    "clustering",
    "columns",
    "constraint",
    "default",
    "foreign",
    "index",
    "key",
    "partition",
    "period",
    "primary",
    "subpartition",
    "supplemental",
    "system",
    "unique",
];

#[derive(Debug, PartialEq)]
enum Token {
    Word(String),
    Quoted(String),
    /// Punctuation, or `'` for a string literal.
    Mark(char),
}

/// The columns that a statement renames, drops or adds, in its order.
pub(super) fn column_changes(sql: &str) -> Vec<ColumnChange> {
    let tokens = tokenize(sql);
    let statements = tokens.split(|token| *token == Token::Mark(';'));
    statements
        .filter_map(|tokens| clauses(Tokens(tokens)))
        .flat_map(split_list)
        .flat_map(|clause| changes_of(clause).unwrap_or_default())
        .collect()
}

fn tokenize(mut sql: &str) -> Vec<Token> {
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
                '\'' => Token::Mark(first),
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
struct Tokens<'a>(&'a [Token]);

impl<'a> Tokens<'a> {
    /// Skips keywords if all of them follow.
    fn take(&mut self, words: &str) -> bool {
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

    fn take_mark(&mut self, mark: char) -> bool {
        let rest = self.0.strip_prefix(&[Token::Mark(mark)]);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn name(&mut self) -> Option<&'a str> {
        let (Token::Word(name) | Token::Quoted(name), rest) = self.0.split_first()? else {
            return None;
        };
        self.0 = rest;
        Some(name)
    }

    /// One name, or the first name of each item in parentheses.
    fn names(mut self) -> Vec<&'a str> {
        let items = match self.take_mark('(') {
            true => split_list(self),
            false => vec![self],
        };
        items.into_iter().filter_map(|mut own| own.name()).collect()
    }
}

/// What follows the table's name.
fn clauses(mut tokens: Tokens<'_>) -> Option<Tokens<'_>> {
    tokens.take("alter").then_some(())?;
    tokens.take("online");
    tokens.take("ignore");
    tokens.take("table").then_some(())?;
    tokens.take("if exists");
    tokens.name()?;
    while tokens.take_mark('.') {
        tokens.name()?;
    }
    tokens.take("nowait");
    if tokens.take("wait") {
        tokens.name()?;
    }
    Some(tokens)
}

/// Splits at the commas outside parentheses.
fn split_list(tokens: Tokens<'_>) -> Vec<Tokens<'_>> {
    let mut depth = 0;
    let items = tokens.0.split(|token| {
        depth += i32::from(*token == Token::Mark('(')) - i32::from(*token == Token::Mark(')'));
        depth == 0 && *token == Token::Mark(',')
    });
    items.map(Tokens).collect()
}

fn changes_of(mut clause: Tokens<'_>) -> Option<Vec<ColumnChange>> {
    let is_rename = clause.take("rename column");
    if is_rename || clause.take("change column") || clause.take("change") {
        clause.take("if exists");
        let from = clause.name()?;
        (!is_rename || clause.take("to")).then_some(())?;
        let to = clause.name()?;
        return (!from.eq_ignore_ascii_case(to)).then(|| vec![ColumnChange::new(from, Some(to))]);
    }
    let kind = if clause.take("add") {
        ChangeKind::Added
    } else if clause.take("drop unused") {
        return None;
    } else if clause.take("drop") || clause.take("set unused") {
        ChangeKind::Dropped
    } else {
        return None;
    };
    if !clause.take("column") && NOT_COLUMNS.iter().any(|word| clause.take(word)) {
        return None;
    }
    clause.take("if exists");
    clause.take("if not exists");
    let change = |name| ColumnChange {
        kind: kind.clone(),
        ..ColumnChange::new(name, None)
    };
    Some(clause.names().into_iter().map(change).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(sql: &str) -> String {
        let text = |change: &ColumnChange| match change.target() {
            Some(to) => format!("{}>{to}", change.name),
            None if change.kind == ChangeKind::Added => format!("+{}", change.name),
            None => format!("-{}", change.name),
        };
        let texts: Vec<_> = column_changes(sql).iter().map(text).collect();
        texts.join(" ")
    }

    #[test]
    fn column_clauses_are_found() {
        for (sql, expected) in [
            ("ALTER TABLE t RENAME COLUMN a TO b", "a>b"),
            (
                "/* x */ alter table `d`.`t` change `a``` b decimal(5,2), drop `key`, add c int",
                "a`>b -key +c",
            ),
            (r#"ALTER TABLE "S"."T" DROP (A, "b");"#, "-A -b"),
            ("ALTER TABLE t SET UNUSED COLUMN a", "-a"),
            ("ALTER TABLE t ADD (a NUMBER(5,2), b DATE)", "+a +b"),
            ("ALTER TABLE t DROP COLUMN IF EXISTS a", "-a"),
        ] {
            assert_eq!(changes(sql), expected, "{sql}");
        }
    }

    #[test]
    fn other_clauses_change_no_column() {
        for sql in [
            "ALTER TABLE t DROP PRIMARY KEY, DROP INDEX a, DROP FOREIGN KEY b, ADD KEY a (a, b)",
            "ALTER TABLE t CHANGE a a int COMMENT 'it''s \\', drop b'",
            "ALTER TABLE t ALTER COLUMN a DROP DEFAULT",
            "ALTER TABLE t RENAME TO u, RENAME INDEX a TO b",
            "ALTER TABLE t DROP UNUSED COLUMNS",
            "DROP TABLE t",
            "ALTER TABLE t DROP",
        ] {
            assert_eq!(changes(sql), "", "{sql}");
        }
    }
}
