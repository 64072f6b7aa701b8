//! Paths into JSON text: `get_json_object` and `column:path`.

use super::Json;
use crate::spark::value::Value;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step<'a> {
    /// `.name`
    Dotted(&'a str),
    /// `['name']`
    Quoted(&'a str),
    Index(usize),
    /// `[*]`
    Each,
}

pub(super) fn steps(path: &str) -> Option<Vec<Step<'_>>> {
    let (mut rest, mut steps) = (path.strip_prefix('$')?, Vec::new());
    while !rest.is_empty() {
        let (step, after) = if let Some(name) = rest.strip_prefix('.') {
            let (name, after) = name.split_at(name.find(['.', '[']).unwrap_or(name.len()));
            (
                (!name.is_empty()).then_some(Step::Dotted(name.trim_start()))?,
                after,
            )
        } else if let Some(name) = rest.strip_prefix("['") {
            name.split_once("']")
                .map(|(name, after)| (Step::Quoted(name), after))?
        } else {
            match rest.strip_prefix('[')?.split_once(']')? {
                ("*", after) => (Step::Each, after),
                (index, after) => (Step::Index(index.parse().ok()?), after),
            }
        };
        steps.push(step);
        rest = after;
    }
    Some(steps)
}

/// How the matches of a wildcard are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    /// No wildcard so far: a string is returned without quotes, and a single match without an array.
    Plain,
    Nested,
    Flattened,
}

fn select<'a>(json: &Json<'a>, steps: &[Step<'_>], style: Style) -> Vec<Json<'a>> {
    let each = |items: &[Json<'a>], rest: &[Step<'_>], style: Style| -> Vec<_> {
        items
            .iter()
            .flat_map(|item| select(item, rest, style))
            .collect()
    };
    let array = |found: Vec<Json<'a>>| {
        if found.is_empty() {
            found
        } else {
            vec![Json::Array(found)]
        }
    };
    match (json, steps) {
        (Json::Array(items), []) if style == Style::Flattened => each(items, steps, style),
        (_, []) => vec![json.clone()],
        (Json::Object(members), [Step::Dotted(name) | Step::Quoted(name), rest @ ..]) => members
            .iter()
            .filter(|(own, member)| own == name && !matches!(member, Json::Null))
            .map(|(_, member)| select(member, rest, style))
            .find(|found| !found.is_empty())
            .unwrap_or_default(),
        (Json::Array(items), [Step::Each, Step::Each, rest @ ..]) => {
            array(each(items, rest, Style::Flattened))
        }
        (Json::Array(items), [Step::Each, rest @ ..]) => {
            let found = each(
                items,
                rest,
                if style == Style::Flattened {
                    style
                } else {
                    Style::Nested
                },
            );
            if found.len() == 1 && style != Style::Nested {
                found
            } else {
                array(found)
            }
        }
        (Json::Array(items), [Step::Index(index), rest @ ..]) => {
            let style = if matches!(rest, [Step::Each, ..]) {
                Style::Nested
            } else {
                style
            };
            items
                .get(*index)
                .map_or_else(Vec::new, |item| select(item, rest, style))
        }
        _ => Vec::new(),
    }
}

pub(in crate::spark) fn get_json_object(text: &str, path: &str) -> Option<String> {
    let steps = steps(path)?;
    let found = select(&Json::parse(text)?, &steps, Style::Plain).pop()?;
    if !steps.iter().any(|step| matches!(step, Step::Each)) {
        return Some(found.to_text());
    }
    let mut out = String::new();
    found.write(&mut out);
    Some(out)
}

/// `column:path`. Dotted names ignore case, and JSON's null is NULL.
pub(in crate::spark) fn extract(text: &str, path: &str) -> Value {
    let found = steps(path)
        .zip(Json::parse(text))
        .map(|(steps, json)| follow(json, &steps));
    found
        .filter(|found| !matches!(found, Json::Null))
        .map(|found| found.to_text())
        .into()
}

fn follow<'a>(json: Json<'a>, steps: &[Step<'_>]) -> Json<'a> {
    let Some((step, rest)) = steps.split_first() else {
        return json;
    };
    let next = match (json, *step) {
        (Json::Object(mut members), Step::Dotted(name) | Step::Quoted(name)) => {
            let ignores_case = matches!(step, Step::Dotted(_));
            let exact = members.iter().position(|(own, _)| own == name);
            let alike = || {
                members
                    .iter()
                    .position(|(own, _)| ignores_case && own.eq_ignore_ascii_case(name))
            };
            exact
                .or_else(alike)
                .map(|index| members.swap_remove(index).1)
        }
        (Json::Array(items), Step::Index(index)) => items.into_iter().nth(index),
        (Json::Array(items), Step::Each) => {
            return Json::Array(items.into_iter().map(|item| follow(item, rest)).collect());
        }
        _ => None,
    };
    next.map_or(Json::Null, |next| follow(next, rest))
}

/// One column of `json_tuple`.
pub(in crate::spark) fn member_text(text: &str, name: &str) -> Option<String> {
    let Json::Object(members) = Json::parse(text)? else {
        return None;
    };
    let mut named = members
        .iter()
        .filter(|(own, member)| own == name && !matches!(member, Json::Null));
    named.next_back().map(|(_, member)| member.to_text())
}
