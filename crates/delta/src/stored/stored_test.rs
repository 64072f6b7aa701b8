//! The rules agree with the manual, and with what released versions do.

use super::{Domain, OnBranch, OnErasure, OnReplacement, OnRestore, RowValues, SidePath};

/// The rows of the manual's table with this first heading, without their last cell.
fn documented(heading: &str) -> Vec<String> {
    let manual = include_str!("../../../../docs/internals/storage.md");
    let (_, table) = manual.split_once(&format!("\n| {heading} |")).unwrap();
    let rows = table.lines().skip(2).take_while(|row| row.starts_with('|'));
    rows.map(|row| row.rsplit_once(" | ").unwrap().0.to_owned())
        .collect()
}

fn shown(domain: &Domain) -> String {
    let suffix = if domain.has_shards() { "*" } else { "" };
    format!("`{domain}{suffix}`")
}

#[test]
fn the_manual_has_the_rules_of_every_domain() {
    let rows = Domain::ALL.iter().map(|domain| {
        let rules = Domain::rules_of(domain.name());
        assert_eq!(rules, domain.rules());
        format!(
            "| {} | {:?} | {:?} | {:?} | {:?} | {:?} | {:?}",
            shown(domain),
            rules.restore,
            rules.replacement,
            rules.branch,
            rules.files,
            rules.erasure,
            rules.values
        )
        .to_lowercase()
    });
    assert_eq!(documented("Domain"), Vec::from_iter(rows));
}

#[test]
fn the_manual_has_the_rules_of_every_side_path() {
    let rows = SidePath::ALL.iter().map(|side| {
        assert_eq!(SidePath::of(side.name()), Some(*side));
        let rules = side.rules();
        let domains = Vec::from_iter(rules.listed_in.iter().map(shown)).join(", ");
        format!(
            "| `{side}` | {domains} | {:?} | {:?} | {:?}",
            rules.vacuum, rules.erasure, rules.values
        )
        .to_lowercase()
    });
    assert_eq!(documented("Side path"), Vec::from_iter(rows));
}

#[test]
fn an_erasure_keeps_nothing_that_can_hold_keys() {
    let domains = Domain::ALL
        .iter()
        .map(|domain| (domain.name(), domain.rules().values, domain.rules().erasure));
    let sides = SidePath::ALL
        .iter()
        .map(|side| (side.name(), side.rules().values, side.rules().erasure));
    for (name, values, erasure) in domains.chain(sides) {
        let has_keys = matches!(values, RowValues::Keys | RowValues::Any);
        let is_removed = matches!(erasure, OnErasure::Purged | OnErasure::Emptied);
        assert!(is_removed || !has_keys, "{name}");
    }
}

#[test]
fn unknown_domains_are_treated_as_in_earlier_releases() {
    for (name, restore, replacement) in [
        ("delta.rowTracking", OnRestore::Kept, OnReplacement::Kept),
        ("delta.clustering2", OnRestore::Kept, OnReplacement::Kept),
        ("tidegate.new", OnRestore::Rewound, OnReplacement::Reset),
        (
            "tidegate.state.10",
            OnRestore::Rewound,
            OnReplacement::Reset,
        ),
        (
            "tidegate.warnings.1",
            OnRestore::Rewound,
            OnReplacement::Reset,
        ),
        (
            "tidegate.restores.1",
            OnRestore::Rewound,
            OnReplacement::Kept,
        ),
        (
            "tidegate.format.1",
            OnRestore::Rewound,
            OnReplacement::Enforced,
        ),
        (
            "tidegate.erasures.new",
            OnRestore::Kept,
            OnReplacement::Enforced,
        ),
    ] {
        let rules = Domain::rules_of(name);
        assert_eq!(rules.restore, restore, "{name}");
        assert_eq!(rules.replacement, replacement, "{name}");
        assert_eq!(rules.branch, OnBranch::Updated, "{name}");
    }
}

#[test]
fn shards_have_their_released_names_and_the_rules_of_their_domain() {
    for (domain, name) in [
        (Domain::Rejects, "tidegate.state.2.7"),
        (Domain::Batches, "tidegate.batches.7"),
        (Domain::Producers, "tidegate.producers.7"),
        (Domain::Files, "tidegate.files.7"),
    ] {
        assert_eq!(domain.shard(7).0, name);
        assert_eq!(Domain::rules_of(name), domain.rules());
    }
}
