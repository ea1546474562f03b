//! Static checks of the Dockerfile. `scripts/soak image` builds the file system that it describes and runs the program
//! in it.

use std::fs;

use annulus::Config;
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::root;

use crate::manifests::kit;

/// Returns the instructions, with continuation lines joined.
fn instructions() -> Vec<(String, String)> {
    let text = fs::read_to_string(root().join("deploy/Dockerfile")).unwrap().replace("\\\n", " ");
    let lines = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
    lines.map(|(name, rest)| (name.to_owned(), rest.split_whitespace().collect::<Vec<_>>().join(" "))).collect()
}

#[test]
fn dockerfile_matches_the_manifests_and_the_cli() {
    let all = instructions();
    let last = all.iter().rposition(|(name, _)| name == "FROM").unwrap();
    assert_eq!(all[last].1, "scratch", "the image contains only the deploy/rootfs output");
    let of = |name: &str| {
        let found = all[last..].iter().find(|(one, _)| one == name);
        found.unwrap_or_else(|| panic!("the image has no {name}")).1.clone()
    };
    let list = |text: &str| serde_json::from_str::<Vec<String>>(text).unwrap();

    // The user is numeric, exists in the image and is not root.
    let user = of("USER");
    let script = fs::read_to_string(root().join("deploy/rootfs")).unwrap();
    assert!(user != "0:0" && script.contains(&format!("annulus:x:{user}:")), "{user}");
    assert_eq!(list(&of("ENTRYPOINT")), ["/usr/bin/annulus"]);
    assert_eq!(list(&of("CMD")), ["agent", "--config", "/etc/annulus/annulus.yaml"]);
    let health = list(of("HEALTHCHECK").split_once("CMD ").unwrap().1);
    assert_eq!(health[0], "annulus");
    // The agent must accept the arguments of `CMD` and of the health check. Exit code 2 would mean a usage error.
    for arguments in [&list(&of("CMD"))[..], &health[1..]] {
        let arguments = arguments.iter().map(|one| one.replace("5s", "10ms"));
        let output = annulus_command().args(arguments).output().unwrap();
        assert_ne!(output.status.code(), Some(2), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let port = Config::default().memberlist.bind_port;
    assert_eq!(of("EXPOSE"), format!("{port}/tcp {port}/udp 8080/tcp"));
    // One build argument passes the commit to both the label and the program. Each stage must declare it.
    let asked =
        |stage: &[(String, String)]| stage.iter().any(|(name, rest)| name == "ARG" && rest.starts_with("REVISION="));
    assert!(asked(&all[..last]) && asked(&all[last..]), "a build stage does not declare REVISION");
    assert!(all.iter().any(|(name, rest)| name == "RUN" && rest.contains("ANNULUS_COMMIT=\"$REVISION\"")));
    // A cached `target` may have been built from a newer checkout, so the build must touch the sources to force a
    // recompile.
    for (_, run) in all.iter().filter(|(_, rest)| rest.contains("target=/src/target")) {
        assert!(run.contains("sharing=locked") && run.contains("-exec touch {} + &&"), "{run}");
    }
    let version = env!("CARGO_PKG_VERSION");
    assert!(of("LABEL").contains(&format!("image.version=\"{version}\"")), "{}", of("LABEL"));

    let Some(kit) = kit() else { return };
    let pod = &kit["base"].of_kind("StatefulSet").next().unwrap()["spec"]["template"]["spec"];
    let [group, owner] = ["runAsGroup", "runAsUser"].map(|key| pod["securityContext"][key].to_string());
    assert_eq!(user, format!("{owner}:{group}"));
    assert!(pod["containers"][0]["command"].is_null(), "the pod must use the image's entrypoint");
}
