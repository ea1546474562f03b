//! Compiles the manual's examples that need optional features or crates that the library does not depend on.

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../docs/messages.md")]
struct Messages;

#[cfg(doctest)]
#[doc = include_str!("../src/testing/actix_web.md")]
struct TestingActixWeb;
