//! Gives benchmarks and soaks the limits that apply between hosts. By default, loopback is exempt from most of them.

use std::process::Command;

use annulus::Config;

/// Applies the limits to a node in this process.
pub fn limited(mut config: Config) -> Config {
    config.memberlist.limit_loopback = true;
    config
}

/// Applies the limits to the agent that `command` runs.
pub fn limited_agent(mut command: Command) -> Command {
    command.env("ANNULUS__MEMBERLIST__LIMIT_LOOPBACK", "true");
    command
}
