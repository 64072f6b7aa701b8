//! Text to tokens. Forms that sqlparser cannot parse inside a query are replaced by equivalents that it can.

use std::collections::VecDeque;

use datafusion::sql::sqlparser::keywords::{Keyword, RESERVED_FOR_TABLE_ALIAS};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Whitespace};
use tidegate_change::Result;
use tidegate_expression::spark::syntax;

use crate::error::{at, invalid};

/// `STREAM(name)` and `STREAM name` become `__stream__.name`.
pub(crate) const STREAM: &str = "__stream__";
/// The subquery `(DESCRIBE HISTORY name)` reads `__history__.name`.
pub(crate) const HISTORY: &str = "__history__";

/// Planning recurses over expressions and plans, so their depth is bounded: tokens of one operator chain, and
/// queries and joins of one statement.
const CHAIN_TOKENS_MAX: usize = 2_000;
const QUERIES_MAX: usize = 500;
/// Planning takes about 3 KiB for each value of a `VALUES` list, outside the memory of statements.
const VALUES_MAX: usize = 100_000;

pub(super) fn raw_tokens(text: &str) -> Result<Vec<TokenWithSpan>> {
    let tokens = syntax::tokenize(text);
    tokens.map_err(|error| at(error.location, invalid(error.message.to_lowercase())))
}

pub(super) fn tokenize(text: &str, line_offset: u64) -> Result<Vec<TokenWithSpan>> {
    let mut rest = VecDeque::from(raw_tokens(text)?);
    let mut tokens = Vec::with_capacity(rest.len());
    let (mut parameters, mut expects_table) = (0, false);
    while let Some(TokenWithSpan { token, mut span }) = rest.pop_front() {
        span.start.line = span.start.line.saturating_add(line_offset);
        span.end.line = span.end.line.saturating_add(line_offset);
        let mut push = |token| tokens.push(TokenWithSpan::new(token, span));
        if matches!(token, Token::Whitespace(_)) {
            push(Token::Whitespace(Whitespace::Space));
            continue;
        }
        let is_table = std::mem::replace(
            &mut expects_table,
            is_word(&token, "FROM") || is_word(&token, "JOIN"),
        );
        match token {
            Token::DoubleQuotedString(text) => push(Token::SingleQuotedString(text)),
            Token::Placeholder(text) if text == "?" => {
                parameters += 1;
                push(Token::Placeholder(format!("${parameters}")));
            }
            Token::LParen if take_history(&mut rest) => {
                raw_tokens(&format!("(SELECT * FROM {HISTORY}."))?
                    .into_iter()
                    .for_each(|t| push(t.token));
            }
            Token::AtSign => match take_version(&mut rest) {
                Some(version) => raw_tokens(&format!(" VERSION AS OF {version}"))?
                    .into_iter()
                    .for_each(|t| push(t.token)),
                None => push(token),
            },
            _ if is_table && is_word(&token, "STREAM") && open_stream(&mut rest) => {
                push(Token::make_word(STREAM, None));
                push(Token::Period);
            }
            _ => push(token),
        }
    }
    check_depth(&tokens)?;
    check_values(&tokens)?;
    Ok(tokens)
}

pub(super) fn is_word(token: &Token, word: &str) -> bool {
    matches!(token, Token::Word(own) if own.quote_style.is_none() && own.value.eq_ignore_ascii_case(word))
}

/// Takes `DESCRIBE HISTORY`, up to the name that follows.
fn take_history(rest: &mut VecDeque<TokenWithSpan>) -> bool {
    let tokens = rest.iter().map(|token| &token.token).enumerate();
    let next: Vec<_> = tokens
        .filter(|(_, token)| !matches!(token, Token::Whitespace(_)))
        .take(3)
        .collect();
    let [(_, first), (_, second), (name, _)] = next[..] else {
        return false;
    };
    let is_history =
        (is_word(first, "DESCRIBE") || is_word(first, "DESC")) && is_word(second, "HISTORY");
    if is_history {
        rest.drain(..name);
    }
    is_history
}

/// The number of `table@v12`.
fn take_version(rest: &mut VecDeque<TokenWithSpan>) -> Option<u64> {
    let version = rest
        .front()?
        .token
        .to_string()
        .strip_prefix(['v', 'V'])?
        .parse()
        .ok()?;
    rest.pop_front();
    Some(version)
}

/// Removes what separates `STREAM` from its relation. Returns false if `stream` is itself the table's name.
fn open_stream(rest: &mut VecDeque<TokenWithSpan>) -> bool {
    let is_space = |token: &TokenWithSpan| matches!(token.token, Token::Whitespace(_));
    let Some(first) = rest.iter().position(|token| !is_space(token)) else {
        return false;
    };
    match &rest[first].token {
        Token::Word(word)
            if word.keyword != Keyword::AS && !RESERVED_FOR_TABLE_ALIAS.contains(&word.keyword) => {
        }
        Token::LParen => {
            let mut depth = 0;
            let close = rest.iter_mut().skip(first).find(|token| {
                depth += nesting(&token.token);
                depth == 0
            });
            let Some(close) = close else { return false };
            close.token = Token::Whitespace(Whitespace::Space);
            rest.remove(first);
        }
        _ => return false,
    }
    while rest.front().is_some_and(is_space) {
        rest.pop_front();
    }
    true
}

pub(super) fn nesting(token: &Token) -> i32 {
    match token {
        Token::LParen | Token::LBracket | Token::LBrace => 1,
        Token::RParen | Token::RBracket | Token::RBrace => -1,
        _ => 0,
    }
}

/// An upper bound of the depth of the expressions between one pair of brackets.
#[derive(Default)]
struct Depth {
    chain: usize,
    inner: usize,
    deepest: usize,
}

fn check_depth(tokens: &[TokenWithSpan]) -> Result<()> {
    let (mut outer, mut depth, mut queries) = (Vec::<Depth>::new(), Depth::default(), 0);
    let mut follows_type = false;
    for TokenWithSpan { token, span } in tokens {
        let is_any = |words: &[&str]| words.iter().any(|word| is_word(token, word));
        queries += usize::from(is_any(&["SELECT", "VALUES", "TABLE", "JOIN"]));
        // A comma in `MAP<K, V>` looks like the end of a chain, so such types have the same budget.
        queries += usize::from(follows_type && *token == Token::Lt);
        if !matches!(token, Token::Whitespace(_)) {
            follows_type = is_any(&["MAP", "STRUCT"]);
        }
        match token {
            Token::Whitespace(_) => {}
            Token::SemiColon => (outer, depth, queries) = Default::default(),
            _ if nesting(token) > 0 || is_any(&["CASE"]) => outer.push(std::mem::take(&mut depth)),
            _ if (nesting(token) < 0 || is_any(&["END"])) && !outer.is_empty() => {
                let inner = depth.deepest;
                depth = outer.pop().unwrap_or_default();
                (depth.chain, depth.inner) = (depth.chain + 1, depth.inner.max(inner));
            }
            _ if *token == Token::Comma || is_any(&["WHEN", "SELECT"]) => {
                (depth.chain, depth.inner) = (0, 0);
            }
            _ => depth.chain += 1,
        }
        depth.deepest = depth.deepest.max(depth.chain + depth.inner);
        if depth.deepest > CHAIN_TOKENS_MAX || queries > QUERIES_MAX {
            let error = invalid("the statement is too complex")
                .with_hint("use IN (...) or VALUES instead of long OR or UNION chains");
            return Err(at(span.start, error));
        }
    }
    Ok(())
}

/// Counts the values of each statement's `VALUES` lists, by their commas. A list ends with a word after a row.
fn check_values(tokens: &[TokenWithSpan]) -> Result<()> {
    let (mut list_depth, mut values, mut follows_row) = (None, 0, false);
    for TokenWithSpan { token, span } in tokens {
        list_depth = list_depth.map(|depth| depth + nesting(token));
        match (token, list_depth) {
            (Token::Whitespace(_), _) => continue,
            (Token::SemiColon, _) => (list_depth, values) = (None, 0),
            (_, None) if is_word(token, "VALUES") => (list_depth, values) = (Some(0), values + 1),
            (Token::Comma, Some(_)) => values += 1,
            (Token::Word(_), Some(0)) if follows_row => list_depth = None,
            (_, Some(..0)) => list_depth = None,
            _ => {}
        }
        follows_row = *token == Token::RParen;
        if values > VALUES_MAX {
            let message = format!(
                "the VALUES lists of the statement have more than the limit of {VALUES_MAX} values"
            );
            let hint = "divide the rows among several statements, or load them from a file with `tidegate apply` or COPY INTO";
            return Err(at(span.start, invalid(message).with_hint(hint)));
        }
    }
    Ok(())
}
