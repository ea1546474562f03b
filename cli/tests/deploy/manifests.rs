//! Renders the Kubernetes manifests and checks them against each other, the agent and the guides.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use annulus::Config;
use annulus_testkit::cluster::manifests::{Guide, Pod, Rendered, guide, plain_name, render};
use annulus_testkit::root;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The contents of the secret `annulus-keys`. The gossip key has a valid length.
pub(crate) const SECRETS: [(&str, &str); 3] = [
    ("gossip", "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="),
    ("admin-token", "an admin token"),
    ("etcd-password", "s3cret"),
];

const KIT: &str = "deploy/kubernetes";

/// Returns the rendered manifests by folder under `deploy/kubernetes`, or `None` if Go is not installed.
pub(crate) fn kit() -> Option<&'static BTreeMap<String, Rendered>> {
    static KIT_RENDERED: OnceLock<Option<BTreeMap<String, Rendered>>> = OnceLock::new();
    let rendered = KIT_RENDERED.get_or_init(|| {
        let folders: Vec<_> = kustomizations("Kustomization").iter().map(|folder| format!("{KIT}/{folder}")).collect();
        let named = |one: Rendered| (one.folder.strip_prefix(KIT).unwrap()[1..].to_owned(), one);
        Some(render(&folders)?.into_iter().map(named).collect())
    });
    rendered.as_ref()
}

/// Returns all folders with a kustomization of this kind, except the parts of `base`.
fn kustomizations(kind: &str) -> Vec<String> {
    fn look(folder: &Path, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                look(&path, found);
            } else if path.ends_with("kustomization.yaml") {
                found.push(path);
            }
        }
    }
    let top = root().join(KIT);
    let mut found = Vec::new();
    look(&top, &mut found);
    found.retain(|path| fs::read_to_string(path).unwrap().contains(&format!("\nkind: {kind}\n")));
    let mut folders: Vec<_> = found
        .iter()
        .map(|path| path.parent().unwrap().strip_prefix(&top).unwrap().to_str().unwrap().to_owned())
        .filter(|folder| folder != "zone" && !folder.starts_with("base/"))
        .collect();
    folders.sort();
    folders
}

/// Writes a user's own kustomization to a temporary directory.
pub(crate) fn kustomization(text: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let place = folder.path().canonicalize().unwrap();
    // A kustomization refers to others by relative path.
    let up = "../".repeat(place.components().count() - 1);
    let kit = format!("{up}{}/", root().join(KIT).canonicalize().unwrap().strip_prefix("/").unwrap().display());
    let text = text.replace("deploy/kubernetes/", "../").replace("../", &kit);
    fs::write(place.join("kustomization.yaml"), text).unwrap();
    folder
}

fn render_text(text: &str) -> Option<Rendered> {
    render(&[kustomization(text).path().to_str().unwrap().to_owned()])?.pop()
}

/// Returns the example kustomization in a component's header comment.
fn shown_in_head(component: &str) -> String {
    let text = fs::read_to_string(root().join(KIT).join(component).join("kustomization.yaml")).unwrap();
    text.lines().filter_map(|line| line.strip_prefix("#   ")).filter(|line| !line.starts_with("let ")).fold(
        String::new(),
        |mut text, line| {
            text += line;
            text + "\n"
        },
    )
}

/// Loads a pod's configuration as the program in that pod would.
pub(crate) fn load(pod: Pod) -> Config {
    let folder = tempfile::tempdir().unwrap();
    let pod = pod.below(folder.path());
    pod.write();
    let files = pod.arguments.windows(2).filter(|pair| pair[0] == "--config").map(|pair| &pair[1]);
    let loader = files.fold(Config::loader(), |loader, file| loader.file(file));
    loader.environment_from(pod.environment).load().unwrap_or_else(|error| panic!("{}: {error}", pod.name)).config
}

/// Returns whether a label selector matches these labels.
fn takes(selector: &Value, labels: &Value) -> bool {
    // A Service's selector has no `matchLabels` level.
    let wanted = selector.get("matchLabels").unwrap_or(selector).as_object().unwrap();
    !wanted.is_empty() && wanted.iter().all(|(name, value)| labels[name] == *value)
}

fn templates(rendered: &Rendered) -> Vec<&Value> {
    rendered.of_kind("StatefulSet").map(|set| &set["spec"]["template"]).collect()
}

/// Returns the port numbers of all containers, keyed by port name and protocol.
fn ports(template: &Value) -> BTreeMap<(String, String), u64> {
    let containers = template["spec"]["containers"].as_array().unwrap();
    let all = containers.iter().flat_map(|one| one["ports"].as_array().into_iter().flatten());
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    all.map(|port| ((text(&port["name"]), text(&port["protocol"])), port["containerPort"].as_u64().unwrap())).collect()
}

#[test]
fn selectors_services_and_ports_are_consistent_in_every_kustomization() {
    let Some(kit) = kit() else { return };
    assert!(kit.len() > 15, "{:?}", kit.keys());
    let components = kustomizations("Component");
    let with_component: Vec<_> = components.iter().map(|one| render_text(&shown_in_head(one)).unwrap()).collect();
    assert_eq!(components, ["embedded", "namespace-label", "pinned-zones", "scaled", "sidecar"]);
    for pod in with_component.iter().flat_map(|rendered| rendered.pods("10.0.0.5", &BTreeMap::from(SECRETS))) {
        // The header comment of the `embedded` component tells servers to read these files, so they must exist.
        let files = ["/etc/annulus/annulus.yaml", "/etc/annulus/store.yaml"];
        assert!(files.iter().all(|file| pod.files.contains_key(*file)), "{}: {:?}", pod.name, pod.files.keys());
    }
    for rendered in kit.values().chain(&with_component) {
        let folder = &rendered.folder;
        let templates = templates(rendered);
        let zones: BTreeSet<_> =
            templates.iter().map(|pod| pod["metadata"]["labels"]["annulus/zone"].as_str().unwrap()).collect();
        assert_eq!(zones.len(), 3, "{folder}");
        // StatefulSets with overlapping selectors would compete for pods forever.
        for set in rendered.of_kind("StatefulSet") {
            let own = |pod: &&&Value| takes(&set["spec"]["selector"], &pod["metadata"]["labels"]);
            assert_eq!(templates.iter().filter(own).count(), 1, "{folder}: {}", set["metadata"]["name"]);
            // rollout-operator finds StatefulSets by their group, and pods by their name label.
            assert_eq!(set["metadata"]["labels"]["rollout-group"], "annulus", "{folder}");
            assert_eq!(set["spec"]["template"]["metadata"]["labels"]["name"], set["metadata"]["name"], "{folder}");
            assert!(set["spec"]["replicas"].is_null(), "{folder} would conflict with kubectl scale");
            let service = rendered.of_kind("Service").find(|one| one["metadata"]["name"] == set["spec"]["serviceName"]);
            let service =
                &service.unwrap_or_else(|| panic!("{folder}: {} has no service", set["metadata"]["name"]))["spec"];
            assert!(service["clusterIP"] == "None" && service["publishNotReadyAddresses"] == true, "{folder}");
        }
        let selected = |selector: &Value, what: &Value| {
            let all = templates.iter().all(|pod| takes(selector, &pod["metadata"]["labels"]));
            assert!(all, "{folder}: {} does not select all nodes: {selector}", what["metadata"]["name"]);
        };
        let known = ports(templates[0]);
        let listens = |port: &Value, name: &Value, protocol: &Value| {
            let key = (name.as_str().unwrap().to_owned(), protocol.as_str().unwrap().to_owned());
            assert!(known.contains_key(&key), "{folder}: no container has {port}: {known:?}");
        };
        for service in rendered.of_kind("Service") {
            selected(&service["spec"]["selector"], service);
            for port in service["spec"]["ports"].as_array().unwrap() {
                listens(port, &port["targetPort"], &port["protocol"]);
            }
        }
        for budget in rendered.of_kind("PodDisruptionBudget").filter(|one| !one["spec"]["selector"].is_null()) {
            selected(&budget["spec"]["selector"], budget);
        }
        let mut open = BTreeSet::new();
        for policy in rendered.of_kind("NetworkPolicy") {
            selected(&policy["spec"]["podSelector"], policy);
            for port in
                policy["spec"]["ingress"].as_array().unwrap().iter().flat_map(|rule| rule["ports"].as_array().unwrap())
            {
                listens(port, &port["port"], &port["protocol"]);
                open.insert((port["port"].as_str().unwrap().to_owned(), port["protocol"].as_str().unwrap().to_owned()));
            }
        }
        assert!(open.iter().eq(known.keys()), "{folder}: network policies do not match the container ports: {known:?}");
    }
}

#[test]
fn budgets_keep_two_zones_at_one_pod_each_and_allow_one_eviction_when_scaled() {
    let Some(kit) = kit() else { return };
    let budgets = |rendered: &Rendered| -> Value {
        let describe = |spec: &Value| {
            let indexes = &spec["selector"]["matchExpressions"][0]["operator"];
            json!({ "indexes": indexes, "min": spec["minAvailable"], "max": spec["maxUnavailable"] })
        };
        let specs = rendered.of_kind("PodDisruptionBudget").map(|budget| &budget["spec"]);
        specs.filter(|spec| !spec["selector"].is_null()).map(describe).collect()
    };
    let unscaled = json!([{ "indexes": "In", "min": 2, "max": null }, { "indexes": "NotIn", "min": null, "max": 0 }]);
    for (folder, rendered) in kit {
        assert_eq!(budgets(rendered), unscaled, "{folder}");
    }
    let scaled = render_text(&shown_in_head("scaled")).unwrap();
    assert_eq!(budgets(&scaled), json!([{ "indexes": null, "min": null, "max": 1 }]));
    assert!(!restarts(&kit["base"], &scaled));
}

#[test]
fn only_nodes_reach_the_message_ports_that_the_readme_names() {
    let Some(rendered) = render_text(&shown_in_head("embedded")) else { return };
    let readme = fs::read_to_string(root().join("deploy/README.md")).unwrap();
    let nodes = json!([{ "podSelector": { "matchLabels": { "app.kubernetes.io/name": "annulus" } } }]);
    for name in ["tcp-shards", "tcp-instances"] {
        let rules = rendered.of_kind("NetworkPolicy").flat_map(|policy| policy["spec"]["ingress"].as_array().unwrap());
        let opens = |rule: &&Value| rule["ports"].as_array().unwrap().iter().any(|port| port["port"] == name);
        assert_eq!(rules.filter(opens).map(|rule| &rule["from"]).collect::<Vec<_>>(), [&nodes], "{name}");
        let number = ports(templates(&rendered)[0])[&(name.to_owned(), "TCP".to_owned())];
        assert!(readme.contains(&format!("| {number} |")), "{name}");
    }
}

#[test]
fn network_policies_admit_only_one_other_namespace() {
    let Some(kit) = kit() else { return };
    let monitoring = json!({ "matchLabels": { "kubernetes.io/metadata.name": "monitoring" } });
    for (folder, rendered) in kit {
        let rules = rendered.of_kind("NetworkPolicy").flat_map(|policy| policy["spec"]["ingress"].as_array().unwrap());
        let peers = rules.flat_map(|rule| rule["from"].as_array().unwrap());
        let namespaces: Vec<_> = peers.filter_map(|peer| peer.get("namespaceSelector")).collect();
        assert_eq!(namespaces, [&monitoring], "{folder}");
    }
}

#[test]
fn manifests_match_the_agents_config_ports_and_routes() {
    let Some(kit) = kit() else { return };
    let secrets = BTreeMap::from(SECRETS);
    for (folder, rendered) in kit {
        let template = templates(rendered)[0];
        let spec = &template["spec"];
        let known = ports(template);
        let port = |name: &str, protocol: &str| known[&(name.to_owned(), protocol.to_owned())];
        let pods = rendered.pods("10.0.0.5", &secrets);
        assert_eq!(pods.len(), 3, "{folder}");
        for pod in pods {
            let name = pod.name.clone();
            let config = load(pod);
            let warnings = config.warnings();
            assert!(warnings.is_empty(), "{folder}: {warnings:?}");
            assert_eq!(config.node.id, name);
            assert!(config.http.protect_values && !config.http.admin_token_file.is_empty(), "{folder}");
            assert!(name.ends_with(&format!("{}-0", config.node.zone)) && !config.node.zone.is_empty(), "{name}");
            assert_eq!(config.node.address, "10.0.0.5:9095");
            let gossip = u64::from(config.memberlist.bind_port);
            assert_eq!([port("tcp-gossip", "TCP"), port("udp-gossip", "UDP")], [gossip; 2], "{folder}");
            assert!(config.http.listen.ends_with(&format!(":{}", port("http", "TCP"))), "{folder}");
            // The grace period must allow `leave_timeout` for each of four shutdown steps, plus `final_sleep`. HTTP is
            // served until the end.
            let longest = config.rings.iter().map(|ring| ring.final_sleep).max().unwrap_or_default();
            let leaving = config.memberlist.leave_timeout.as_secs() * 4 + longest.as_secs() + 5;
            let grace = spec["terminationGracePeriodSeconds"].as_u64().unwrap();
            assert!(
                (leaving..leaving + 30).contains(&grace),
                "{folder}: shutdown takes {leaving} s, grace period is {grace} s"
            );
            let limit = 26 * config.memberlist.max_bytes.0 + (794 << 20);
            assert!(
                limit < 1536 << 20 && spec["containers"][0]["resources"]["limits"]["memory"] == "1536Mi",
                "{folder}"
            );
        }
        let container = &spec["containers"][0];
        for (probe, path) in [("readinessProbe", "/ready"), ("livenessProbe", "/live")] {
            assert_eq!(container[probe]["httpGet"], json!({ "path": path, "port": "http" }), "{folder}");
        }
        let scraped = &template["metadata"]["annotations"];
        assert_eq!(scraped["prometheus.io/port"], port("http", "TCP").to_string());
        for path in ["/ready", "/live", scraped["prometheus.io/path"].as_str().unwrap()] {
            assert!(
                annulus::internal::ROUTES.iter().any(|route| route.path == path),
                "{folder}: no route serves {path}"
            );
        }
        let version = env!("CARGO_PKG_VERSION");
        assert_eq!(container["image"], format!("annulus:{version}"), "update the image tag in base/kustomization.yaml");
    }
}

/// Returns the objects and configuration files that differ between two renderings.
pub(crate) fn differences(before: &Rendered, after: &Rendered) -> BTreeSet<String> {
    let parts = |rendered: &Rendered| {
        let mut parts = BTreeMap::new();
        for object in &rendered.objects {
            let name = plain_name(object["metadata"]["name"].as_str().unwrap()).to_owned();
            match object["data"].as_object() {
                Some(data) => {
                    parts.extend(data.iter().map(|(file, _)| (file.clone(), rendered.settings(&name, file).clone())));
                }
                None => {
                    let kind = object["kind"].as_str().unwrap();
                    // A ConfigMap's name contains a hash of its content.
                    let text = object.to_string().replace(&map_name(rendered), "annulus");
                    parts.insert(format!("{kind} {name}"), Value::String(text));
                }
            }
        }
        parts
    };
    let (before, after) = (parts(before), parts(after));
    let all: BTreeSet<_> = before.keys().chain(after.keys()).cloned().collect();
    all.into_iter().filter(|part| before.get(part) != after.get(part)).collect()
}

/// Returns the full name of the `annulus` ConfigMap, including its content hash.
fn map_name(rendered: &Rendered) -> String {
    let mut names = rendered.of_kind("ConfigMap").map(|map| map["metadata"]["name"].as_str().unwrap());
    names.find(|name| plain_name(name) == "annulus").unwrap().to_owned()
}

/// Returns whether the change requires pods to restart.
pub(crate) fn restarts(before: &Rendered, after: &Rendered) -> bool {
    templates(before) != templates(after)
}

#[track_caller]
fn assert_differ(kit: &BTreeMap<String, Rendered>, before: &str, after: &str, parts: &[&str], restart: bool) {
    let (before, after) = (&kit[before], &kit[after]);
    let found = differences(before, after);
    assert_eq!(found, parts.iter().map(|part| (*part).to_owned()).collect(), "{} → {}", before.folder, after.folder);
    assert_eq!(restarts(before, after), restart, "{} → {}", before.folder, after.folder);
}

/// Returns the first YAML block under a heading that starts with `heading`.
fn block<'a>(guide: &'a Guide, heading: &str) -> &'a Value {
    let found = guide.iter().find(|(name, _)| name.starts_with(heading));
    &found.unwrap_or_else(|| panic!("the guide has no settings below {heading:?}")).1
}

#[test]
fn migration_step_manifests_match_the_guide() {
    let Some(kit) = kit() else { return };
    let Some(guide) = guide("docs/migration.md") else { return };
    let whole = block(&guide, "Configuration file");
    for store in ["consul", "etcd"] {
        let step = |name: &str| format!("from-{store}/{name}");
        let settings = |name: &str, file: &str| {
            let map = if file == "runtime.yaml" { "annulus-runtime" } else { "annulus" };
            kit[&step(name)].settings(map, file).clone()
        };

        // Step 1 matches the guide exactly, except for the seed's name and the password, which is in the secret.
        let mut guided = json!({});
        for section in ["kv", "memberlist", "migration"] {
            guided[section] = whole[section].clone();
        }
        // The manifests always mount a runtime file.
        guided["runtime_config"] = block(&guide, "Migrate with the runtime file")["runtime_config"].clone();
        guided["memberlist"]["join_members"] = json!(["dns+annulus-gossip:7946"]);
        if store == "etcd" {
            guided["kv"] = block(&guide, "Settings for etcd")["kv"].clone();
            guided["kv"]["etcd"].as_object_mut().unwrap().remove("password");
        }
        assert_eq!(settings("1-guided", "store.yaml"), guided);
        assert_differ(kit, &step("1-wire"), &step("1-guided"), &["store.yaml"], true);

        // A migration driven by the runtime file uses the same settings, except that it omits `migration.enabled`.
        let mut wired = guided;
        assert_eq!(wired.as_object_mut().unwrap().remove("migration"), Some(json!({ "enabled": true })));
        assert_eq!(settings("1-wire", "store.yaml"), wired);
        assert_eq!(settings("1-wire", "runtime.yaml"), json!({ "multi_kv_config": {} }));
        assert_eq!(&settings("1-wire", "runtime.yaml"), block(&guide, "Runtime file"));
        assert_differ(kit, &step("0-before"), &step("1-wire"), &["runtime.yaml", "store.yaml"], true);
        let before = json!({ "kv": { "store": store, store: wired["kv"][store] } });
        assert_eq!(settings("0-before", "store.yaml"), before, "step 0 uses only the old store");

        // Steps 2 and 3 and the rollback change only the runtime file, and restart nothing.
        for (heading, name, last) in [("Mirror writes", "2-mirror", "1-wire"), ("Flip reads", "3-flip", "2-mirror")] {
            assert_eq!(&settings(name, "runtime.yaml"), block(&guide, heading), "{name}");
            assert_differ(kit, &step(last), &step(name), &["runtime.yaml"], false);
        }
        assert_differ(kit, &step("3-flip"), &step("3-back"), &["runtime.yaml"], false);
        let mut back = block(&guide, "Roll back the flip").clone();
        if store == "etcd" {
            // The guide's example rolls back to Consul, so substitute etcd.
            back["multi_kv_config"]["primary"] = store.into();
        }
        assert_eq!(settings("3-back", "runtime.yaml"), back);

        // Step 4 leaves one store and removes the migration settings. The runtime file stays.
        wired["kv"] = block(&guide, "Remove the old store")["kv"].clone();
        assert_eq!(settings("4-tear-down", "store.yaml"), wired);
        let sets = ["StatefulSet annulus-zone-a", "StatefulSet annulus-zone-b", "StatefulSet annulus-zone-c"];
        let without_credentials = [&sets[..], &["store.yaml"]].concat();
        assert_differ(kit, &step("3-flip"), &step("4-tear-down"), &without_credentials, true);

        // Step 5 ends at the base configuration.
        assert_differ(kit, &step("4-tear-down"), &step("5-clean"), &["runtime.yaml"], false);
        assert_differ(kit, &step("5-clean"), "base", &[], false);
    }
    // The other settings that a guided migration needs are in the file that all steps share.
    let common = kit["from-consul/1-guided"].settings("annulus", "annulus.yaml");
    assert_eq!(common["node"], json!({ "data_dir": whole["node"]["data_dir"] }));
    for key in ["listen", "admin_token_file"] {
        assert_eq!(common["http"][key], whole["http"][key]);
    }
}

/// Parses the settings in a Markdown table cell, such as `` `cluster_label: prod`, `accepted_labels: [old]` ``.
fn cell(text: &str) -> BTreeMap<String, Value> {
    let spans = text.split('`').skip(1).step_by(2).filter_map(|span| span.split_once(": "));
    let value = |text: &str| match text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
        Some(one) => json!([one]),
        None if text == "true" => true.into(),
        None => text.into(),
    };
    spans.map(|(key, text)| (key.to_owned(), value(text))).collect()
}

#[test]
fn label_rollout_manifests_match_the_guide() {
    let Some(kit) = kit() else { return };
    let text = fs::read_to_string(root().join("docs/labels.md")).unwrap();
    let first = ["label/0-before", "label/1-accept", "label/2-send", "label/3-verify"];
    let change = ["relabel/1-accept", "relabel/2-send", "relabel/3-verify"];
    for (heading, mut last, folders, names) in [
        ("\n## Giving a running cluster a label", None, &first[..], &[("prod", "prod.example")][..]),
        ("\n## From one label", Some("base"), &change[..], &[("old", "prod.example"), ("new", "prod.new")][..]),
    ] {
        let section = text.split_once(heading).unwrap().1;
        for folder in folders {
            // Find the table row that starts with the folder's step number and name.
            let begin = format!("| {} |", folder.split_once('/').unwrap().1.replace('-', " "));
            let row = section.lines().find(|line| line.starts_with(&begin)).unwrap();
            let said = row.split('|').nth(2).unwrap();
            let mut expected = cell(said);
            for value in expected.values_mut() {
                let ours = |text: &str| names.iter().find(|(theirs, _)| *theirs == text).map(|(_, ours)| json!(ours));
                match value {
                    Value::Array(list) => list[0] = ours(list[0].as_str().unwrap()).unwrap(),
                    Value::String(text) => *value = ours(text).unwrap(),
                    _ => {}
                }
            }
            expected.insert("join_members".to_owned(), json!(["dns+annulus-gossip:7946"]));
            expected.insert("durable".to_owned(), json!(true));
            let found = kit[*folder].settings("annulus", "store.yaml");
            assert_eq!(found["memberlist"], json!(expected), "{folder}");
            if let Some(last) = last.replace(folder) {
                assert_differ(kit, last, folder, &["store.yaml"], true);
            }
        }
    }
    assert_differ(kit, "label/3-verify", "base", &[], false);
}

#[test]
fn a_new_fleet_gets_its_label_from_its_namespace_and_can_change_it() {
    let Some(kit) = kit() else { return };
    let label =
        |one: &Rendered| load(one.pods("10.0.0.5", &BTreeMap::from(SECRETS)).remove(0)).memberlist.cluster_label;
    assert_eq!(["new", "new-local"].map(|folder| label(&kit[folder])), ["annulus.default"; 2]);
    assert_eq!(label(&kit["base"]), "prod.example");

    let readme = fs::read_to_string(root().join("deploy/README.md")).unwrap();
    let shown = readme.split("```").filter_map(|text| text.strip_prefix("yaml")).find(|text| text.contains("relabel/"));
    let last_round = render_text(&shown.unwrap().replace("1-accept", "3-verify")).unwrap();
    assert_eq!(label(&last_round), "prod.new");
    let selector = |one: &Rendered| one.of_kind("StatefulSet").next().unwrap()["spec"]["selector"].clone();
    assert_eq!(selector(&last_round), selector(&kit["new"]));
}

#[test]
fn readme_example_renders_and_every_secret_and_folder_is_documented() {
    let Some(kit) = kit() else { return };
    let readme = fs::read_to_string(root().join("deploy/README.md")).unwrap();
    let blocks: Vec<_> = readme.split("```yaml\n").skip(1).map(|rest| rest.split_once("```").unwrap().0).collect();
    let examples: Vec<_> = blocks.iter().filter(|text| text.contains("resources:")).collect();
    assert!(!examples.is_empty());
    for shown in examples {
        let rendered = render_text(shown).unwrap();
        assert!(!differences(&kit["base"], &rendered).is_empty());
        for pod in rendered.pods("10.0.0.5", &BTreeMap::from(SECRETS)) {
            assert!(load(pod).http.protect_values, "{shown}");
        }
    }
    for (key, _) in SECRETS {
        assert!(readme.contains(&format!("{key}=")), "deploy/README.md does not say how the secret gets its {key}");
    }
    for folder in kustomizations("Kustomization").iter().chain(&kustomizations("Component")) {
        let top = folder.split('/').next().unwrap();
        assert!(readme.contains(top), "deploy/README.md does not name {top}");
    }
}
