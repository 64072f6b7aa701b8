//! Regular expressions in Java's syntax. Those that the `regex` crate cannot express are errors.

use std::cell::RefCell;
use std::rc::Rc;

use datafusion_common::{Result, exec_datafusion_err, exec_err};
use regex::{Captures, Regex};

use super::collections::map_of;
use super::{Definition, strict};
use crate::spark::cache::Cache;
use crate::spark::cast::quoted;
use crate::spark::kernel::Row;
use crate::spark::value::Value;
use crate::spark::value::size::{check_bytes, check_elements};

pub(super) const FUNCTIONS: &[Definition] = &[
    strict("regexp_like|regexp|rlike(string, string) boolean", |a| {
        Ok(compiled(a[1].text())?.regex.is_match(a[0].text()).into())
    }),
    strict("regexp_extract(string, string, int?) string", |a| {
        let pattern = compiled(a[1].text())?;
        let first = pattern.matches(a[0].text()).next();
        Ok(first
            .map_or(Ok(""), |found| group(&found, a.int_or(2, 1)))?
            .into())
    }),
    strict(
        "regexp_extract_all(string, string, int?) array<string>",
        |a| {
            let pattern = compiled(a[1].text())?;
            let groups = pattern.matches(a[0].text()).enumerate();
            groups
                .map(|(count, found)| {
                    check_elements(count).and_then(|()| group(&found, a.int_or(2, 1)))
                })
                .collect()
        },
    ),
    strict("regexp_substr(string, string) string", |a| {
        let first = compiled(a[1].text())?
            .matches(a[0].text())
            .next()
            .map(|found| found.whole());
        Ok(first.filter(|found| !found.is_empty()).into())
    }),
    strict("regexp_count(string, string) int", |a| {
        Ok(compiled(a[1].text())?.matches(a[0].text()).count().into())
    }),
    strict("regexp_instr(string, string) int", |a| {
        let first = compiled(a[1].text())?.regex.find(a[0].text());
        Ok(first
            .map_or(0, |found| a[0].text()[..found.start()].chars().count() + 1)
            .into())
    }),
    strict("regexp_replace(string, string, string) string", |a| {
        replace(a, 1)
    }),
    strict("regexp_replace(string, string, string, int) string", |a| {
        replace(a, a[3].int())
    }),
    strict("split(string, string, int?) array<string>", |a| {
        Ok(split(a[0].text(), a[1].text(), a.int_or(2, -1))?
            .into_iter()
            .collect())
    }),
    strict(
        "str_to_map(string, string?, string?) map<string,string>",
        |a| {
            let entries = split(a[0].text(), a.text_or(1, ","), -1)?
                .into_iter()
                .map(|entry| {
                    let pair = split(entry, a.text_or(2, ":"), 2)?;
                    Ok((pair.first().copied().into(), pair.get(1).copied().into()))
                });
            map_of(entries.collect::<Result<_>>()?)
        },
    ),
];

/// The name of the group that takes the line break before which Java's `$` also matches.
const FINAL_BREAK: &str = "final_line_break";

#[derive(Debug)]
struct Pattern {
    regex: Regex,
}

/// A match, without the line break that stands in for `$`.
struct Found<'a> {
    text: &'a str,
    groups: Captures<'a>,
    start: usize,
    end: usize,
    group_count: usize,
}

impl<'a> Found<'a> {
    fn whole(&self) -> &'a str {
        &self.text[self.start..self.end]
    }
}

impl Pattern {
    /// As in Java, an empty match may directly follow another match.
    fn matches<'a>(&self, text: &'a str) -> impl Iterator<Item = Found<'a>> {
        let has_break = self
            .regex
            .capture_names()
            .any(|name| name == Some(FINAL_BREAK));
        let mut from = 0;
        std::iter::from_fn(move || {
            let groups = (from <= text.len()).then(|| self.regex.captures_at(text, from))??;
            let (start, whole_end) = groups.get(0).map(|whole| (whole.start(), whole.end()))?;
            let end = groups
                .name(FINAL_BREAK)
                .map_or(whole_end, |found| found.start());
            from = if start < end {
                end
            } else {
                end + text[end..].chars().next().map_or(1, char::len_utf8)
            };
            let group_count = groups.len() - 1 - usize::from(has_break);
            Some(Found {
                text,
                groups,
                start,
                end,
                group_count,
            })
        })
    }
}

fn compiled(pattern: &str) -> Result<Rc<Pattern>> {
    thread_local!(static PATTERNS: RefCell<Cache<Pattern>> = RefCell::default());
    let compile = |pattern: &str| {
        let regex = translate(pattern).and_then(|translated| Regex::new(&translated).ok());
        regex.map(|regex| Pattern { regex }).ok_or_else(|| {
            exec_datafusion_err!(
                "invalid or unsupported regular expression {}; lookaround, backreferences \
                 and possessive quantifiers are not supported",
                quoted(pattern)
            )
        })
    };
    PATTERNS.with_borrow_mut(|cache| cache.get(pattern, &compile))
}

/// Rewrites what Java reads differently: ASCII classes, line breaks, quoting and literal brackets.
fn translate(pattern: &str) -> Option<String> {
    let has_flag = |flag: char| {
        let mut groups = pattern.split("(?").skip(1);
        groups.any(|group| {
            group
                .chars()
                .take_while(char::is_ascii_alphabetic)
                .any(|own| own == flag)
        })
    };
    let (mut rest, mut out, mut classes, mut is_quantified) =
        (pattern, String::new(), 0_usize, false);
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        let is_quantifier = classes == 0 && "*+?}".contains(next) && !out.ends_with('(');
        if std::mem::replace(&mut is_quantified, is_quantifier) && next == '+' {
            return None;
        }
        match next {
            '\\' => out.push_str(&escape(&mut rest)?),
            '[' if classes > 0 && rest.starts_with(':') => {
                classes += 1;
                rest = &rest[1..];
                out.push_str("[\\:");
            }
            '[' | ']' => {
                let is_literal = next == ']'
                    && (out.ends_with("[^") || (out.ends_with('[') && !out.ends_with("\\[")));
                classes = if next == '[' {
                    classes + 1
                } else {
                    classes.saturating_sub(usize::from(!is_literal))
                };
                out.push(next);
            }
            '~' if classes > 0 => out.push_str("\\~"),
            '-' if classes > 0 && (out.ends_with(']') || out.ends_with('-')) => out.push_str("\\-"),
            '.' if classes == 0 && !has_flag('s') => {
                out.push_str("[^\\n\\r\\x{85}\\x{2028}\\x{2029}]");
            }
            '$' if classes == 0 && rest.is_empty() && !has_flag('m') => {
                out.push_str(&format!("(?<{FINAL_BREAK}>\\r\\n|\\n|\\r)?\\z"));
            }
            _ => out.push(next),
        }
    }
    (!has_flag('U')).then_some(out)
}

/// Translates the escape sequence after a backslash.
fn escape(rest: &mut &str) -> Option<String> {
    let next = rest.chars().next()?;
    *rest = &rest[next.len_utf8()..];
    let negation = if next.is_ascii_uppercase() { "^" } else { "" };
    Some(match next {
        'd' | 'D' => format!("[{negation}0-9]"),
        'w' | 'W' => format!("[{negation}0-9A-Za-z_]"),
        's' | 'S' => format!("[{negation}\\x20\\t-\\r]"),
        'h' | 'H' => format!("[{negation}\\t\\p{{Zs}}]"),
        'v' | 'V' => format!("[{negation}\\n-\\r\\x{{85}}\\x{{2028}}\\x{{2029}}]"),
        'Q' => {
            let literal;
            (literal, *rest) = rest.split_once("\\E").unwrap_or((rest, ""));
            regex::escape(literal)
        }
        'p' | 'P' if rest.starts_with('{') => {
            let name;
            (name, *rest) = rest[1..].split_once('}')?;
            let posix = [
                "Alpha", "Alnum", "ASCII", "Blank", "Cntrl", "Digit", "Graph", "Lower", "Print",
                "Punct", "Space", "Upper", "XDigit",
            ];
            match posix.contains(&name) {
                true => format!("[{negation}[:{}:]]", name.to_ascii_lowercase()),
                false => format!("\\{next}{{{name}}}"),
            }
        }
        _ if next.is_ascii_alphanumeric() => format!("\\{next}"),
        _ => format!("\\x{{{:x}}}", u32::from(next)),
    })
}

fn group<'a>(found: &Found<'a>, index: i64) -> Result<&'a str> {
    match usize::try_from(index) {
        Ok(0) => Ok(found.whole()),
        Ok(index) if index <= found.group_count => {
            Ok(found.groups.get(index).map_or("", |group| group.as_str()))
        }
        _ => exec_err!("the regular expression has no group {index}"),
    }
}

fn replace(a: &Row, position: i64) -> Result<Value> {
    let Ok(skipped) = usize::try_from(position - 1) else {
        return exec_err!("the position of regexp_replace must be positive");
    };
    let (whole, pattern) = (a[0].text(), compiled(a[1].text())?);
    let start = whole.char_indices().nth(skipped).map(|(offset, _)| offset);
    let Some(start) = start.or_else(|| (skipped == 0).then_some(0)) else {
        return Ok(whole.into());
    };
    let (mut out, text, mut copied) = (whole[..start].to_owned(), &whole[start..], 0);
    let check_copies = |count: usize| check_bytes(count.saturating_mul(a[2].text().len()));
    check_copies(text.len() + 1).or_else(|_| check_copies(pattern.matches(text).count()))?;
    for found in pattern.matches(text) {
        out.push_str(&text[copied..found.start]);
        expand(a[2].text(), &found, &mut out)?;
        copied = found.end;
    }
    Ok((out + &text[copied..]).into())
}

/// Appends a replacement, in which `$1` and `${name}` are groups and a backslash quotes the next character.
fn expand(replacement: &str, found: &Found<'_>, out: &mut String) -> Result<()> {
    let invalid = || exec_datafusion_err!("invalid replacement {}", quoted(replacement));
    let mut rest = replacement.chars().peekable();
    while let Some(next) = rest.next() {
        match next {
            '\\' => out.push(rest.next().ok_or_else(invalid)?),
            '$' if rest.next_if_eq(&'{').is_some() => {
                let name: String = rest.by_ref().take_while(|own| *own != '}').collect();
                out.push_str(found.groups.name(&name).map_or("", |group| group.as_str()));
            }
            '$' => {
                let mut index = rest
                    .next()
                    .and_then(|digit| digit.to_digit(10))
                    .ok_or_else(invalid)?;
                while let Some(longer) = rest
                    .peek()
                    .and_then(|digit| Some(index * 10 + digit.to_digit(10)?))
                    && longer as usize <= found.group_count
                {
                    index = longer;
                    rest.next();
                }
                out.push_str(group(found, index.into())?);
            }
            _ => out.push(next),
        }
        check_bytes(out.len())?;
    }
    Ok(())
}

fn split<'a>(text: &'a str, separator: &str, limit: i64) -> Result<Vec<&'a str>> {
    let pattern = compiled(separator)?;
    let splits = usize::try_from(limit - 1).unwrap_or(usize::MAX);
    let is_split =
        |found: &Found<'_>| found.end > 0 && (!separator.is_empty() || found.end < text.len());
    let (mut parts, mut start) = (Vec::new(), 0);
    for found in pattern.matches(text).filter(is_split).take(splits) {
        parts.push(&text[start..found.start]);
        check_elements(parts.len())?;
        start = found.end;
    }
    parts.push(&text[start..]);
    Ok(parts)
}
