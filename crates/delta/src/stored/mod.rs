//! What a table stores besides its rows, and what each operation does with it.
//!
//! Writing a domain takes a [`Domain`], and naming a file below `_tidegate` takes a [`SidePath`]. A new variant of either
//! does not compile until it has its rules, and a test compares those with `docs/internals/storage.md`.

/// Declares an enum with the stored name of each variant, so that its list of variants is always complete.
macro_rules! named_enum {
    ($(#[$doc:meta])* $kind:ident { $($(#[$variant_doc:meta])* $variant:ident = $name:expr,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $kind {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $kind {
            /// Every variant.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The stored name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }

        impl std::fmt::Display for $kind {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

mod domain;
mod rules;
mod side_path;
#[cfg(test)]
mod stored_test;

pub use domain::{Domain, DomainName};
pub use rules::{
    DomainRules, NamedFiles, OnBranch, OnErasure, OnReplacement, OnRestore, OnVacuum, RowValues,
};
pub use side_path::{SidePath, SidePathRules};
