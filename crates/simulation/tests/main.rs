//! The simulation's tests. They share one program, because linking it takes longer than most of them.

mod faults;
mod histories;
