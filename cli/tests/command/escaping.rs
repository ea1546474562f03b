//! Tests that names reach every output unchanged, or escaped only as that output requires, and that passwords in URLs
//! reach none.

#![cfg(unix)]

use std::process::{Command, Output, Stdio};

use annulus_core::escape::{is_hidden, needs_escapes, printable, shell_command};
use annulus_testkit::child_process::ChildGuard;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use crate::agent::settings::{FREE_PORTS, start_agent};
use crate::dev_cluster::{DEADLINE, annulus, eventually, json_of, lines};

/// Pieces that have a meaning in a shell, in JSON, in HTML or in a URL, and text that `escape_debug` alters.
const VISIBLE: [&str; 20] = [
    "'",
    "\"",
    "\\",
    " ",
    ";",
    "$;",
    "`",
    "*",
    "<b>",
    "&",
    "#",
    "%2f",
    "!",
    "~",
    "-",
    "|",
    "(",
    "é",
    "e\u{301}",
    "नोड",
];

const HIDDEN: [&str; 7] = ["\n", "\r", "\t", "\u{1b}[31m", "\u{9b}", "\u{202e}", "\u{a0}"];

fn text_of(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn a_shell_reads_suggested_arguments_back_unchanged() {
    let mut rng = StdRng::seed_from_u64(1);
    let pieces = [&VISIBLE[..], &HIDDEN, &["7", "$x"]].concat();
    let names: Vec<String> =
        (0..500).map(|_| (0..rng.random_range(0..6)).map(|_| *pieces.choose(&mut rng).unwrap()).collect()).collect();
    let names: Vec<&str> = ["-x"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let line = shell_command(r"printf '%s\0'", &names);
    assert_eq!(printable(&line), line, "printing the suggestion does not alter it");
    for name in &names {
        let shown = printable(name);
        assert!(!needs_escapes(&shown) && printable(&shown) == shown, "{name:?}");
    }
    let output = Command::new("bash").args(["-c", &line]).output().unwrap();
    assert_eq!(text_of(&output), format!("--\0{}\0", names.join("\0")));
}

#[test]
fn a_name_is_the_same_in_every_output_and_a_reason_stays_on_its_log_line() {
    for seed in 0..3 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut pieces = VISIBLE;
        pieces.shuffle(&mut rng);
        let name = format!("a{}z", pieces.concat());
        let folder = tempfile::tempdir().unwrap();
        let config = serde_json::json!({
            "node": { "id": name, "address": "127.0.0.1:9095", "data_dir": folder.path() },
            "rings": [{ "name": "ingester", "replication_factor": 1, "heartbeat_period": "1s" }],
            "kv": { "store": "multi", "multi": { "primary": "inmemory", "secondary": "memberlist" } },
            "migration": { "enabled": true, "steady_for": "1s" },
        });
        let file = folder.path().join("node.json");
        std::fs::write(&file, config.to_string()).unwrap();
        let mut command = annulus("agent --config");
        command.arg(file).args(FREE_PORTS.into_iter().flat_map(|setting| ["--set", setting]));
        let mut agent = ChildGuard::from(command.stderr(Stdio::piped()).spawn().unwrap());
        let log = lines(agent.stderr.take().unwrap());
        let log_line = |part: &str| loop {
            let line = log.recv_timeout(DEADLINE).unwrap_or_else(|_| panic!("the log has no {part:?}"));
            assert!(line.starts_with("20") && !line.contains(is_hidden), "{line:?}");
            if line.contains(part) {
                break line;
            }
        };
        let url = log_line("url=").split_once("url=").unwrap().1.split(' ').next().unwrap().to_owned();
        let command = |arguments: &str| annulus(&format!("{arguments} --node {url}"));

        eventually(|| json_of(command("ring")), |rings| rings["rings"][0]["instances"][0]["id"] == *name);
        assert_eq!(json_of(command("members"))["members"][0]["name"], *name);
        for arguments in ["members", "ring ingester"] {
            let text = text_of(&command(arguments).output().unwrap());
            assert!(text.contains(&name), "{name}: {text}");
        }
        let bundle = || {
            let text = text_of(&command("debug bundle --file -").output().unwrap());
            serde_json::from_str::<serde_json::Value>(text.lines().nth(1).unwrap()).unwrap()["answers"].take()
        };
        let answers =
            eventually(bundle, |answers| answers["/api/v1/migration/guide"]["fleet"]["nodes"][&name].is_object());
        assert_eq!(answers["/api/v1/keys"]["members"][0], *name);

        let page = async {
            annulus_testkit::http_client()
                .build()?
                .get(format!("{url}memberlist"))
                .header("accept", "text/html")
                .send()
                .await?
                .text()
                .await
        };
        let page = tokio::runtime::Runtime::new().unwrap().block_on(page).unwrap();
        let html = name.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;");
        assert!(page.contains(&html), "{html}: {page}");

        let reason = format!("ticket 7{}", HIDDEN.concat());
        let output = command("migrate mirror --no-wait").args(["--reason", &reason]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(log_line("ticket 7").contains(r"ticket 7\n\r\t"));
        let history = || text_of(&command("migrate log").output().unwrap());
        eventually(history, |history| history.contains(&*printable(&reason)));
    }
}

#[test]
fn a_password_in_a_url_is_never_printed() {
    let mut agent = annulus("agent --set node.id=a --set node.address=127.0.0.1:9095 --set rings.0.name=ingester");
    agent.args(FREE_PORTS.into_iter().flat_map(|setting| ["--set", setting]));
    let (_agent, url) = start_agent(agent);
    let with = |password: &str| url.replace("//", &format!("//admin:{password}@"));
    let bundle = text_of(&annulus("debug bundle --file - --node").arg(with("hunter2")).output().unwrap());
    assert!(bundle.contains("ingester") && bundle.contains("***@") && !bundle.contains("hunter"), "{bundle}");
    for password in ["hunter/2", "hunter,hunter", "hunter 2", "hunter#2"] {
        let output = annulus("debug bundle --file - --node").arg(with(password)).output().unwrap();
        assert!(!output.status.success() && !text_of(&output).contains("hunter"), "{password}: {output:?}");
    }
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.yaml");
    std::fs::write(&file, "node: { id: a }").unwrap();
    for settings in [
        "kv.store=consul --set kv.consul.host",
        "kv.store=etcd --set kv.etcd.endpoints",
        "memberlist.join_members",
        "http.advertise",
    ] {
        let output = annulus(&format!("config check --set {settings}={} --config", with("hunter2")))
            .arg(&file)
            .output()
            .unwrap();
        assert!(output.status.code() == Some(1) && !text_of(&output).contains("hunter"), "{settings}: {output:?}");
    }
}
