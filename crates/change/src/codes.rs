//! What error and warning codes share: a stable name, and a comment that is also the manual's entry.

macro_rules! documented_codes {
    ($(#[$attribute:meta])* $codes:ident: $($(#[doc = $doc:literal])+ $name:ident = $text:literal;)*) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum $codes { $($(#[doc = $doc])+ $name,)* }

        impl $codes {
            /// Every code of this release.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The printed name.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
            /// The code with that printed name.
            #[must_use]
            pub fn from_name(name: &str) -> Option<Self> {
                match name { $($text => Some(Self::$name),)* _ => None }
            }
            /// The cause and the remedy, in Markdown.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),+),)* }.trim_start()
            }
        }

        impl std::fmt::Display for $codes {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

pub(crate) use documented_codes;
