//! Patterns with `*`, `?`, `**`, `[a-z]` and `{a,b}` over local files, for shells that do not expand them.

use std::fs;
use std::path::{Path, PathBuf};

use globset::Glob;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::{finished_name, is_data_file};

/// Whether the text is a pattern.
pub(crate) fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '[', '{'])
}

/// The files that a pattern names, or will name once they are written, sorted.
pub(crate) fn expand(pattern: &str) -> Result<Vec<PathBuf>> {
    let start = if pattern.starts_with('/') {
        PathBuf::from("/")
    } else {
        PathBuf::new()
    };
    let parts: Vec<_> = pattern.split('/').filter(|part| !part.is_empty()).collect();
    let mut found = Vec::new();
    walk(&start, &parts, &mut found)?;
    found.sort();
    found.dedup();
    Ok(found)
}

fn walk(directory: &Path, parts: &[&str], found: &mut Vec<PathBuf>) -> Result<()> {
    let Some((part, rest)) = parts.split_first() else {
        return Ok(());
    };
    // A name such as `export[1]` stands for itself if it exists.
    if !is_pattern(part) || directory.join(part).symlink_metadata().is_ok() {
        let path = directory.join(part);
        return match rest.is_empty() {
            true if path.is_file() => {
                found.push(path);
                Ok(())
            }
            true => Ok(()),
            false => walk(&path, rest, found),
        };
    }
    if *part == "**" {
        walk(directory, rest, found)?;
    }
    let glob = Glob::new(part).map_err(|e| {
        Error::new(
            Code::InvalidArgument,
            format!("invalid pattern {part}: {}", e.kind()),
        )
    })?;
    let matcher = glob.compile_matcher();
    for path in entries(directory)? {
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        let is_wanted = is_data_file(name) || part.starts_with('_');
        let will_match = rest.is_empty() && !path.is_dir() && matcher.is_match(finished_name(name));
        if !is_wanted || !(matcher.is_match(name) || will_match) {
            continue;
        }
        if path.is_dir() {
            let rest = if *part == "**" { parts } else { rest };
            walk(&path, rest, found)?;
        } else if rest.is_empty() {
            found.push(path);
        }
    }
    Ok(())
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let shown = if directory.as_os_str().is_empty() {
        Path::new(".")
    } else {
        directory
    };
    if !shown.is_dir() {
        return Ok(Vec::new());
    }
    let mut paths = Vec::new();
    for entry in fs::read_dir(shown).map_err(|e| Error::io(shown.display(), e))? {
        let entry = entry.map_err(|e| Error::io(shown.display(), e))?;
        paths.push(directory.join(entry.file_name()));
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_name_files_in_order() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("d/e")).unwrap();
        for name in ["b.csv", "a.csv", "c.json", "d/x.csv", "d/e/y.csv"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let names = |pattern: &str| -> Vec<String> {
            let all = expand(&format!("{}/{pattern}", dir.path().display())).unwrap();
            let below = all
                .iter()
                .map(|path| path.strip_prefix(dir.path()).unwrap());
            below.map(|path| path.display().to_string()).collect()
        };
        assert_eq!(names("*.csv"), ["a.csv", "b.csv"]);
        assert_eq!(names("?.json"), ["c.json"]);
        assert_eq!(
            names("**/*.csv"),
            ["a.csv", "b.csv", "d/e/y.csv", "d/x.csv"]
        );
        assert_eq!(names("d/*.csv"), ["d/x.csv"]);
        assert_eq!(names("[a-c].{csv,json}"), ["a.csv", "b.csv", "c.json"]);
        assert_eq!(names("d/**"), ["d/e/y.csv", "d/x.csv"]);
    }
}
