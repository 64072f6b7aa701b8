//! Links the executable at a fixed address on Linux.
//!
//! Before `main`, the loader would otherwise rewrite every function pointer in a position-independent executable, and
//! copy each page that holds one. That is most of the time of a short command. Libraries, the heap and the stacks are
//! still placed at random.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("TARGET").is_ok_and(|target| target.ends_with("-linux-gnu")) {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
