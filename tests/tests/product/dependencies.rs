//! What the workspace builds on: one version of what must be one, known second versions, free licences.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidegate_tests::workspace;

/// Crates whose types cross crate borders: a second version would not fit.
const SINGLE: [&str; 12] = [
    "arrow",
    "arrow-array",
    "arrow-schema",
    "parquet",
    "object_store",
    "reqwest",
    "tonic",
    "prost",
    "rustls",
    "datafusion-common",
    "tokio",
    "bytes",
];

/// Second versions that the dependencies bring and that no choice of ours avoids, with the reason.
const SEVERAL: [(&str, &str); 23] = [
    ("block-buffer", "follows digest"),
    ("crypto-common", "follows digest"),
    ("digest", "follows md-5 and sha2"),
    ("md-5", "sqllogictest is on 0.10, datafusion on 0.11"),
    ("sha2", "datafusion is on 0.11, others on 0.10"),
    ("base64", "tonic is on 0.22, arrow on 0.23"),
    ("cpufeatures", "openraft's quorum-set and blake3 differ"),
    ("foldhash", "follows hashbrown"),
    ("getrandom", "rand and tempfile differ"),
    ("hashbrown", "dashmap, lru and indexmap are on three majors"),
    ("heck", "the macros of apache-avro and clap differ"),
    ("itertools", "datafusion and delta_kernel differ"),
    ("lock_api", "follows parking_lot"),
    ("nix", "object_store and rustyline differ"),
    ("parking_lot", "datafusion and prometheus-client differ"),
    ("parking_lot_core", "follows parking_lot"),
    ("prettyplease", "tonic-build and prost-build differ"),
    ("num-bigint", "arrow and apache-avro differ"),
    ("rand", "object_store and proptest differ"),
    ("rand_chacha", "follows rand"),
    ("rand_core", "follows rand"),
    ("syn", "macros move one by one"),
    ("unicode-width", "protox's miette is on 0.1"),
];

/// Licences that ask for no more than Apache-2.0 does.
const FREE: [&str; 14] = [
    "Apache-2.0",
    "MIT",
    "MIT-0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Zlib",
    "0BSD",
    "CC0-1.0",
    "BSL-1.0",
    "Unlicense",
    "Unicode-3.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-1-Clause",
];

fn packages() -> Result<&'static Vec<Value>> {
    workspace::cargo_metadata()?
        .get("packages")
        .and_then(Value::as_array)
        .context("no packages")
}

fn text<'a>(package: &'a Value, field: &str) -> &'a str {
    package
        .get(field)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

#[test]
fn no_second_version_comes_in_unnoticed() -> Result<()> {
    // The default members are the binary and the tests' libraries.
    let built = workspace::built_features(&["--edges=normal,build"])?;
    let mut versions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for package in &built {
        let mut words = package.split(' ');
        let (name, version) = words.next().zip(words.next()).context("no version")?;
        versions.entry(name).or_default().insert(version);
    }
    for name in SINGLE {
        ensure!(
            versions.get(name).is_none_or(|found| found.len() == 1),
            "{name}: {:?}",
            versions[name]
        );
    }
    let found: BTreeSet<&str> = versions
        .iter()
        .filter(|(_, found)| found.len() > 1)
        .map(|(name, _)| *name)
        .collect();
    let known: BTreeSet<&str> = SEVERAL.iter().map(|(name, _)| *name).collect();
    let unknown: Vec<_> = found
        .difference(&known)
        .map(|name| (*name, &versions[name]))
        .collect();
    ensure!(
        unknown.is_empty(),
        "second versions without a reason: {unknown:?}"
    );
    let gone: Vec<_> = known.difference(&found).collect();
    ensure!(
        gone.is_empty(),
        "listed as second versions, but single: {gone:?}"
    );
    Ok(())
}

#[test]
fn the_tests_reuse_every_dependency_of_the_demo() -> Result<()> {
    let demo = workspace::built_features(&["--edges=normal,build"])?;
    let tests = workspace::built_features(&["--workspace", "--edges=normal,build,dev"])?;
    let rebuilt: Vec<_> = demo.difference(&tests).collect();
    ensure!(
        !demo.is_empty() && rebuilt.is_empty(),
        "tests add features to {rebuilt:?}; enable them in tests/features/Cargo.toml too"
    );

    // A dependency of macros or build scripts gets other compiler flags once a test links it with the same features.
    let built = workspace::built_features(&["--package=tidegate-cli", "--edges=normal,build"])?;
    let linked =
        workspace::built_features(&["--package=tidegate-cli", "--edges=normal,no-proc-macro"])?;
    let linked_by_tests =
        workspace::built_features(&["--workspace", "--edges=normal,dev,no-proc-macro"])?;
    let shared = &(&built - &linked) & &linked_by_tests;
    ensure!(
        shared.is_empty(),
        "tests link {shared:?}, which the demo only builds for macros"
    );
    Ok(())
}

#[test]
fn every_licence_is_free() -> Result<()> {
    for package in packages()? {
        let licence = text(package, "license");
        ensure!(
            is_free(licence),
            "{}: {licence:?} is not on the list",
            text(package, "name")
        );
    }
    Ok(())
}

#[test]
fn versions_are_written_once() -> Result<()> {
    for package in packages()? {
        if !text(package, "name").starts_with("tidegate-") {
            continue;
        }
        let manifest = std::fs::read_to_string(text(package, "manifest_path"))?;
        let mut is_dependency = false;
        for line in manifest.lines() {
            if line.starts_with('[') {
                is_dependency = line.ends_with("dependencies]");
                // A heading may name a platform, which has a `=` in it.
                continue;
            }
            if !is_dependency || !line.contains('=') {
                continue;
            }
            let inherits = line.contains("workspace = true");
            ensure!(
                inherits,
                "{}: {line}: versions stand in the workspace",
                text(package, "name")
            );
        }
    }
    Ok(())
}

/// Whether an SPDX expression can be met by free licences; `/` is the old form of `OR`.
fn is_free(expression: &str) -> bool {
    let spaced = expression
        .replace('(', " ( ")
        .replace(')', " ) ")
        .replace('/', " OR ");
    let tokens: Vec<&str> = spaced.split_whitespace().collect();
    let mut at = 0;
    let free = alternatives(&tokens, &mut at);
    free && at == tokens.len()
}

fn alternatives(tokens: &[&str], at: &mut usize) -> bool {
    let mut free = conjunction(tokens, at);
    while tokens.get(*at) == Some(&"OR") {
        *at += 1;
        free |= conjunction(tokens, at);
    }
    free
}

fn conjunction(tokens: &[&str], at: &mut usize) -> bool {
    let mut free = licence(tokens, at);
    while tokens.get(*at) == Some(&"AND") {
        *at += 1;
        free &= licence(tokens, at);
    }
    free
}

fn licence(tokens: &[&str], at: &mut usize) -> bool {
    let Some(first) = tokens.get(*at) else {
        return false;
    };
    *at += 1;
    if *first == "(" {
        let free = alternatives(tokens, at);
        *at += 1;
        return free;
    }
    if tokens.get(*at) == Some(&"WITH") {
        let name = format!("{first} WITH {}", tokens.get(*at + 1).unwrap_or(&""));
        *at += 2;
        return FREE.contains(&name.as_str());
    }
    FREE.contains(first)
}

#[test]
fn licence_expressions_are_understood() {
    assert!(is_free("(MIT OR Apache-2.0) AND Unicode-3.0"));
    assert!(is_free("GPL-3.0 OR MIT"));
    assert!(is_free("MIT/Apache-2.0"));
    assert!(!is_free("GPL-3.0 AND MIT"));
    assert!(!is_free(""));
}
