//! Checks that every released command and flag is still accepted, and that none has become mandatory.

use annulus_testkit::checks::releases::{Facts, assert_compatible};
use clap::{Arg, Command, CommandFactory};

#[test]
fn released_commands_and_flags_are_accepted() {
    let mut root = crate::Cli::command();
    root.build();
    let mut facts = Facts::new();
    describe(&root, "annulus", &mut facts);
    assert_compatible("commands", &facts);
}

fn describe(command: &Command, path: &str, facts: &mut Facts) {
    facts.insert(path.to_owned());
    facts.extend(command.is_subcommand_required_set().then(|| format!("{path} requires a subcommand")));
    for argument in command.get_arguments() {
        for name in spellings(argument) {
            let subject = format!("{path} {name}");
            facts.extend(argument.is_required_set().then(|| format!("{path} requires {name}")));
            facts.extend(properties(argument).iter().map(|property| format!("{subject} {property}")));
            let conflicts = command.get_arg_conflicts_with(argument).into_iter().flat_map(spellings);
            facts.extend(conflicts.map(|other| format!("{subject} requires no {other}")));
            facts.insert(subject);
        }
    }
    for child in command.get_subcommands() {
        for name in child.get_all_aliases().chain([child.get_name()]) {
            describe(child, &format!("{path} {name}"), facts);
        }
    }
}

fn spellings(argument: &Arg) -> Vec<String> {
    let long = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let short = argument.get_short().map(|short| format!("-{short}"));
    let position = argument.get_index().map(|index| format!("<{index}>"));
    long.map(|long| format!("--{long}")).chain(short).chain(position).collect()
}

fn properties(argument: &Arg) -> Vec<String> {
    if !argument.get_action().takes_values() {
        return vec!["is a switch".to_owned()];
    }
    let mut found = vec!["takes a value".to_owned()];
    found.extend(matches!(argument.get_action(), clap::ArgAction::Append).then(|| "repeats".to_owned()));
    found.extend(argument.get_value_delimiter().map(|delimiter| format!("splits at {delimiter}")));
    found.extend(argument.get_env().map(|name| format!("reads {}", name.display())));
    found.extend(argument.get_default_values().iter().map(|value| format!("defaults to {}", value.display())));
    for value in argument.get_possible_values() {
        found.extend(value.get_name_and_aliases().map(|name| format!("accepts {name}")));
    }
    found
}
