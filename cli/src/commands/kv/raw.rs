//! `--raw`: reads, writes and watches a key as bytes.

use std::io::{self, IsTerminal as _, Write as _};

use annulus::JSON_PREFIX;
use annulus::http::MAX_BODY;
use annulus::http::types::{StoreChange, Written};
use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::{explain_unknown_parameter, path};
use crate::client::{ApiResponse, Client};
use crate::input;
use crate::output::log::print_stderr;
use crate::output::{Format, escape};

pub(super) async fn get(client: &Client, key: &str, output: Format) -> Result<()> {
    check_output(output)?;
    let bytes = client.bytes(&format!("{}?raw=true", path(key)?)).await.map_err(explain_unknown_parameter)?;
    print(&bytes)
}

pub(super) async fn put(client: &Client, path: &str, value: String) -> Result<ApiResponse<Written>> {
    let bytes = if value == "-" { input::bytes(None, MAX_BODY as u64)? } else { value.into_bytes() };
    client.put_bytes(path, bytes).await.map_err(explain_unknown_parameter)
}

pub(super) async fn watch(client: &Client, key: &str, output: Format) -> Result<()> {
    check_output(output)?;
    let path = format!("{}?watch=true&raw=true", path(key)?);
    let mut changes = client.stream(&path).await.map_err(explain_unknown_parameter)?;
    loop {
        let change: StoreChange = changes.next().await?;
        if change.version.is_none() {
            print_stderr(&format!("there is no key {key:?}"));
            continue;
        }
        let encoded = change.value.as_str().context("the key's value is not raw; repeat this without --raw")?;
        let mut bytes = BASE64_STANDARD.decode(encoded).context("cannot parse an event from the node")?;
        bytes.push(b'\n');
        print(&bytes)?;
    }
}

/// Returns `prefix` with a final slash. Fails unless raw values can be stored under it.
pub(super) fn folder(prefix: &str) -> Result<String> {
    let folder = format!("{}/", prefix.strip_suffix('/').unwrap_or(prefix));
    ensure!(folder.starts_with(JSON_PREFIX), "give a prefix under {JSON_PREFIX}, such as {JSON_PREFIX}consul/");
    Ok(folder)
}

fn check_output(output: Format) -> Result<()> {
    ensure!(output == Format::Text, "--raw cannot be combined with --output json");
    Ok(())
}

/// Writes the exact bytes to a file or pipe, and escaped lines to a terminal.
fn print(bytes: &[u8]) -> Result<()> {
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
