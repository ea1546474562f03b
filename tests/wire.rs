//! Tests of the gossip wire format.

mod fuzz_corpus;
mod inspect;
mod vectors;
