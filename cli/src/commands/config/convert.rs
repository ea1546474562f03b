//! `annulus config convert`: converts a Cortex, Mimir, Loki or Tempo configuration from a file or a `/config` URL.

use std::path::{Path, PathBuf};
use std::time::Duration;

use annulus_core::escape::hide_password;
use annulus_dskit::convert::{Converter, Program};
use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use reqwest::Method;
use serde_json::json;

use crate::address;
use crate::client::connection::{Endpoint, RequestError, read_body};
use crate::output::{Format, escape};

/// Timeout for the whole request to a `/config` URL.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum size of a `/config` response.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The configuration to convert.
#[derive(Debug, Args)]
pub(crate) struct ConvertArgs {
    /// The program that the configuration belongs to: cortex, mimir, loki or tempo.
    #[arg(long, value_name = "PROGRAM", value_parser = parse_program)]
    from: Source,

    /// The URL of a running process's /config page (recommended), or a file with the program's YAML, its ConfigMap or
    /// its command-line arguments.
    #[arg(value_name = "FILE", required_unless_present = "flags")]
    file: Option<PathBuf>,

    /// Replace ${NAME} with environment variables during conversion. By default the references stay in the output.
    #[arg(long, alias = "config.expand-env")]
    expand_env: bool,

    /// Produce an observer: a node that reads the rings, joins none and never writes to a store.
    #[arg(long)]
    observer: bool,

    /// The program's command-line flags, which override the file: -- -target=querier
    #[arg(last = true, value_name = "FLAG", allow_hyphen_values = true)]
    flags: Vec<String>,
}

/// The value of `--from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Cortex,
    Grafana(Program),
}

fn parse_program(text: &str) -> Result<Source, String> {
    if text == "cortex" {
        return Ok(Source::Cortex);
    }
    text.parse().map(Source::Grafana).map_err(|_| "expected one of cortex, mimir, loki, tempo".to_owned())
}

impl ConvertArgs {
    pub(super) fn run(self, ca_cert: Option<&Path>, output: Format) -> anyhow::Result<()> {
        let converter = match self.from {
            Source::Cortex => Converter::cortex(),
            Source::Grafana(program) => Converter::new(program),
        };
        let converter = if self.expand_env { converter.expand_env() } else { converter }.flags(self.flags);
        let converter = if self.observer { converter.observer() } else { converter };
        let page = if self.from == Source::Grafana(Program::Tempo) { "/status/config" } else { "/config" };
        let url = self.file.as_deref().filter(|file| !file.exists()).and_then(Path::to_str);
        let url =
            url.filter(|name| address::is_likely(name)).map(address::url).transpose().map_err(anyhow::Error::msg)?;
        let converter = match (&url, &self.file) {
            (Some(url), _) => {
                let shown = hide_password(url.split('?').next().unwrap_or(url)).to_string();
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                let body = runtime.block_on(download(url, page, ca_cert));
                converter.response(&shown, body.with_context(|| format!("cannot read {}", escape(&shown)))?)
            }
            (None, Some(file)) if file.try_exists().is_ok_and(|exists| !exists) => {
                bail!("{}: there is no such file; pass a file, or a URL such as http://HOST:PORT{page}", file.display())
            }
            (None, Some(file)) => converter.file(file)?,
            (None, None) => converter,
        };
        let converted = converter.convert()?;
        // Standard output is usually redirected to a file, so the summary goes to standard error.
        let list = |keys: &[String]| if keys.is_empty() { "no ring".to_owned() } else { keys.join(", ") };
        if self.observer {
            eprintln!("the node will be an observer: it joins no ring and writes to no store");
        } else {
            eprintln!("the node will join: {}", escape(&list(&converted.joined_rings)));
        }
        if !converted.read_rings.is_empty() {
            eprintln!("the node will only read: {}", escape(&list(&converted.read_rings)));
        }
        if !converted.joined_rings.is_empty() {
            eprintln!(
                "note: The node owns a share of the keys of each ring that it joins. To only watch the fleet, add \
                 --observer, or use `annulus inspect`."
            );
        }
        for note in &converted.notes {
            eprintln!("note: {}", escape(note));
        }
        if url.is_none() {
            eprintln!("note: For the values that a process really uses, convert its URL: http://HOST:PORT{page}");
        }
        for problem in &converted.problems {
            eprintln!("still to do: {}: {}", escape(&problem.key), escape(&problem.reason));
        }
        let report = json!({
            "yaml": converted.yaml,
            "problems": converted.problems,
            "joined_rings": converted.joined_rings,
            "read_rings": converted.read_rings,
            "notes": converted.notes,
            "observer": self.observer,
        });
        output.print(&report, || converted.yaml.trim_end().to_owned())?;
        Ok(())
    }
}

/// Downloads `url`, appending the path `page` if the URL has none. Drops any query, such as `mode=diff`, so that the
/// response has the complete configuration.
async fn download(url: &str, page: &str, ca_cert: Option<&Path>) -> anyhow::Result<String> {
    let reason = |(RequestError::Connect(reason) | RequestError::Broken(reason))| anyhow!(reason);
    let endpoint = Endpoint::new("FILE", url, ca_cert)?;
    let has_path = url.parse::<http::Uri>().is_ok_and(|uri| !uri.path().trim_matches('/').is_empty());
    let request = endpoint.request(Method::GET, if has_path { "" } else { page }).timeout(TIMEOUT);
    let response = request.send().await.map_err(|error| reason(error.into()))?;
    let status = response.status();
    ensure!(status.is_success(), "the server returned {status}; use the {page} page on the process's own HTTP port");
    let body = read_body(response, MAX_RESPONSE_BYTES).await.map_err(reason)?;
    String::from_utf8(body.context("the response is larger than 1 MiB")?).context("the response is not text")
}
