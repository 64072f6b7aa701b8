//! Just enough of Rust's syntax to check the style of the sources: code without comments and literals,
//! imports, and where tests begin.

use std::collections::BTreeSet;

/// The code of a file with comments and literals blanked out; lines keep their numbers.
#[must_use]
pub fn code_of(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(next) = rest.chars().next() {
        let skipped = skipped_bytes(rest);
        if skipped == 0 {
            code.push(next);
            rest = rest.get(next.len_utf8()..).unwrap_or("");
            // A quote inside a word is no literal: `r#type`, `b'x'` after an identifier, lifetimes.
            if next.is_alphanumeric() || next == '_' {
                let word = rest
                    .find(|c: char| !c.is_alphanumeric() && c != '_')
                    .unwrap_or(rest.len());
                let (word, after) = rest.split_at(word);
                code.push_str(word);
                rest = after;
            }
            continue;
        }
        let (blanked, after) = rest.split_at(skipped);
        code.extend(blanked.chars().map(|c| if c == '\n' { '\n' } else { ' ' }));
        rest = after;
    }
    code
}

/// Length of the comment or literal that the text begins with; 0 when it begins with code.
fn skipped_bytes(text: &str) -> usize {
    let end_of = |start: usize, end: &str| {
        text.get(start..)
            .and_then(|rest| rest.find(end))
            .map_or(text.len(), |at| start + at + end.len())
    };
    if text.starts_with("//") {
        return text.find('\n').unwrap_or(text.len());
    }
    if text.starts_with("/*") {
        return end_of(2, "*/");
    }
    for prefix in ["br", "cr", "r"] {
        if let Some(rest) = text.strip_prefix(prefix) {
            let hashes = rest.len() - rest.trim_start_matches('#').len();
            if rest.get(hashes..).is_some_and(|rest| rest.starts_with('"')) {
                return end_of(
                    prefix.len() + hashes + 1,
                    &format!("\"{}", "#".repeat(hashes)),
                );
            }
        }
    }
    let prefix = usize::from(text.starts_with("b\"") || text.starts_with("c\""));
    if text.get(prefix..).is_some_and(|rest| rest.starts_with('"')) {
        return quoted_bytes(text, prefix + 1, '"');
    }
    if let Some(rest) = text.strip_prefix('\'') {
        let mut chars = rest.chars();
        let first = chars.next();
        // `'a'` and `'\n'` are characters, `'a` is a lifetime.
        if first == Some('\\') || (first.is_some() && chars.next() == Some('\'')) {
            return quoted_bytes(text, 1, '\'');
        }
    }
    0
}

fn quoted_bytes(text: &str, start: usize, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip_while(|(at, _)| *at < start) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            _ if c == quote => return at + c.len_utf8(),
            _ => {}
        }
    }
    text.len()
}

/// The names that follow a prefix such as `crate::` in blanked code (see [`code_of`]), also in a group of imports.
#[must_use]
pub fn first_segments(code: &str, prefix: &str) -> BTreeSet<String> {
    let name_at = |text: &str| -> String {
        let characters = text.trim_start().chars();
        characters
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect()
    };
    let mut names = BTreeSet::new();
    for rest in code.split(prefix).skip(1) {
        names.insert(name_at(rest));
        if !rest.starts_with('{') {
            continue;
        }
        let mut depth = 0;
        for (at, c) in rest[..block_end(rest, 0)].char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            if depth == 1 && matches!(c, '{' | ',') {
                names.insert(name_at(&rest[at + 1..]));
            }
        }
    }
    names.remove("");
    names
}

/// Position behind the block that opens at `open`.
fn block_end(code: &str, open: usize) -> usize {
    let mut depth = 0_usize;
    for (at, c) in code.char_indices().skip_while(|(at, _)| *at < open) {
        match c {
            '{' => depth += 1,
            '}' if depth == 1 => return at + 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    code.len()
}

/// Blanked code without its test modules and test functions.
#[must_use]
pub fn without_tests(code: &str) -> String {
    let mut kept = code.to_owned();
    for marker in ["#[cfg(test)]", "#[test]"] {
        while let Some(at) = kept.find(marker) {
            let rest = &kept[at..];
            let end = match rest.find(['{', ';']) {
                Some(open) if rest[open..].starts_with('{') => block_end(rest, open),
                Some(semicolon) => semicolon + 1,
                None => rest.len(),
            };
            let blank: String = rest[..end]
                .chars()
                .map(|c| if c == '\n' { '\n' } else { ' ' })
                .collect();
            kept.replace_range(at..at + end, &blank);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "fn one<'a>(x: &'a str) -> char {\n    // } unwrap()\n    let s = \"{ \\\" unwrap()\";\n    '{'\n}\n#[cfg(test)]\nmod tests {\n    fn two() { x.unwrap() }\n}\n";

    #[test]
    fn comments_and_literals_are_no_code() {
        let code = code_of(SOURCE);
        assert_eq!(code.lines().count(), SOURCE.lines().count());
        assert_eq!(code.matches("unwrap").count(), 1);
        assert_eq!(without_tests(&code).matches("unwrap").count(), 0);
    }

    #[test]
    fn first_segments_are_found_in_paths_and_groups() {
        let code = "use crate::{a, b::{x, y}, c::z};\nfn f() { crate::d::e(); }\n";
        let found = Vec::from_iter(first_segments(code, "crate::"));
        assert_eq!(found, ["a", "b", "c", "d"]);
    }
}
