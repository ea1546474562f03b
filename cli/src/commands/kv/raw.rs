//! `--raw`: reads and writes a key as bytes.

use std::io::{self, IsTerminal as _, Write as _};

use annulus::JSON_PREFIX;
use annulus::http::types::Written;
use annulus::internal::MAX_BODY;
use anyhow::{Result, ensure};

use super::path;
use crate::client::{ApiResponse, Client};
use crate::input;
use crate::output::{Format, escape};

pub(super) async fn get(client: &Client, key: &str, output: Format) -> Result<()> {
    check_output(output)?;
    let bytes = client.bytes(&format!("{}?raw=true", path(key)?)).await?;
    print(&bytes)
}

pub(super) async fn put(client: &Client, path: &str, value: String) -> Result<ApiResponse<Written>> {
    let bytes = if value == "-" { input::bytes(None, MAX_BODY as u64)? } else { value.into_bytes() };
    client.put_bytes(path, bytes).await
}

/// Returns `prefix` with a final slash. Fails unless raw values can be stored under it.
pub(super) fn folder(prefix: &str) -> Result<String> {
    let folder = format!("{}/", prefix.strip_suffix('/').unwrap_or(prefix));
    ensure!(folder.starts_with(JSON_PREFIX), "give a prefix under {JSON_PREFIX}, such as {JSON_PREFIX}consul/");
    Ok(folder)
}

pub(super) fn check_output(output: Format) -> Result<()> {
    ensure!(output == Format::Text, "--raw cannot be combined with --output json");
    Ok(())
}

/// Writes the exact bytes to a file or pipe, and escaped lines to a terminal.
pub(super) fn print(bytes: &[u8]) -> Result<()> {
    let mut stdout = io::stdout().lock();
    if stdout.is_terminal() {
        for line in String::from_utf8_lossy(bytes).lines() {
            writeln!(stdout, "{}", escape(line))?;
        }
    } else {
        stdout.write_all(bytes)?;
    }
    Ok(stdout.flush()?)
}
