//! Tests the manifests against a real Kubernetes API server, controller manager and scheduler. The test acts as every
//! kubelet and starts an agent per pod. Run it with `scripts/soak cluster`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::manifests::Pod;
use annulus_testkit::servers::kubernetes::Kubernetes;
use annulus_testkit::{peers, root, wait_until};
use serde_json::{Value, json};

use crate::agents::{Cluster, WAIT_TIMEOUT};
use crate::manifests::{SECRETS, kit, kustomization, load};

/// The line of a kustomization for more than one pod in each zone.
const SCALED: &str = "components: [deploy/kubernetes/scaled]";

/// Starts a control plane with volumes and six machines, two in each of three availability zones.
async fn control_plane() -> Option<Kubernetes> {
    if std::env::var("ANNULUS_SOAK").as_deref() != Ok("whole") {
        return None;
    }
    let mut kubernetes = Kubernetes::start().await?;
    kubernetes.start_controllers();
    let room = json!({ "cpu": "4", "memory": "16Gi", "pods": "20" });
    let machines = (0..6).map(|number| {
        let name = format!("machine-{number}");
        let zone = format!("west-{}", number % 3);
        let labels = json!({ "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone });
        json!({
            "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "labels": labels },
            "status": { "capacity": room, "allocatable": room, "conditions": [{ "type": "Ready", "status": "True" }] },
        })
    });
    let volumes = (0..8).map(|number| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": format!("volume-{number}") },
            "spec": { "capacity": { "storage": "1Gi" }, "accessModes": ["ReadWriteOnce"], "hostPath": { "path": "/nowhere" } },
        })
    });
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": machines.chain(volumes).collect::<Vec<_>>() });
    kubernetes.kubectl_with_input(&["create", "-f", "-"], &list.to_string());
    Some(kubernetes)
}

/// Applies a folder of the manifests, with further lines of a user's kustomization.
fn apply(kubernetes: &Kubernetes, namespace: &str, folder: &str, lines: &str) {
    let own = kustomization(&format!("resources: [deploy/kubernetes/{folder}]\n{lines}"));
    kubernetes.kubectl(&["apply", "--server-side", "-n", namespace, "-k", own.path().to_str().unwrap()]);
}

/// Waits until the scheduler has decided on `count` pods. Returns their availability zones in the order of their names,
/// with `None` for a pod that the affinity rules keep pending.
async fn placement(kubernetes: &Kubernetes, namespace: &str, count: usize) -> Vec<Option<u8>> {
    let decision = |pod: &Value| match pod["spec"]["nodeName"].as_str() {
        Some(machine) => Some(Some(machine.rsplit_once('-').unwrap().1.parse::<u8>().unwrap() % 3)),
        None => pod["status"]["conditions"].to_string().contains("affinity").then_some(None),
    };
    let mut zones = Vec::new();
    let decided = |pods: &Vec<Value>| {
        zones = pods.iter().filter_map(decision).collect();
        zones.len() == count
    };
    peers::until("the scheduler has decided", async || kubernetes.objects(namespace, "pods"), decided).await;
    zones
}

/// The pods of the namespace `default`, and their agents.
struct Installation {
    kubernetes: Kubernetes,
    agents: Cluster<'static>,
    /// Whether no pod's process can run.
    broken: bool,
}

impl Installation {
    /// Runs one kubelet round: starts scheduled pods, stops deleted ones and reports the status of the rest. Returns
    /// the number of ready pods.
    async fn kubelets(&mut self) -> usize {
        let objects = self.kubernetes.objects("default", "pods,configmaps");
        let mut ready = 0;
        for pod in objects.iter().filter(|object| object["kind"] == "Pod" && object["spec"]["nodeName"].is_string()) {
            let name = pod["metadata"]["name"].as_str().unwrap();
            if !pod["metadata"]["deletionTimestamp"].is_null() {
                self.agents.stop(name);
                self.kubernetes.kubectl(&["delete", "pod", name, "--force", "--grace-period=0", "--wait=false"]);
                continue;
            }
            if self.broken {
                self.agents.stop(name);
            } else if self.agents.is_ready(name).await.is_none() {
                let made = Pod::of(name, pod, "127.0.0.1", &objects, &BTreeMap::from(SECRETS));
                let made = self.agents.placed(made);
                self.agents.start(&made).await;
            }
            let is = self.agents.is_ready(name).await == Some(true);
            ready += usize::from(is);
            let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            let told = conditions.filter(|one| one["type"] == "Ready").any(|one| one["status"] == "True");
            if pod["status"]["phase"] != "Running" || told != is {
                let is = if is { "True" } else { "False" };
                let conditions =
                    json!([{ "type": "Ready", "status": is }, { "type": "ContainersReady", "status": is }]);
                let status =
                    json!({ "status": { "phase": "Running", "podIP": "127.0.0.1", "conditions": conditions } });
                self.kubernetes.kubectl(&[
                    "patch",
                    "pod",
                    name,
                    "--subresource=status",
                    "--type=merge",
                    "-p",
                    &status.to_string(),
                ]);
            }
        }
        ready
    }

    async fn until_ready(&mut self, count: usize) {
        let mut ready = 0;
        let done = wait_until(WAIT_TIMEOUT * 2, async || {
            ready = self.kubelets().await;
            ready == count
        });
        assert!(
            done.await,
            "{ready} are ready, not {count}: {}",
            self.kubernetes.kubectl(&["get", "pods,events", "-o", "wide"])
        );
    }

    fn uids(&self) -> BTreeSet<String> {
        self.kubernetes.objects("default", "pods").iter().map(|pod| pod["metadata"]["uid"].to_string()).collect()
    }

    fn change_image(&self, tag: &str) {
        apply(&self.kubernetes, "default", "new", &format!("{SCALED}\nimages: [{{ name: annulus, newTag: {tag} }}]"));
    }

    fn set_budget(&self, unavailable: u8) {
        let patch = json!({ "spec": { "maxUnavailable": unavailable } }).to_string();
        self.kubernetes.kubectl(&["patch", "poddisruptionbudget", "annulus", "-p", &patch]);
    }

    fn start_roll(&self) -> ChildGuard {
        let log = fs::File::create(self.kubernetes.file("roll")).unwrap();
        let mut roll = self.kubernetes.command(root().join("deploy/kubernetes/roll"));
        roll.args(["-n", "default"]).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap().into()
    }

    fn roll_output(&self) -> String {
        fs::read_to_string(self.kubernetes.file("roll")).unwrap()
    }

    /// Runs the kubelets until the roll has succeeded. Returns the lowest number of ready pods.
    async fn finish_roll(&mut self, mut roll: ChildGuard) -> usize {
        let mut fewest = usize::MAX;
        while roll.is_running() {
            fewest = fewest.min(self.kubelets().await);
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        assert_eq!(roll.wait_for_exit(WAIT_TIMEOUT), Some(0), "{}", self.roll_output());
        fewest
    }
}

#[tokio::test]
async fn a_new_fleet_is_scaled_rolled_repaired_and_scaled_down() {
    let Some(kubernetes) = control_plane().await else { return };
    apply(&kubernetes, "default", "new", "");
    kubernetes.kubectl(&["scale", "statefulsets", "-l", "app.kubernetes.io/part-of=annulus", "--replicas=2"]);
    apply(&kubernetes, "default", "new", SCALED);
    let mut fleet = Installation { kubernetes, agents: Cluster::new(&[]), broken: false };
    fleet.until_ready(6).await;
    let zones = placement(&fleet.kubernetes, "default", 6).await;
    assert!(BTreeSet::from_iter(&zones).len() == 3 && zones.chunks(2).all(|two| two[0] == two[1]), "{zones:?}");
    fleet.agents.until("the label", "/api/v1/label", |status| status["label"] == "annulus.default").await;

    // Applying a change restarts nothing. The roll waits for the budget, and then restarts one pod at a time.
    let before = fleet.uids();
    fleet.change_image("second");
    fleet.set_budget(0);
    let roll = fleet.start_roll();
    peers::until("roll waits", async || fleet.roll_output(), |text| text.contains("waiting for the disruption")).await;
    assert_eq!((fleet.kubelets().await, &fleet.uids()), (6, &before));
    fleet.set_budget(1);
    assert_eq!(fleet.finish_roll(roll).await, 5, "minimum ready pods: {}", fleet.roll_output());
    assert!(fleet.uids().is_disjoint(&before), "{}", fleet.roll_output());

    // Broken pods are all replaced before any is ready.
    fleet.broken = true;
    fleet.until_ready(0).await;
    let before = fleet.uids();
    fleet.change_image("third");
    let roll = fleet.start_roll();
    let replaced = async || fleet.kubelets().await == 0 && fleet.uids().is_disjoint(&before);
    assert!(wait_until(WAIT_TIMEOUT * 2, replaced).await, "{}", fleet.roll_output());
    fleet.broken = false;
    fleet.finish_roll(roll).await;

    apply(&fleet.kubernetes, "default", "new", "images: [{ name: annulus, newTag: third }]");
    fleet.kubernetes.kubectl(&["scale", "statefulset", "annulus-zone-a", "--replicas=1"]);
    fleet.until_ready(5).await;
    fleet.kubernetes.kubectl(&["wait", "pod/annulus-zone-a-1", "--for=delete"]);
    let has_left = |ring: &Value| ring["instances"].as_array().is_some_and(|all| all.len() == 5);
    fleet.agents.until("the instance has left", "/api/v1/rings/ingester", has_left).await;
    fleet.kubernetes.kubectl(&["delete", "pvc", "data-annulus-zone-a-1", "--timeout=1m"]);
    println!(
        "SOAK cluster: 6 pods in 3 availability zones were rolled with at least 5 ready, repaired and scaled down"
    );
}

#[tokio::test]
async fn a_full_availability_zone_blocks_no_other_ring_zone() {
    let Some(kubernetes) = control_plane().await else { return };
    // `new-local` is the control: its zone a overflows, which leaves no place for zone c.
    for (folder, expected) in [("new", [true, false, true, true]), ("new-local", [true, true, true, false])] {
        kubernetes.kubectl(&["create", "namespace", folder]);
        let scale = async |counts: [usize; 3]| {
            let sets = ('a'..)
                .zip(counts)
                .map(|(zone, count)| json!({ "name": format!("annulus-zone-{zone}"), "count": count }));
            apply(&kubernetes, folder, folder, &format!("replicas: {}", sets.collect::<Value>()));
            placement(&kubernetes, folder, counts.iter().sum()).await
        };
        let full = format!("topology.kubernetes.io/zone=west-{}", scale([1, 0, 0]).await[0].unwrap());
        kubernetes.kubectl(&["cordon", "-l", &full]);
        scale([2, 0, 0]).await;
        scale([2, 1, 0]).await;
        assert_eq!(scale([2, 1, 1]).await.iter().map(Option::is_some).collect::<Vec<_>>(), expected, "{folder}");
        kubernetes.kubectl(&["uncordon", "-l", &full]);
    }
    let zones = async || placement(&kubernetes, "new", 4).await;
    peers::until("the pending pod joins its zone", zones, |zones| zones[0] == zones[1]).await;
}

#[tokio::test]
async fn new_fleets_get_different_labels_and_running_fleets_keep_theirs() {
    let Some(kubernetes) = control_plane().await else { return };
    let Some(kit) = kit() else { return };
    let dry_run = |namespace: &str, folder: &str| {
        let folder = format!("deploy/kubernetes/{folder}");
        let output =
            kubernetes.try_kubectl(&["apply", "--server-side", "--dry-run=server", "-n", namespace, "-k", &folder]);
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    };

    // The API server validates more than the Kubernetes types do, including updates of the last release's objects.
    let script = r#"git archive --prefix=released/ 7eafa05f:deploy/kubernetes | tar -x -C "$0""#;
    assert!(kubernetes.command("sh").args(["-c", script]).arg(kubernetes.file("")).status().unwrap().success());
    kubernetes.kubectl(&["apply", "--server-side", "-k", kubernetes.file("released/base").to_str().unwrap()]);
    for folder in kit.keys() {
        let result = dry_run("default", folder);
        assert_eq!(result.is_err(), folder.starts_with("new"), "{folder}: {result:?}");
    }

    for (namespace, folder) in [("shop", "new"), ("staging", "new-local")] {
        kubernetes.kubectl(&["create", "namespace", namespace]);
        apply(&kubernetes, namespace, folder, "");
        kubernetes.kubectl(&["wait", "-n", namespace, "pod/annulus-zone-a-0", "--for=create", "--timeout=1m"]);
        let objects = kubernetes.objects(namespace, "pods,configmaps");
        let pod = Pod::of("annulus-zone-a-0", &objects[0], "127.0.0.1", &objects, &BTreeMap::from(SECRETS));
        assert_eq!(load(pod).memberlist.cluster_label, format!("annulus.{namespace}"));
        let error = dry_run(namespace, "base").unwrap_err();
        assert!(error.contains("Forbidden: updates to statefulset spec"), "{error}");
    }
}
