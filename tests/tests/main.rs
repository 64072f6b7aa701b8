//! Tests of the whole product. They share one program, because linking it takes longer than most of them.

mod cluster;
mod product;
