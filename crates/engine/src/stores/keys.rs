//! Keys that a store allows, but that `object_store` cannot address: those with an empty, `.` or `..` segment, or with a
//! control character.
//!
//! One such key would fail the whole page of a listing, so the page is edited before the client parses it. An empty
//! object, such as the folder marker `users//`, is left out. An object with data must not be, because a snapshot without
//! one of its parts would delete rows. A source's listing shows it under an alias, and reading it then fails.

use std::borrow::Cow;

use object_store::path::Path;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use quick_xml::escape::unescape;
use tidegate_change::{Code, Error, Result};

/// Starts an alias. A real key that starts with it gets an alias too.
const ALIAS: &str = "unaddressable:";
/// The elements of an object, its key and its size: in S3 and Google Cloud Storage, and in Azure. A folder, which only
/// a listing of one level has, lacks a size.
const ELEMENTS: [[&str; 3]; 4] = [
    ["Contents", "Key", "Size"],
    ["CommonPrefixes", "Prefix", "Size"],
    ["Blob", "Name", "Content-Length"],
    ["BlobPrefix", "Name", "Content-Length"],
];

/// The path of a key.
///
/// # Errors
/// `INVALID_LOCATION` if it has none.
pub fn path_of_key(key: &str) -> Result<Path> {
    let path = Path::parse(key).ok().filter(|_| !key.starts_with('/'));
    path.ok_or_else(|| {
        let message = format!(
            "object {key:?}: cannot be read, because its key has an empty, `.` or `..` segment or a control character"
        );
        Error::new(Code::InvalidLocation, message)
            .with_hint("move the object to a key without it, or delete the object")
    })
}

/// The name under which an unaddressable key fails. It has the directories that its writer meant, so that the failure
/// reaches the right table and snapshot. An empty segment keeps it apart from the names of readable files.
///
/// For example, `./users/tmp/../1.csv` becomes `users//1.csv`. An addressable name is returned as it is.
#[must_use]
pub fn intended_name(name: &str) -> Cow<'_, str> {
    if path_of_key(name).is_ok() {
        return Cow::Borrowed(name);
    }
    let printable = name.replace(|c: char| c.is_ascii_control(), "");
    let mut parts = Vec::new();
    for part in printable.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let file = parts.pop().unwrap_or_default();
    Cow::Owned(format!("{}//{file}", parts.join("/")))
}

/// The key of an object in a listing.
pub(super) fn key_of(listed: Path) -> String {
    match listed.as_ref().strip_prefix(ALIAS) {
        Some(encoded) => percent_decode_str(encoded).decode_utf8_lossy().into_owned(),
        None => listed.into(),
    }
}

/// A page of a listing after its edits.
#[derive(Debug, Default)]
pub(super) struct EditedPage {
    pub(super) xml: String,
    /// The keys of the empty objects that were left out.
    pub(super) skipped: Vec<String>,
}

/// None if the page needs no change. Without `with_aliases`, an object with data still fails its page.
pub(super) fn edit_page(xml: &str, with_aliases: bool) -> Option<EditedPage> {
    let (mut page, mut copied) = (EditedPage::default(), 0);
    for elements in ELEMENTS {
        let [object, name, size] = elements.map(|tag| (format!("<{tag}>"), format!("</{tag}>")));
        for (start, _) in xml.match_indices(&object.0) {
            // Text has no `<`, so tags can be found without a parser.
            let end = start + xml[start..].find(&object.1)? + object.1.len();
            let entry = &xml[start..end];
            let Some(text) = content(entry, &name) else {
                continue;
            };
            let key = unescape(text).unwrap_or(Cow::Borrowed(text));
            let is_addressable = path_of_key(&key).is_ok();
            let size = content(entry, &size);
            let replacement = if !is_addressable && size == Some("0") {
                page.skipped.push(key.into_owned());
                String::new()
            } else if !is_addressable && size.is_none() && !with_aliases {
                // Tidegate writes no such folder, so it holds no table.
                String::new()
            } else if with_aliases && (!is_addressable || key.starts_with(ALIAS)) {
                let alias = utf8_percent_encode(&key, NON_ALPHANUMERIC);
                let (old, new) = (
                    format!("{}{text}", name.0),
                    format!("{}{ALIAS}{alias}", name.0),
                );
                entry.replacen(&old, &new, 1)
            } else {
                continue;
            };
            page.xml += xml.get(copied..start)?;
            page.xml += &replacement;
            copied = end;
        }
    }
    (copied > 0).then(|| {
        page.xml += &xml[copied..];
        page
    })
}

fn content<'a>(xml: &'a str, (open, close): &(String, String)) -> Option<&'a str> {
    Some(xml.split_once(open)?.1.split_once(close)?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(objects: &[(&str, u64)]) -> String {
        let entry = |(key, size): &(&str, u64)| {
            format!("<Contents><Key>{key}</Key><Size>{size}</Size></Contents>")
        };
        format!("<R>{}</R>", String::from_iter(objects.iter().map(entry)))
    }

    #[test]
    fn only_empty_objects_are_left_out() {
        assert!(edit_page(&page(&[("a/b", 1), ("a/", 0)]), true).is_none());
        let listed = page(&[("a//", 0), ("a//b", 1), ("a/&#x9;", 0), ("c", 1)]);
        let edited = edit_page(&listed, false).unwrap();
        assert_eq!(edited.xml, page(&[("a//b", 1), ("c", 1)]));
        assert_eq!(edited.skipped, ["a//", "a/\t"]);
    }

    #[test]
    fn an_unaddressable_folder_is_left_out() {
        let folder = |name| format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>");
        let listed = folder("a//") + &folder("a/b/");
        assert_eq!(edit_page(&listed, false).unwrap().xml, folder("a/b/"));
    }

    #[test]
    fn an_unaddressable_name_has_the_intended_directories() {
        assert_eq!(intended_name("a/b/c"), "a/b/c");
        for name in [
            "./a/b/c",
            "a/b/tmp/../c",
            "a/b\r/c",
            "/a//b/c",
            "../a/b/c\n",
        ] {
            assert_eq!(intended_name(name), "a/b//c");
        }
    }

    #[test]
    fn an_alias_gives_back_its_key() {
        for (text, key) in [
            ("a//b&amp;é%20", "a//b&é%20"),
            ("/a", "/a"),
            ("a/../b", "a/../b"),
            ("unaddressable:%41", "unaddressable:%41"),
        ] {
            let edited = edit_page(&page(&[(text, 1)]), true).unwrap();
            let tags = ("<Key>".to_owned(), "</Key>".to_owned());
            let alias = content(&edited.xml, &tags).unwrap();
            assert_eq!(key_of(Path::parse(alias).unwrap()), key);
        }
    }
}
