//! Conversion of Cortex, Mimir, Loki and Tempo configurations.
//!
//! These programs use Grafana's dskit library, so they share the `memberlist`, `kvstore` and ring blocks. A table in
//! the library maps each setting in these blocks to its Annulus equivalent, and drives the [`Converter`].
//!
//! ```
//! use annulus_dskit::convert::{Converter, Program};
//!
//! let theirs = "memberlist: { join_members: [gossip-ring:7946], compression_enabled: false }";
//! let ours = Converter::new(Program::Mimir).text(theirs).convert()?;
//! assert!(ours.yaml.contains(r#"join_members: ["gossip-ring:7946"]"#));
//! assert!(ours.yaml.contains("compression: none"));
//! # Ok::<(), annulus::config::ConfigError>(())
//! ```

// Source layout:
//
// | file | content |
// |---|---|
// | `programs.rs`, `rings.rs` | the targets, rings and defaults of each program |
// | `input.rs`, `arguments.rs`, `flags.rs`, `settings.rs` | reading files and command lines |
// | `running.rs` | the settings of a running process, for `annulus inspect` |
// | `values.rs` | value conversion |
// | `converter.rs`, `translate.rs`, `draft.rs`, `check.rs` | building and validating the output |

mod arguments;
mod check;
mod converted;
mod converter;
mod draft;
mod flags;
mod input;
mod programs;
mod rings;
pub mod running;
mod settings;
mod translate;
mod values;

pub use self::converted::Converted;
pub use self::converter::Converter;
pub use self::programs::Program;

#[cfg(test)]
mod tests;
