//! Links the binary of a development build at a fixed address.
//!
//! Without optimization it has over a million pointers for the loader to adjust. That takes half of a short command's
//! time, and the tests run thousands of commands. A release stays position-independent.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_development = env::var("PROFILE").is_ok_and(|profile| profile == "debug")
        && env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some();
    if is_development && env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
