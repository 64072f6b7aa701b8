//! Tests of the whole product. They share one program, because linking it takes longer than most of them.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the test runner captures the output of tests"
)]

mod cluster;
mod product;
