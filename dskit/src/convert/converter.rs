//! Converts a dskit file or command line to an Annulus file, with comments for the settings that were not carried over.

use std::fmt;
use std::path::{Path, PathBuf};

use ::config::Value;

use super::converted::Converted;
use super::flags::{self, Flags};
use super::input::{self, Input};
use super::programs::{CORTEX, Dialect, Program};
use super::settings::Settings;
use super::translate::Translator;
use super::values::items;
use annulus::config::ConfigError;
use annulus::internal::config::Variables;
use annulus::internal::config::read_file;
use annulus::internal::config::split_list;
use annulus::internal::config::text;

/// Suffixes of the keys whose values are specific to one process, such as its ID and address.
const IDENTITY: &[&str] = &[
    ".instance_id",
    ".instance_addr",
    ".lifecycler.id",
    ".lifecycler.address",
    "memberlist.node_name",
    "memberlist.advertise_addr",
    "memberlist.bind_addr",
    ".tokens_file_path",
];

/// Converts a Cortex, Mimir, Loki or Tempo configuration to an Annulus configuration.
///
/// The resulting node joins the rings that the configured process joins, and reads those that it reads. To join no
/// ring, see [`Converter::observer`].
#[derive(Clone)]
#[must_use = "a converter does nothing until `convert` is called"]
pub struct Converter {
    /// The program whose configuration is converted, or `None` for Cortex.
    program: Option<Program>,
    text: Option<String>,
    file: PathBuf,
    /// Whether `text` is the `/config` response of a running process.
    is_response: bool,
    flags: Vec<String>,
    expand: Option<Variables>,
    is_observer: bool,
}

/// Omits the input, which may contain secrets.
impl fmt::Debug for Converter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let program = self.dialect().name;
        let file = &self.file;
        f.debug_struct("Converter").field("program", &program).field("file", file).finish_non_exhaustive()
    }
}

impl Converter {
    /// Creates a converter for the given program's configuration.
    pub fn new(program: Program) -> Self {
        Self { program: Some(program), ..Self::cortex() }
    }

    /// Creates a converter for Cortex's configuration.
    pub fn cortex() -> Self {
        Self {
            program: None,
            text: None,
            file: "theirs.yaml".into(),
            is_response: false,
            flags: Vec::new(),
            expand: None,
            is_observer: false,
        }
    }

    /// Uses the `/config` response of a running process as the input. `url` names the source in the output.
    ///
    /// The process's ID, addresses and tokens files are left out, so that the node does not take over its instances.
    pub fn response(self, url: &str, body: impl Into<String>) -> Self {
        Self { file: url.into(), is_response: true, ..self.text(body) }
    }

    /// Reads the input from a file: the program's YAML, manifests with its ConfigMap or container, or arguments.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read or is not text.
    pub fn file(self, path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let path = path.as_ref();
        let bytes = read_file(path)?;
        let text = text::decode(&bytes).map_err(|reason| ConfigError::Syntax { file: path.to_owned(), reason })?;
        Ok(Self { file: path.to_owned(), ..self.text(text) })
    }

    /// Uses a string as the input instead of a file.
    pub fn text(self, text: impl Into<String>) -> Self {
        Self { text: Some(text.into()), is_response: false, ..self }
    }

    /// Adds command-line arguments. As in dskit, they override the file.
    pub fn flags<I: IntoIterator<Item: Into<String>>>(mut self, arguments: I) -> Self {
        self.flags.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Expands `${NAME}` from this process's environment during the conversion. By default, placeholders are kept for
    /// [`Loader::expand_env`](annulus::config::Loader::expand_env).
    pub fn expand_env(self) -> Self {
        Self { expand: Some(Variables::from_process()), ..self }
    }

    /// Produces an observer (`node.observer`), which reads the process's rings and writes to no store. The process's
    /// ID, member name and addresses are left out.
    pub fn observer(self) -> Self {
        Self { is_observer: true, ..self }
    }

    /// Runs the conversion.
    ///
    /// # Errors
    /// Returns [`ConfigError::Syntax`] if the input cannot be parsed, or is not a configuration of these programs.
    pub fn convert(self) -> Result<Converted, ConfigError> {
        let syntax = |reason: String| ConfigError::Syntax { file: self.file.clone(), reason };
        let text = text::decode(self.text.as_deref().unwrap_or_default().as_bytes()).map_err(syntax)?;
        let hidden = text::locate_hidden(&text);
        let mut notes = Vec::from_iter(hidden.map(|place| format!("In the input, {place}, which may hide a setting.")));
        let input = match self.expand.as_ref().filter(|_| !self.is_response) {
            None => input::read(&text, &mut notes),
            Some(variables) => input::read(&variables.expand(&text).map_err(syntax)?, &mut notes).map_err(|reason| {
                variables
                    .find_breaking_variable(&text, |text| input::read(text, &mut Vec::new()).is_ok())
                    .unwrap_or(reason)
            }),
        };
        let mut settings = Settings::default();
        let mut arguments = Vec::new();
        match input.map_err(syntax)? {
            Input::Settings(values) => settings.values = values,
            Input::Arguments(in_file) => arguments = in_file,
        }
        let has_yaml = !settings.values.is_empty();
        if self.is_response {
            if !settings.values.contains_key("target") {
                return Err(syntax("the response names no target, so it is not a /config page".to_owned()));
            }
            settings.values.retain(|key, _| !IDENTITY.iter().any(|end| key.ends_with(end)));
        }
        arguments.extend_from_slice(&self.flags);
        let is_cortex = self.program == Some(Program::Mimir) && is_cortex(&settings, &arguments);
        let dialect = if is_cortex { &CORTEX } else { self.dialect() };
        let flags = flags::read(dialect, &arguments);
        apply_flags(&flags, &mut settings);
        let mut translator = Translator::new(dialect, settings, &self.file);
        translator.is_observer = self.is_observer;
        for note in notes {
            translator.note(note);
        }
        for (applies, note) in [
            (is_cortex, "Mimir has no ingester.lifecycler block, so the input is converted as Cortex's."),
            (self.text.is_some() && text.trim().is_empty(), "The input is empty, so the program's defaults apply."),
            (self.is_response, "The ID, addresses and tokens files of the running process are left out."),
            (
                !has_yaml && flags.others.iter().any(|flag| flag == "-config.file"),
                "The file named by -config.file is not read. Pass it as the input, and the flags after `--`.",
            ),
        ] {
            if applies {
                translator.note(note.to_owned());
            }
        }
        Ok(translator.run(&flags, &self.file))
    }

    fn dialect(&self) -> &'static Dialect {
        self.program.map_or(&CORTEX, Program::dialect)
    }
}

/// Returns `true` if the input configures `ingester.lifecycler`, as Cortex does, and not Mimir's `ingester.ring`.
fn is_cortex(settings: &Settings, arguments: &[String]) -> bool {
    let configures = |dialect: &Dialect, block: &str| {
        settings.has_section(block) || flags::read(dialect, arguments).values.keys().any(|key| key.starts_with(block))
    };
    configures(&CORTEX, "ingester.lifecycler") && !configures(Program::Mimir.dialect(), "ingester.ring")
}

/// As in dskit, a repeatable flag appends to the file's list. For other flags, the last value wins.
fn apply_flags(flags: &Flags, settings: &mut Settings) {
    for (key, values) in &flags.values {
        let value = if is_repeatable(key) {
            let in_file = settings.values.get(key).and_then(items).unwrap_or_default();
            let given = values.iter().flat_map(|value| split_list(value)).map(str::to_owned);
            Value::from(in_file.into_iter().chain(given).collect::<Vec<String>>())
        } else {
            values.last().cloned().unwrap_or_default().into()
        };
        settings.values.insert(key.clone(), value);
    }
}

/// Returns `true` if the key's flag is repeatable.
fn is_repeatable(key: &str) -> bool {
    ["join_members", "rejoin_seed_nodes", "bind_addr", "endpoints", "interface_names"]
        .iter()
        .any(|end| key.ends_with(end))
}
