//! The relations that a query names, found in its tokens, and the rewrites that depend on them.

use std::collections::HashMap;

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Location, Token};
use tidegate_change::Result;

use super::lexer::{STREAM, is_word, nesting};
use super::statement::Name;
use super::tokens::Tokens;
use super::{Fragment, quote_name, quote_text};

/// The hidden column of a file source, and the argument that asks for it.
pub(crate) const METADATA: &str = "_metadata";
/// The field of that column which some sources cannot provide.
pub(crate) const MODIFICATION_TIME: &str = "file_modification_time";

/// The keywords that end a `FROM` clause.
const AFTER_FROM: [&str; 11] = [
    "WHERE",
    "GROUP",
    "HAVING",
    "QUALIFY",
    "WINDOW",
    "ORDER",
    "LIMIT",
    "UNION",
    "EXCEPT",
    "INTERSECT",
    "VIEW",
];

/// A table, view or table function in a `FROM` clause. Positions count [`Tokens`].
struct Reference {
    name: Name,
    start: usize,
    /// The position after the name.
    end: usize,
    /// The position of its `SELECT`.
    select: usize,
}

/// What the tokens between one pair of brackets are part of.
#[derive(Clone, Copy, Default)]
struct Level {
    select: Option<usize>,
    is_select_list: bool,
    is_from: bool,
}

struct Outline<'a> {
    tokens: Tokens<'a>,
    /// The level of each token.
    levels: Vec<Level>,
    references: Vec<Reference>,
}

impl<'a> Outline<'a> {
    fn of(fragment: &'a Fragment) -> Self {
        let tokens = Tokens::of(&fragment.0);
        let (mut levels, mut references) = (Vec::new(), Vec::new());
        let (mut outer, mut level, mut expects_table) = (Vec::new(), Level::default(), false);
        for position in 0..tokens.len() {
            let (token, is_table) = (tokens.get(position), std::mem::take(&mut expects_table));
            let is_keyword =
                |word| is_word(token, word) && *tokens.before(position) != Token::Period;
            if nesting(token) > 0 {
                outer.push(level);
                (level.is_select_list, level.is_from) = (false, is_table);
                expects_table = is_table;
            } else if nesting(token) < 0 {
                level = outer.pop().unwrap_or_default();
            } else if is_keyword("SELECT") {
                (level.select, level.is_select_list, level.is_from) = (Some(position), true, false);
            } else if is_keyword("FROM") && level.is_select_list {
                expects_table = !is_word(tokens.before(position), "DISTINCT");
                (level.is_select_list, level.is_from) = (!expects_table, expects_table);
            } else if level.is_from && (is_keyword("JOIN") || *token == Token::Comma) {
                expects_table = true;
            } else if is_table && ["WITH", "VALUES", "LATERAL"].into_iter().any(is_keyword) {
                level.is_from = !is_keyword("WITH");
            } else if is_table && let Some(select) = level.select {
                let (name, end) = tokens.name(position);
                references.push(Reference {
                    name: name.into_iter().skip_while(|own| own == STREAM).collect(),
                    start: position,
                    end,
                    select,
                });
            } else if AFTER_FROM.into_iter().any(is_keyword) {
                level.is_from = false;
            }
            levels.push(level);
        }
        Self {
            tokens,
            levels,
            references,
        }
    }

    fn is_call(&self, reference: &Reference, functions: &[&str]) -> bool {
        let name = reference.name.join(".").to_ascii_lowercase();
        *self.tokens.get(reference.end) == Token::LParen && functions.contains(&name.as_str())
    }

    /// The positions of the tokens that belong to a `SELECT`, and not to one of its subqueries.
    fn positions(&self, select: usize) -> impl Iterator<Item = usize> {
        (select..self.levels.len()).filter(move |own| self.levels[*own].select == Some(select))
    }

    /// The edits that give a file source the column `_metadata`, and keep it out of `*`.
    fn metadata_edits(&self, source: &Reference) -> Vec<(usize, usize, String)> {
        let (tokens, mut edits) = (&self.tokens, Vec::new());
        let is_name = |position, name| tokens.is_name(position, name);
        let mut is_used = false;
        let close = tokens.closing(source.end);
        let alias = close + 1 + usize::from(is_word(tokens.get(close + 1), "AS"));
        for position in self.positions(source.select) {
            let is_star = self.levels[position].is_select_list
                && *tokens.get(position) == Token::Mul
                && [",", "FROM", "EXCEPT"]
                    .iter()
                    .any(|own| tokens.is_at(position + 1, own));
            let is_of_source = || {
                let qualifier = tokens.name(position.saturating_sub(2)).0.concat();
                *tokens.before(position) != Token::Period || tokens.is_name(alias, &qualifier)
            };
            if tokens.is_at(position, "input_file_name ( )") {
                edits.push((position, 3, format!("{METADATA}.file_path")));
                is_used = true;
            } else if is_name(position, METADATA) {
                is_used |= !is_word(tokens.before(position), "AS");
            } else if is_star && is_of_source() && !tokens.is_at(position + 1, "EXCEPT (") {
                edits.push((position, 1, format!("* EXCEPT ({METADATA})")));
            } else if is_star && is_of_source() {
                let mut excepted = position + 2..tokens.closing(position + 2);
                if !excepted.any(|own| is_name(own, METADATA)) {
                    edits.push((position + 2, 1, format!("({METADATA}, ")));
                }
            }
        }
        let needs_time = (0..tokens.len()).any(|own| is_name(own, MODIFICATION_TIME));
        let wanted = quote_text(if needs_time { MODIFICATION_TIME } else { "" });
        edits.push((close, 1, format!(", {METADATA} => {wanted})")));
        if is_used { edits } else { Vec::new() }
    }
}

/// A function call in a query or an expression.
pub(crate) struct Call {
    pub(crate) name: String,
    pub(crate) start: Location,
    /// For a table function, the whole call.
    pub(crate) relation: Option<Fragment>,
}

impl Fragment {
    /// Removes the parentheses of `FROM (name)`.
    pub(super) fn without_table_brackets(self) -> Result<Self> {
        let outline = Outline::of(&self);
        let is_enclosed = |own: &&Reference| {
            *outline.tokens.before(own.start) == Token::LParen
                && *outline.tokens.get(own.end) == Token::RParen
                // After a comma, it may be a row of `VALUES`.
                && *outline.tokens.before(own.start - 1) != Token::Comma
        };
        let brackets = outline
            .references
            .iter()
            .filter(is_enclosed)
            .flat_map(|own| [own.start - 1, own.end]);
        outline.tokens.edited(
            brackets
                .map(|position| (position, 1, " ".to_owned()))
                .collect(),
        )
    }

    /// The names of the tables and views that the query reads.
    pub(crate) fn tables(&self) -> Vec<Name> {
        let outline = Outline::of(self);
        let tokens = &outline.tokens;
        let is_cte = |name: &str| {
            let mut definitions = (0..tokens.len()).filter(|own| tokens.is_at(own + 1, "AS ("));
            definitions.any(|own| tokens.is_name(own, name))
        };
        let name = |reference: &Reference| match tokens.get(reference.end + 1) {
            Token::SingleQuotedString(text) if outline.is_call(reference, &["table_changes"]) => {
                Some(text.split('.').map(|own| own.replace('`', "")).collect())
            }
            _ if *tokens.get(reference.end) == Token::LParen => None,
            _ => Some(reference.name.clone()).filter(|name| !is_cte(&name.join("."))),
        };
        outline.references.iter().filter_map(name).collect()
    }

    /// A query of all rows of each table, view and table function that an expression reads.
    pub(crate) fn relations(&self) -> Result<Vec<Self>> {
        let tables = self.tables().into_iter().map(|name| {
            let parts: Vec<_> = name.iter().map(|part| quote_name(part)).collect();
            Self::of(&parts.join("."))
        });
        let functions = self
            .calls()
            .into_iter()
            .filter_map(|call| call.relation.map(Ok));
        let relations = tables.chain(functions);
        relations
            .map(|relation| relation?.between("SELECT 1 FROM ", ""))
            .collect()
    }

    /// The calls of table functions, and of other functions whose name is not a keyword.
    pub(crate) fn calls(&self) -> Vec<Call> {
        let outline = Outline::of(self);
        let tokens = &outline.tokens;
        let relations: HashMap<_, _> = outline
            .references
            .iter()
            .map(|own| (own.end, own))
            .collect();
        let mut calls = Vec::new();
        for position in (0..tokens.len()).filter(|own| tokens.is_at(own + 1, "(")) {
            let Token::Word(word) = tokens.get(position) else {
                continue;
            };
            let close = tokens.closing(position + 1);
            // The same shape names the columns of an alias or a CTE.
            let is_alias = match tokens.before(position) {
                Token::Word(own) => [Keyword::AS, Keyword::NoKeyword].contains(&own.keyword),
                other => *other == Token::RParen,
            } || tokens.is_at(close + 1, "AS (");
            let relation = relations.get(&(position + 1));
            if relation.is_some() || (word.keyword == Keyword::NoKeyword && !is_alias) {
                calls.push(Call {
                    name: word.value.to_ascii_lowercase(),
                    start: tokens.location(position),
                    relation: relation.map(|_| tokens.fragment(position, close + 1)),
                });
            }
        }
        calls
    }

    /// Rewrites ``json.`path` ``, `_metadata` and `input_file_name()` in terms of `read_files`.
    pub(crate) fn with_file_sources(&self) -> Result<Self> {
        let outline = Outline::of(self);
        let direct = outline.references.iter().filter_map(|reference| {
            let [format, path] = reference.name.as_slice() else {
                return None;
            };
            let is_format = ["avro", "json", "orc", "parquet", "text", "xml"]
                .contains(&format.to_lowercase().as_str());
            let is_path = !path
                .chars()
                .all(|own| own.is_ascii_alphanumeric() || own == '_');
            let call = format!("read_files({}, format => '{format}')", quote_text(path));
            (is_format && is_path).then_some((reference.end - 3, 3, call))
        });
        let direct = outline.tokens.edited(direct.collect())?;
        let outline = Outline::of(&direct);
        let sources = outline.references.iter();
        let mut sources: Vec<_> = sources
            .filter(|own| outline.is_call(own, &["read_files", "cloud_files"]))
            .collect();
        sources.sort_by_key(|own| (own.select, own.start));
        sources.dedup_by_key(|own| own.select);
        let edits = sources.iter().flat_map(|own| outline.metadata_edits(own));
        outline.tokens.edited(edits.collect())
    }
}
