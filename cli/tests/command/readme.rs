//! Every command in the README and in the getting-started page works when the commands are run in order.

#![cfg(unix)]

use std::fs;

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::root;
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;

use crate::agent::settings::{FREE_PORTS, start_agent};
use crate::dev_cluster::{DevCluster, annulus, json_of};

const PAGES: [&str; 2] = ["README.md", "docs/getting-started.md"];

/// Commands that cannot run inside a test, each with the script that runs it.
const RUN_BY_SCRIPTS: [(&str, &str); 3] = [
    ("cargo run -p annulus --example multi_node", "scripts/soak-install"),
    ("./scripts/test", ".ci/run"),
    ("cargo install --locked --path cli", "scripts/soak-install"),
];

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the commands in a page's `sh` blocks, and checks that the page has no other commands.
fn commands(page: &str) -> Vec<String> {
    let text = read(page).replace("\\\n", " ");
    let mut commands = Vec::new();
    for block in text.split("```").skip(1).step_by(2) {
        let (language, body) = block.split_once('\n').unwrap();
        match language {
            "sh" => commands.extend(body.lines().map(normalize).filter(|command| !command.is_empty())),
            "rust,no_run" | "toml" | "text" => {}
            _ => panic!("{page}: this test cannot check a block of {language:?}"),
        }
    }
    // Prose may mention a command only if a block has it too.
    for code in text.split("```").step_by(2).flat_map(|prose| prose.split('`').skip(1).step_by(2)).map(normalize) {
        let is_command = ["annulus ", "cargo ", "./", "export "].iter().any(|start| code.starts_with(start));
        assert!(!is_command || commands.iter().any(|command| command.starts_with(&code)), "{page}: {code} is not run");
    }
    commands
}

/// Removes a comment and extra whitespace.
fn normalize(line: &str) -> String {
    line.split_whitespace().take_while(|word| *word != "#").collect::<Vec<_>>().join(" ")
}

/// The processes that a reader of the page has started. Example addresses are replaced by those of these processes.
#[derive(Default)]
struct Reader {
    cluster: Option<DevCluster>,
    agent: Option<(ChildGuard, String)>,
    consul: Option<Consul>,
    etcd: Option<Etcd>,
}

impl Reader {
    fn follow(page: &str) {
        let mut reader = Self::default();
        for command in commands(page) {
            println!("$ {command}");
            reader.run(&command);
        }
        reader.stop_cluster();
    }

    fn run(&mut self, command: &str) {
        if RUN_BY_SCRIPTS.iter().any(|(known, _)| *known == command) {
            return;
        }
        assert!(!command.contains(['\'', '"', '|', '<', '>', '$', ';', '&']), "this test has no shell: {command}");
        let arguments = command.strip_prefix("annulus ").unwrap_or_default();
        let words: Vec<_> = command.split(' ').collect();
        match words.as_slice() {
            ["export", assignments @ ..] => {
                let names: Vec<_> = assignments.iter().map(|pair| pair.split_once('=').unwrap().0).collect();
                assert_eq!(self.cluster.as_mut().unwrap().paste_export(), names);
            }
            ["annulus", "dev"] | ["annulus", "dev", "--migration"] | ["annulus", "dev", "--nodes", _] => {
                self.start_cluster(Some(words[2..].join(" ")));
            }
            ["annulus", "dev", "--consul", _] => {
                let consul = Consul::start();
                self.start_cluster(consul.as_ref().map(|consul| format!("--consul {}", consul.host())));
                self.consul = consul;
            }
            ["annulus", "dev", "--etcd", _] => {
                let etcd = Etcd::start();
                self.start_cluster(etcd.as_ref().map(|etcd| format!("--etcd {}", etcd.host())));
                self.etcd = etcd;
            }
            ["annulus", "dev", action @ ("kill" | "restart"), node] => {
                self.succeed(arguments);
                self.cluster.as_ref().unwrap().wait_for_health(node, *action == "restart");
            }
            ["annulus", "agent", ..] => {
                let mut agent = annulus(arguments);
                agent.args(FREE_PORTS.into_iter().flat_map(|setting| ["--set", setting]));
                self.agent = Some(start_agent(agent));
            }
            ["annulus", "ring", "--node", "http://127.0.0.1:8080"] => {
                json_of(annulus(&format!("ring --node {}", self.agent.as_ref().unwrap().1)));
            }
            ["annulus", "ring" | "members" | "migrate", ..] if !words.contains(&"--node") => self.succeed(arguments),
            _ => panic!("this test does not know how to run: {command}"),
        }
    }

    fn succeed(&self, arguments: &str) {
        let output = self.cluster.as_ref().expect("no cluster is running").run(arguments);
        assert!(output.status.success() && !output.stdout.is_empty(), "annulus {arguments}: {output:?}");
    }

    /// Replaces the running cluster. `options` is `None` if the cluster needs a server that this machine lacks.
    fn start_cluster(&mut self, options: Option<String>) {
        self.stop_cluster();
        self.cluster = options.map(|options| DevCluster::start_in_terminal(&options));
    }

    fn stop_cluster(&mut self) {
        if let Some(cluster) = self.cluster.take() {
            assert_eq!(cluster.stop("INT"), Some(0));
        }
    }
}

#[test]
fn the_commands_of_the_readme_work() {
    Reader::follow(PAGES[0]);
}

#[test]
fn the_commands_of_getting_started_work() {
    Reader::follow(PAGES[1]);
}

#[test]
fn readme_commands_that_tests_cannot_run_are_covered_by_scripts() {
    let shown = commands(PAGES[0]);
    for (command, script) in RUN_BY_SCRIPTS {
        assert!(shown.iter().any(|line| line == command), "the README no longer shows `{command}`");
        let runs_it = |line: &str| !line.trim_start().starts_with('#') && line.contains(command);
        assert!(read(script).lines().any(runs_it), "{script} does not run `{command}`");
    }
}
