//! Gives benchmarks and soaks the limits that apply between hosts. By default, loopback is exempt from most of them.

use std::process::Command;

use annulus::Config;

/// Applies the limits to a node in this process.
pub fn limited(mut config: Config) -> Config {
    config.memberlist.limit_loopback = true;
    config
}

/// Applies the limits to the agent that `command` runs. The release in `ANNULUS_VERSION_BEFORE` stays exempt, because
/// releases up to 0.1.4 reject the setting.
pub fn limited_agent(mut command: Command) -> Command {
    let before = std::env::var_os("ANNULUS_VERSION_BEFORE");
    let is_earlier = command.get_args().chain([command.get_program()]).any(|word| Some(word) == before.as_deref());
    if !is_earlier {
        command.env("ANNULUS__MEMBERLIST__LIMIT_LOOPBACK", "true");
    }
    command
}
