//! Adds to clap: groups of commands in the help, `--watch 5s` without an equals sign, and an error for a value that
//! clap reads as a request for help.

use std::ffi::OsString;
use std::fmt::Write as _;

use annulus::internal::parse_duration;
use clap::error::ErrorKind;
use clap::{Command, Parser};

/// The headings of the help, each with its commands. The remaining commands follow under [`OTHER`].
const GROUPS: [(&str, &[&str]); 5] = [
    ("Setup", &["dev", "agent", "config", "deploy"]),
    ("Health", &["status", "members", "problems", "explain", "wait", "decode", "debug"]),
    ("Data", &["ring", "partitions", "rows", "shards", "kv"]),
    ("Migration", &["migrate", "inspect", "label"]),
    ("Encryption", &["keygen", "keys"]),
];
const OTHER: &str = "Other";

/// Parses the command line. Exits after printing the help or a usage error.
pub(crate) fn parse<T: Parser>() -> T {
    let arguments = join_intervals(std::env::args_os());
    let matches = with_groups(T::command()).try_get_matches_from(&arguments);
    let error = match matches.and_then(|matches| T::from_arg_matches(&matches)) {
        Ok(parsed) => return parsed,
        Err(error) => error,
    };

    // The help exits with 0, which a script would take for success.
    if error.kind() == ErrorKind::DisplayHelp
        && let Some(value) = value_read_as_help(T::command(), arguments)
    {
        let _ = error.print();
        let message =
            format!("{value:?} was read as --help, so nothing was done. If it is a value, put -- before it\n");
        clap::Error::raw(ErrorKind::UnknownArgument, message).exit();
    }
    error.exit()
}

/// Returns the argument that made clap show the help, if it may be meant as a value. That is a word such as `-host`, or
/// the help flag in the place of the value of `kv put --raw`.
fn value_read_as_help(root: Command, mut arguments: Vec<OsString>) -> Option<OsString> {
    const PLACEHOLDER: &str = "\0";

    let Some(flag) = arguments.iter_mut().find(|argument| *argument == "-h" || *argument == "--help") else {
        return arguments.into_iter().find(|argument| argument.as_encoded_bytes().starts_with(b"-h"));
    };
    let flag = std::mem::replace(flag, PLACEHOLDER.into());
    let matches = root.ignore_errors(true).try_get_matches_from(arguments).ok()?;
    let put = matches.subcommand_matches("kv")?.subcommand_matches("put")?;
    let is_raw = put.get_one::<bool>("raw") == Some(&true);
    (is_raw && put.get_one::<String>("value")? == PLACEHOLDER).then_some(flag)
}

/// Replaces clap's list of commands with one list for each group.
fn with_groups(root: Command) -> Command {
    let group_of = |name: &str| GROUPS.iter().find(|(_, names)| names.contains(&name)).map_or(OTHER, |group| group.0);
    let mut lists = String::new();
    let style = *root.get_styles().get_header();
    for group in GROUPS.iter().map(|group| group.0).chain([OTHER]) {
        let commands = root.get_subcommands().filter(|command| group_of(command.get_name()) == group).cloned();
        let list = Command::new(group).subcommands(commands).disable_help_subcommand(true);
        let list = list.help_template("{subcommands}").render_help();
        let _ = writeln!(lists, "{style}{group} commands:{style:#}\n{}", list.ansi());
    }
    root.mut_subcommands(|command| command.hide(true))
        .override_usage("annulus [OPTIONS] <COMMAND>")
        .before_help(lists.trim_end().to_owned())
        .help_template("{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}")
}

/// Rewrites `--watch 5s` as `--watch=5s`. The value is optional, so clap would take it for an address or a name.
fn join_intervals(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut arguments = arguments.peekable();
    let mut joined = Vec::new();
    while let Some(mut argument) = arguments.next_if(|argument| argument != "--") {
        if let Some(value) = arguments.next_if(|next| argument == "--watch" && next.to_str().is_some_and(is_interval)) {
            argument.push("=");
            argument.push(value);
        }
        joined.push(argument);
    }
    joined.extend(arguments);
    joined
}

/// Returns `true` for a duration such as `5s`. Days do not count, because `1234d` may be a container's host name.
pub(crate) fn is_interval(text: &str) -> bool {
    !text.ends_with(|last: char| last == 'd' || last.is_ascii_digit()) && parse_duration(text).is_ok()
}
