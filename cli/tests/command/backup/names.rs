//! The names of keys are exact in a pipe, and escaped on a terminal.

use serde_json::json;

use super::application::{expect, with_types};
use super::raw::INTO;
use super::single;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listed_name_can_be_deleted_unless_a_warning_says_otherwise() {
    let app = single(with_types).await;
    let file = json!([{ "key": "a\u{a0}b", "value": "" }, { "key": "c\u{3000}\u{200d}", "value": "" }]).to_string();
    app.import(&file, &format!("{INTO} --dry-run"), 0, &["a\u{a0}b: would be added"]);
    app.import(&file, INTO, 0, &["2 keys added"]);
    app.run("kv delete --recurse --dry-run annulus/", 0, &["a\u{a0}b: would be deleted"]);
    for name in app.run("kv list annulus/kv/", 0, &[]).lines() {
        expect(app.command("kv delete").arg(name), 0, &[name]);
    }
    assert_eq!(app.run("kv list annulus/kv/", 0, &[]), "");

    app.import(r#"[{"key":"a\nb","value":""}]"#, INTO, 0, &[]);
    assert_eq!(app.run("kv list annulus/kv/", 0, &["warning", "--output json"]), "annulus/kv/old/a\\nb\n");
}

#[cfg(target_os = "linux")]
mod slow {
    use annulus_core::escape::{is_hidden, shell_word};
    use annulus_testkit::child_process::clean_command;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_terminal_gets_no_hidden_characters_and_its_backup_can_be_imported() {
        if clean_command("script").arg("--version").output().is_err() {
            return annulus_testkit::skip_or_fail("the program `script` of util-linux");
        }
        let app = single(with_types).await;
        let on_terminal = |arguments: &str| {
            let command = app.command(arguments);
            let words = std::iter::once(command.get_program()).chain(command.get_args());
            let words: Vec<_> = words.map(|word| shell_word(word.to_str().unwrap())).collect();
            let output = clean_command("script").args(["-qc", &words.join(" "), "/dev/null"]).output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            assert!(text.contains("marker"), "{arguments}: {text:?}");
            assert!(!text.lines().any(|line| line.contains(is_hidden)), "{arguments}: {text:?}");
            text
        };
        let file = json!([{ "key": "marker\u{9b}31m\u{7f}", "value": "" }, { "key": "marker\u{202e}", "value": "" }]);
        app.import(&file.to_string(), INTO, 0, &["2 keys added"]);

        app.import(&on_terminal("kv export"), "", 0, &["2 unchanged"]);
        on_terminal("kv export annulus/kv/old --format consul");
        on_terminal("kv list");
        on_terminal("kv delete --recurse --dry-run annulus/");
    }
}
