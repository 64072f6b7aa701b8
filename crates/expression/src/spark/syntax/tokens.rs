//! Text to tokens, with Spark's string escapes and number suffixes.

use datafusion_sql::sqlparser::keywords::Keyword;
use datafusion_sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer, TokenizerError};

use super::Databricks;

/// Splits text into tokens. String literals are unescaped, and `r'…'` is a string without escapes.
///
/// # Errors
/// If a string, name or comment is not closed.
pub fn tokenize(text: &str) -> Result<Vec<TokenWithSpan>, TokenizerError> {
    let mut tokens: Vec<TokenWithSpan> = Vec::new();
    for mut next in Tokenizer::new(&Databricks, text)
        .with_unescape(false)
        .tokenize_with_location()?
    {
        let quote = if matches!(next.token, Token::DoubleQuotedString(_)) {
            '"'
        } else {
            '\''
        };
        match &mut next.token {
            Token::SingleQuotedString(content) | Token::DoubleQuotedString(content) => {
                let is_raw = |last: &mut TokenWithSpan| match &last.token {
                    Token::Word(word) => {
                        word.quote_style.is_none() && word.value.eq_ignore_ascii_case("r")
                    }
                    _ => false,
                };
                match tokens.pop_if(is_raw) {
                    Some(prefix) => next.span.start = prefix.span.start,
                    None => *content = unescape(content, quote),
                }
            }
            Token::Word(word) if word.quote_style.is_some() => {
                word.value = word.value.replace("``", "`");
            }
            _ => {}
        }
        tokens.push(next);
    }
    Ok(tokens)
}

fn unescape(content: &str, quote: char) -> String {
    let (mut rest, mut units) = (content, Vec::new());
    while let Some(first) = rest.chars().next() {
        rest = &rest[first.len_utf8()..];
        if first == '\\'
            && let Some((code, after)) = numeric_escape(rest)
        {
            match char::from_u32(code) {
                Some(character) => units.extend_from_slice(character.encode_utf16(&mut [0; 2])),
                None => units.push(code as u16),
            }
            rest = after;
            continue;
        }
        let second = rest
            .chars()
            .next()
            .filter(|_| first == '\\' || first == quote);
        rest = &rest[second.map_or(0, char::len_utf8)..];
        let character = match second {
            Some('0') => '\0',
            Some('b') => '\u{8}',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('Z') => '\u{1a}',
            // These keep their backslash, for `LIKE`.
            Some(wildcard @ ('%' | '_')) => {
                units.push(b'\\'.into());
                wildcard
            }
            other => other.unwrap_or(first),
        };
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16_lossy(&units)
}

/// `uXXXX`, `UXXXXXXXX` or three octal digits, and the text after them.
fn numeric_escape(text: &str) -> Option<(u32, &str)> {
    let (start, end, radix) = match text.as_bytes().first()? {
        b'u' => (1, 5, 16),
        b'U' => (1, 9, 16),
        b'0' | b'1' => (0, 3, 8),
        _ => return None,
    };
    Some((
        u32::from_str_radix(text.get(start..end)?, radix).ok()?,
        &text[end..],
    ))
}

/// Prepares tokens for the parser. Double quotes enclose strings, and `10L` is a number.
///
/// Backticks are removed: they do not make a name case-sensitive, whereas DataFusion only folds unquoted names.
pub fn for_parser(tokens: &mut [TokenWithSpan]) {
    for TokenWithSpan { token, .. } in tokens {
        match token {
            Token::DoubleQuotedString(text) => {
                *token = Token::SingleQuotedString(std::mem::take(text));
            }
            Token::Number(digits, true) => *token = Token::Number(format!("{digits}L"), false),
            Token::Word(word)
                if word.quote_style.is_none() && split_suffix(&word.value).is_some() =>
            {
                *token = Token::Number(word.value.clone(), false);
            }
            Token::Word(word) if word.quote_style.is_some() && !word.value.starts_with('@') => {
                (word.quote_style, word.keyword) = (None, Keyword::NoKeyword);
            }
            _ => {}
        }
    }
}

/// The digits and the type of a number with a suffix or an exponent.
pub(super) fn split_suffix(number: &str) -> Option<(&str, &'static str)> {
    let digits = number.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let data_type = match number[digits.len()..].to_ascii_uppercase().as_str() {
        "Y" => "byte",
        "S" => "short",
        "L" => "long",
        "F" => "float",
        "D" => "double",
        "BD" => "decimal",
        "" if digits.contains(['e', 'E']) => "double",
        _ => return None,
    };
    digits.parse::<f64>().is_ok().then_some((digits, data_type))
}
