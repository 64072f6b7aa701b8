//! What a manifest stores, and where merged runs go.

use object_store::memory::InMemory;
use object_store::path::Path;

use super::*;
use crate::{Index, IndexEdit};

fn run(name: &str) -> RunDescriptor {
    RunDescriptor {
        path: name.into(),
        bytes: 1,
        entries: 1,
        live: 1,
        tombstones: 0,
        level: 0,
        first: 0,
        last: 0,
        inline: None,
        keys: None,
    }
}

#[test]
fn only_an_index_with_merged_runs_takes_inline_ones_and_their_total_is_bounded() {
    let mut manifest = IndexManifest::with_seed(0);
    manifest.runs.push(run("a"));
    assert_eq!(manifest.inline_bytes_max(1), 0);
    manifest.runs.push(RunDescriptor {
        level: 1,
        bytes: INLINE_BYTES_MAX - 10,
        inline: Some(String::new()),
        ..run("b")
    });
    let limits = [0, 1, 2].map(|kept| manifest.inline_bytes_max(kept));
    assert_eq!(limits, [0, INLINE_RUN_BYTES_MAX, 10]);
}

#[test]
fn manifests_survive_json() {
    let mut manifest = IndexManifest::with_seed(u64::MAX - 1);
    manifest.runs.push(RunDescriptor {
        path: "_tidegate/index/00000001-7-0.run".into(),
        bytes: 4096,
        entries: 10,
        live: 7,
        tombstones: 2,
        level: 1,
        first: 5,
        last: u128::MAX >> 32,
        inline: None,
        keys: None,
    });
    let text = manifest.to_json().unwrap();
    assert_eq!(IndexManifest::from_json(&text).unwrap(), manifest);
    assert!(IndexManifest::from_json("{}").is_err());
}

#[test]
fn a_manifest_of_another_format_is_damage_that_a_rebuild_mends() {
    let text = IndexManifest::with_seed(7).to_json().unwrap();
    for stored in [text.replace("\"format\":2", "\"format\":1"), "{}".into()] {
        assert_ne!(stored, text);
        let manifest = IndexManifest::stored(&stored, 7);
        assert!(error::is_damage(&manifest.check().unwrap_err()));
        assert!(error::is_damage(&manifest.to_json().unwrap_err()));
        assert_eq!(manifest.cleared(), IndexManifest::with_seed(7));
    }
    assert_eq!(IndexManifest::stored(&text, 8), IndexManifest::with_seed(7));
}

#[test]
fn runs_take_their_places_among_those_of_other_jobs() {
    let of = |names: &str| IndexManifest {
        runs: names.split(' ').map(run).collect(),
        ..IndexManifest::with_seed(0)
    };
    let merged = MergedRuns {
        replaced: of("b c").runs,
        runs: vec![run("bc")],
    };
    let put = |names: &str| of(names).with_merged(&merged);
    assert_eq!(put("a b c d"), Some(of("a bc d")));
    assert_eq!(put("a new b c d"), Some(of("a new bc d")));
    assert_eq!(put("a b new c d"), None);
    assert_eq!(put("a c d"), None);

    let index = Index::new(Arc::new(InMemory::new()), Path::default(), of("a b c"));
    let mark = index.mark().unwrap();
    let edit = IndexEdit {
        added: vec![run("new")],
        merged: Vec::new(),
    };
    let put = |names: &str| {
        let (manifest, unplaced) = index.with_manifest(of(names)).with_moves(&mark, &edit);
        unplaced.is_empty().then_some(manifest)
    };
    assert_eq!(put("a b c d"), Some(of("a b c new d")));
    assert_eq!(put("ab c d"), Some(of("ab c new d")));
    assert_eq!(put("a b x c d"), Some(of("a b x c new d")));
    assert_eq!(put("a bcd"), None);

    let later = index.with_manifest(of("a b c d")).mark().unwrap();
    assert!(put("a b c d").is_some());
    later.reserve();
    assert_eq!(put("a b c d"), None);
}
