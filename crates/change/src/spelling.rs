//! Suggestions for misspelled names.

use std::collections::BTreeSet;

/// The known name that `name` probably stands for. Case is ignored, and either name may lack its qualifiers.
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.to_lowercase();
    let ranked = known.into_iter().filter_map(|known| {
        let lower = known.to_lowercase();
        let edits = few_edits(unqualified(&name), unqualified(&lower))?;
        Some((edits, strsim::levenshtein(&name, &lower), known))
    });
    ranked.min().map(|(.., known)| known)
}

/// Whether two names differ only in case, in separators and by one edit, as `E-Mial` and `email` do. It is stricter than
/// [`nearest`], which also takes `created_at` for `updated_at`.
///
/// Short words such as `dob` and `job` are often one edit apart, so those must also have the same letters, as `snn` and `ssn` do.
#[must_use]
pub fn is_typo(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| name.to_lowercase().replace([' ', '_', '-'], ""));
    let length_min = one.chars().count().min(other.chars().count());
    let has_same_letters = BTreeSet::from_iter(one.chars()) == BTreeSet::from_iter(other.chars());
    let edits_max = usize::from(length_min >= 5 || (length_min >= 3 && has_same_letters));
    strsim::damerau_levenshtein(&one, &other) <= edits_max
}

fn unqualified(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, last)| last)
}

/// The edit distance, if it is at most a third of the known name and leaves something of the given one.
fn few_edits(name: &str, known: &str) -> Option<usize> {
    let (length, known_length) = (name.chars().count(), known.chars().count());
    let edits_max = known_length.div_ceil(3).min(length.saturating_sub(1));
    (length.abs_diff(known_length) <= edits_max)
        .then(|| strsim::damerau_levenshtein(name, known))
        .filter(|edits| *edits <= edits_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_has_at_most_one_edit() {
        for (one, other, expected) in [
            ("E-Mial", "email", true),
            ("snn", "ssn", true),
            ("phones", "phone", true),
            ("dob", "job", false),
            ("pan", "plan", false),
            ("ip", "id", false),
            ("created_at", "updated_at", false),
        ] {
            assert_eq!(is_typo(one, other), expected, "{one}");
        }
    }

    #[test]
    fn only_a_similar_name_is_suggested() {
        let known = ["a", "customers", "eu.orders", "us.orders"];
        for (name, expected) in [
            ("CUSTOMRES", Some("customers")),
            ("public.customers", Some("customers")),
            ("orders", Some("eu.orders")),
            ("us.order", Some("us.orders")),
            ("us.items", None),
            ("b", None),
            ("", None),
        ] {
            assert_eq!(nearest(name, known), expected, "{name}");
        }
    }
}
