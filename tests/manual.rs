//! Compiles the manual's examples that need optional features or crates that the library does not depend on.

// Only tests use these, but a development dependency cannot be optional.
#[cfg(feature = "slow")]
use {annulus_kubernetes as _, backend_postgres as _, backend_redis as _};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../docs/messages.md")]
struct Messages;

#[cfg(doctest)]
#[doc = include_str!("../src/testing/actix_web.md")]
struct TestingActixWeb;
