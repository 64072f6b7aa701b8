//! Whether a commit needs change data files (R-C8).

use serde::{Deserialize, Serialize};

/// What becomes of the change rows of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FeedDecision {
    /// They are written.
    Write,
    /// Readers infer them.
    Leave,
    /// There are none: no change of the commit is visible (R-C9).
    Invisible,
}

/// What decides whether the commit of a batch needs change files (R-C8).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FeedOutline {
    /// Whether the table's mode asks for them.
    pub is_wanted: bool,
    /// Whether stored rows die.
    pub has_dead: bool,
    /// Whether rows are written.
    pub has_adds: bool,
    /// Whether visible rows change.
    pub has_changes: bool,
}

/// Decides for all parts of a batch.
#[must_use]
pub(crate) fn decide_feed(outlines: &[FeedOutline]) -> FeedDecision {
    let any = |of: fn(&FeedOutline) -> bool| outlines.iter().any(of);
    if !any(|outline| outline.is_wanted) || !any(|outline| outline.has_dead) {
        // Inserts alone are inferred right by every reader.
        return FeedDecision::Leave;
    }
    if !any(|outline| outline.has_changes) {
        return FeedDecision::Invisible;
    }
    // Also for deletes alone: delta-rs infers the wrong rows from a removed file that has a deletion vector.
    FeedDecision::Write
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_files_are_written_where_visible_rows_die() {
        let outline = |has_dead, has_adds, has_changes| FeedOutline {
            is_wanted: true,
            has_dead,
            has_adds,
            has_changes,
        };
        let decide = |outlines: &[FeedOutline]| decide_feed(outlines);
        assert_eq!(decide(&[outline(true, true, true)]), FeedDecision::Write);
        assert_eq!(decide(&[outline(true, false, true)]), FeedDecision::Write);
        assert_eq!(decide(&[outline(false, true, true)]), FeedDecision::Leave);
        assert_eq!(
            decide(&[outline(true, true, false)]),
            FeedDecision::Invisible
        );
        let apart = [outline(true, false, false), outline(false, true, true)];
        assert_eq!(decide(&apart), FeedDecision::Write, "decided for all parts");
        let unwanted = FeedOutline {
            is_wanted: false,
            ..outline(true, true, true)
        };
        assert_eq!(decide(&[unwanted]), FeedDecision::Leave);
    }
}
