//! The commands against a node with an admin token.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_show_values_and_keys_only_with_the_token() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "0123456789abcdef").unwrap();
    let token = token.path().to_str().unwrap();
    let protect = |config: &mut Config| config.http.admin_token_file = token.into();
    let app = Application::start("a", protect, with_types).await;
    let with_token = |command: &str| format!("{command} --token-file {token}");
    app.run(&with_token(r#"kv put annulus/kv/zebra {"a":1}"#), 0, &[]);

    for command in ["kv list", "kv get annulus/kv/zebra --output json", "kv export"] {
        app.run(command, 1, &["http.protect_values", "--token-file"]);
        app.run(&with_token(command), 0, &["annulus/kv/zebra"]);
    }
    app.run("kv watch annulus/kv/zebra", 1, &["http.protect_values", "--token-file"]);

    let bundle = "debug bundle --file -";
    assert!(!app.run(bundle, 0, &["the bundle lacks the keys", "annulus_ready"]).contains("zebra"));
    app.run(&with_token(bundle), 0, &["annulus/kv/zebra"]);

    app.run("wait --for ready,fine", 0, &[]);
    app.run("status --all", 0, &["ready"]);
}
