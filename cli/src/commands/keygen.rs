//! `annulus keygen`: generates a gossip encryption key.

use std::process::ExitCode;

use annulus::wire::Key;
use anyhow::Context;
use base64::Engine;
use clap::Args;
use rand::TryRng;
use serde::Serialize;

use crate::output::Format;

/// Generate a gossip encryption key.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  annulus keygen > gossip.key")]
pub(crate) struct Keygen {
    /// Key length in bits.
    #[arg(long, default_value = "256", value_parser = ["128", "192", "256"], value_name = "BITS")]
    bits: String,
}

/// The output of `keygen`.
#[derive(Serialize)]
struct NewKey {
    key: String,
    id: String,
    bits: usize,
}

impl Keygen {
    pub(crate) fn run(&self, output: Format) -> anyhow::Result<ExitCode> {
        let mut key = vec![0; self.bits.parse::<usize>()? / 8];
        rand::rngs::SysRng.try_fill_bytes(&mut key).context("cannot get random bytes from the operating system")?;
        let text = base64::engine::general_purpose::STANDARD.encode(&key);
        let new_key = NewKey { id: Key::new(&key)?.id(), bits: key.len() * 8, key: text };
        output.print(&new_key, || new_key.key.clone())?;
        Ok(ExitCode::SUCCESS)
    }
}
