//! Finds the query of a view in the script, with the line breaks and comments that its tokens have lost.

use datafusion::sql::sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use super::statement::Statement;
use super::{Fragment, Located, parse};

/// Gives a view its text, unless that is the stored form. `tokens` are those of its statement before any rewrite.
pub(super) fn add(
    statement: &mut Statement,
    tokens: &[TokenWithSpan],
    script: &str,
    line_offset: u64,
) {
    if let Statement::CreateMaterializedView { view, .. }
    | Statement::CreatePermanentView { view, .. } = statement
    {
        let text = find(&view.query, tokens, script, line_offset);
        view.text =
            text.filter(|text| text.contains('\n') || text.contains("/*") || text.contains("--"));
    }
}

/// Parses a view again from a text with comments. None for other statements, or if the comments change its query.
pub(crate) fn with_comments(view: &Located, text: &str, line_offset: u64) -> Option<Located> {
    let query_of = |located: &Located| match &located.statement {
        Statement::CreateMaterializedView { view, .. }
        | Statement::CreatePermanentView { view, .. } => Some(view.query.to_sql()),
        _ => None,
    };
    let query = query_of(view)?;
    let commented = parse(text, line_offset).ok()?.pop()?;
    (query_of(&commented)? == query).then_some(commented)
}

fn find(
    query: &Fragment,
    tokens: &[TokenWithSpan],
    script: &str,
    line_offset: u64,
) -> Option<String> {
    let is_word = |token: &&TokenWithSpan| !matches!(token.token, Token::Whitespace(_));
    // Generated tokens have no position.
    let starts = query.0.iter().filter(is_word).map(|token| token.span.start);
    let first = starts.filter(|start| start.line > 0).min()?;
    // A rewrite can drop the brackets around the query.
    let mut header = tokens
        .iter()
        .filter(is_word)
        .filter(|token| token.span.start < first);
    let start = header.rfind(|token| token.token != Token::LParen)?.span.end;

    let offset = |location: Location| {
        let lines = usize::try_from(location.line.checked_sub(line_offset + 1)?).ok()?;
        let line: usize = script.split_inclusive('\n').take(lines).map(str::len).sum();
        let before = script[line..]
            .chars()
            .take(usize::try_from(location.column).ok()? - 1);
        Some(line + before.map(char::len_utf8).sum::<usize>())
    };
    let text = script.get(offset(start)?..offset(tokens.last()?.span.end)?)?;
    Some(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use crate::syntax::parse;
    use crate::syntax::statement::Statement;

    fn text(script: &str) -> Option<String> {
        match parse(script, 7).unwrap().pop().unwrap().statement {
            Statement::CreateMaterializedView { view, .. }
            | Statement::CreatePermanentView { view, .. } => view.text,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_view_keeps_its_comments_and_line_breaks() {
        for query in [
            "-- é\nSELECT 1 AS a,\n  'ü' AS b -- last",
            "(\nSELECT 1 AS a, 2 AS b\n)",
            "FROM t\n|> SELECT a, b",
        ] {
            for header in [
                "VIEW v (a, b) COMMENT 'é'",
                "MATERIALIZED VIEW v\nTRIGGER ON UPDATE",
            ] {
                assert_eq!(
                    text(&format!("SELECT 1;\nCREATE {header} AS {query}")).as_deref(),
                    Some(query)
                );
            }
        }
        assert_eq!(text("CREATE VIEW v AS SELECT 1"), None);
    }
}
