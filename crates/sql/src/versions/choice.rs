//! Whether the inputs of a view can be read together. Pure.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_change::{Warning, WarningCode};

/// Versions by table id.
pub(crate) type Versions = BTreeMap<String, u64>;

/// The version of a table that a pass offers to views.
#[derive(Clone, Debug, Default)]
pub(crate) struct Input {
    pub(crate) id: String,
    pub(crate) version: u64,
    /// The mirrors from which its rows come.
    pub(crate) mirrors: BTreeSet<String>,
    /// Why it must not be read now.
    pub(crate) not_ready: Option<String>,
    /// Why it lacks changes that no waiting will bring.
    pub(crate) stale: Option<String>,
    /// Why it is not as of the latest transaction of its mirrors.
    pub(crate) unaligned: Option<String>,
    /// Whether it is a view that may itself hold half of a transaction.
    pub(crate) is_inexact: bool,
    /// Whether `AT MOST EVERY` keeps it at an earlier transaction.
    pub(crate) is_postponed: bool,
    /// Whether its mirror has committed a later version, and offers that only when the other tables have followed.
    pub(crate) is_withheld: bool,
}

/// The inputs of one view, taken together.
#[derive(Debug, Default)]
pub(crate) struct Choice {
    pub(crate) versions: Versions,
    pub(crate) mirrors: BTreeSet<String>,
    /// Whether more than one input comes from a mirror, or one is inexact, so that the view could see half of a
    /// transaction.
    pub(crate) combines_mirrored: bool,
    /// Whether an input from a mirror is postponed.
    pub(crate) is_postponed: bool,
    /// Whether an input has a later version than it offers.
    pub(crate) is_withheld: bool,
    pub(crate) not_ready: Option<String>,
    pub(crate) stale: Option<String>,
    pub(crate) unaligned: Option<String>,
}

impl Choice {
    pub(crate) fn of(inputs: Vec<Input>) -> Self {
        let mut choice = Self::default();
        for input in inputs {
            if !input.mirrors.is_empty() {
                choice.combines_mirrored |= input.is_inexact || !choice.mirrors.is_empty();
                choice.is_postponed |= input.is_postponed;
                choice.is_withheld |= input.is_withheld;
                choice.unaligned = choice.unaligned.or(input.unaligned);
            }
            choice.versions.insert(input.id, input.version);
            choice.mirrors.extend(input.mirrors);
            choice.not_ready = choice.not_ready.or(input.not_ready);
            choice.stale = choice.stale.or(input.stale);
        }
        choice
    }

    /// Why the versions are not those of one source transaction.
    pub(crate) fn inexact(&self) -> Option<String> {
        if self.mirrors.len() > 1 {
            return Some(format!("they come from {} mirrors", self.mirrors.len()));
        }
        self.unaligned.clone().filter(|_| self.combines_mirrored)
    }

    /// Whether a view has already read a later version of some input.
    pub(crate) fn is_before(&self, read: &Versions) -> bool {
        self.versions
            .iter()
            .any(|(id, version)| read.get(id) > Some(version))
    }
}

pub(crate) fn behind(reason: &str) -> Warning {
    Warning::new(
        WarningCode::ViewWaiting,
        format!("the view is behind: {reason}"),
    )
}

pub(crate) fn inexact(reason: &str) -> Warning {
    let message = format!("the inputs are not as of one source transaction: {reason}");
    Warning::new(WarningCode::ViewInexact, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(mirror: Option<&str>, unaligned: Option<&str>) -> Input {
        Input {
            mirrors: mirror.map(str::to_owned).into_iter().collect(),
            unaligned: unaligned.map(str::to_owned),
            ..Input::default()
        }
    }

    #[test]
    fn only_a_combination_of_mirrored_tables_can_be_inexact() {
        let inexact = |a: &Input, b: &Input| Choice::of(vec![a.clone(), b.clone()]).inexact();
        let logged = input(Some("shop"), None);
        let polled = input(Some("shop"), Some("polled"));
        let local = input(None, Some("flow"));
        assert_eq!(inexact(&logged, &logged), None);
        assert_eq!(inexact(&logged, &local), None);
        assert_eq!(inexact(&polled, &local), None);
        assert_eq!(inexact(&logged, &polled).as_deref(), Some("polled"));
        assert!(inexact(&logged, &input(Some("bank"), None)).is_some());
    }

    #[test]
    fn one_withheld_input_makes_the_choice_withheld() {
        let offered = input(Some("shop"), None);
        let withheld = Input {
            is_withheld: true,
            ..offered.clone()
        };
        assert!(Choice::of(vec![withheld, offered.clone()]).is_withheld);
        assert!(!Choice::of(vec![offered]).is_withheld);
    }

    #[test]
    fn a_recreated_input_is_not_an_earlier_version() {
        let choice = Choice::of(vec![Input {
            id: "new".to_owned(),
            version: 2,
            ..Input::default()
        }]);
        let is_before =
            |id: &str, version| choice.is_before(&Versions::from([(id.to_owned(), version)]));
        assert!(is_before("new", 3));
        assert!(!is_before("new", 2));
        assert!(!is_before("old", 3));
    }
}
