//! An empty package that gives every build of the workspace the same features.
//!
//! Cargo compiles a dependency with the features that the selected packages ask for, so selecting one package would
//! compile much of the tree again. Selecting this package too restores the features of the whole workspace. It has no
//! library or test, so it adds nothing to such a build. A release does not select it.
