//! Tests the manifests against a real Kubernetes API server, controller manager and scheduler. The test acts as every
//! kubelet and starts an agent per pod. Run it with `scripts/soak cluster`. `ANNULUS_KUBERNETES` must name a directory
//! with the Kubernetes binaries, which Debian does not package.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::manifests::Pod;
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::{PortLease, root, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::agents::{Cluster, WAIT_TIMEOUT};
use crate::manifests::{SECRETS, kit, kustomization};

/// The kubeconfig for `kubectl` and the control plane.
const CONFIG: &str = "apiVersion: v1
kind: Config
current-context: here
clusters: [{ name: here, cluster: { server: 'https://127.0.0.1:PORT', insecure-skip-tls-verify: true } }]
users: [{ name: admin, user: { token: secret } }]
contexts: [{ name: here, context: { cluster: here, user: admin } }]
";

struct Kubernetes {
    programs: PathBuf,
    folder: TempDir,
    running: Vec<ChildGuard>,
    _etcd: Etcd,
    agents: Cluster<'static>,
}

impl Kubernetes {
    async fn start(programs: PathBuf) -> Option<Self> {
        let (etcd, folder) = (Etcd::start()?, tempfile::tempdir().unwrap());
        let servers = format!("--etcd-servers=http://{}", etcd.host());
        let mut kubernetes = Self { programs, folder, running: Vec::new(), _etcd: etcd, agents: Cluster::new(&[]) };
        let file = |name: &str| kubernetes.file(name).to_str().unwrap().to_owned();
        let ports = PortLease::new(3).release();
        fs::write(file("tokens.csv"), "secret,admin,admin,system:masters\n").unwrap();
        fs::write(file("config"), CONFIG.replace("PORT", &ports[0].to_string())).unwrap();
        let key = Command::new("openssl").args(["genrsa", "-out", &file("key"), "2048"]).output().unwrap();
        assert!(key.status.success(), "{}", String::from_utf8_lossy(&key.stderr));
        let server = [
            servers,
            format!("--token-auth-file={}", file("tokens.csv")),
            format!("--service-account-key-file={}", file("key")),
            format!("--service-account-signing-key-file={}", file("key")),
            "--service-account-issuer=https://annulus".to_owned(),
            "--service-cluster-ip-range=10.96.0.0/24".to_owned(),
            "--endpoint-reconciler-type=none".to_owned(),
            "--authorization-mode=AlwaysAllow".to_owned(),
            // The test marks machines as ready itself, and there are no service accounts.
            "--disable-admission-plugins=ServiceAccount,TaintNodesByCondition".to_owned(),
        ];
        let client = [format!("--kubeconfig={}", file("config")), "--leader-elect=false".to_owned()];
        let controllers = [&client[..], &["--controllers=*,-node-lifecycle-controller".to_owned()]].concat();
        kubernetes.run("kube-apiserver", ports[0], &server);
        let answers = async || kubernetes.kubectl(&["get", "namespace", "default"]).status.success();
        assert!(
            wait_until(WAIT_TIMEOUT, answers).await,
            "{}",
            fs::read_to_string(kubernetes.file("kube-apiserver")).unwrap()
        );
        kubernetes.run("kube-controller-manager", ports[1], &controllers);
        kubernetes.run("kube-scheduler", ports[2], &client);
        kubernetes.add_machines();
        Some(kubernetes)
    }

    /// Starts a program of the control plane.
    fn run(&mut self, name: &str, port: u16, arguments: &[String]) {
        let log = fs::File::create(self.file(name)).unwrap();
        let certificates = format!("--cert-dir={}", self.file("certificates").display());
        let mut command = Command::new(self.programs.join(name));
        command.args(["--bind-address=127.0.0.1", &format!("--secure-port={port}"), &certificates]).args(arguments);
        let command = command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.running.push(command.spawn().unwrap().into());
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, program: &Path) -> Command {
        let path = format!("{}:{}", self.programs.display(), std::env::var("PATH").unwrap());
        let mut command = Command::new(program);
        command.env("KUBECONFIG", self.file("config")).env("PATH", path).current_dir(root()).stdin(Stdio::null());
        command
    }

    fn kubectl(&self, arguments: &[&str]) -> Output {
        self.command(&self.programs.join("kubectl")).args(arguments).output().unwrap()
    }

    /// Runs `kubectl`, asserts success and returns its output.
    #[track_caller]
    fn done(&self, arguments: &[&str]) -> String {
        let output = self.kubectl(arguments);
        assert!(output.status.success(), "kubectl {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Adds volumes and six Kubernetes nodes, two in each of three zones.
    fn add_machines(&self) {
        let mut objects = Vec::new();
        for number in 0..6 {
            let name = format!("machine-{number}");
            let labels = json!({ "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": format!("west-{}", number % 3) });
            objects.push(json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "labels": labels } }));
            objects.push(json!({
                "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": format!("volume-{number}") },
                "spec": { "capacity": { "storage": "1Gi" }, "accessModes": ["ReadWriteOnce"], "hostPath": { "path": "/nowhere" } },
            }));
        }
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects });
        fs::write(self.file("machines.json"), list.to_string()).unwrap();
        self.done(&["create", "-f", self.file("machines.json").to_str().unwrap()]);
        let room = json!({ "cpu": "4", "memory": "16Gi", "pods": "20" });
        let status = json!({ "status": {
            "capacity": room, "allocatable": room, "conditions": [{ "type": "Ready", "status": "True", "reason": "Test" }],
        }});
        for number in 0..6 {
            let machine = format!("node/machine-{number}");
            self.done(&["patch", &machine, "--subresource=status", "--type=merge", "-p", &status.to_string()]);
        }
    }

    fn objects(&self, kinds: &str) -> Vec<Value> {
        let list: Value = serde_json::from_str(&self.done(&["get", kinds, "-o", "json"])).unwrap();
        list["items"].as_array().unwrap().clone()
    }

    /// Runs one kubelet round: starts scheduled pods, stops deleted ones and reports the status of the rest. Returns
    /// the number of ready pods.
    async fn kubelets(&mut self) -> usize {
        let objects = self.objects("pods,configmaps");
        let mut ready = 0;
        for pod in objects.iter().filter(|object| object["kind"] == "Pod" && object["spec"]["nodeName"].is_string()) {
            let name = pod["metadata"]["name"].as_str().unwrap();
            if !pod["metadata"]["deletionTimestamp"].is_null() {
                self.agents.stop(name);
                self.done(&["delete", "pod", name, "--force", "--grace-period=0", "--wait=false"]);
                continue;
            }
            if self.agents.is_ready(name).await.is_none() {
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
                self.done(&["patch", "pod", name, "--subresource=status", "--type=merge", "-p", &status.to_string()]);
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
        assert!(done.await, "{ready} are ready, not {count}: {}", self.done(&["get", "pods,events", "-o", "wide"]));
    }

    /// Returns, for each ring zone, the cloud zones in which its pods were scheduled.
    fn places(&self) -> BTreeMap<String, BTreeSet<u64>> {
        let mut places = BTreeMap::<_, BTreeSet<_>>::new();
        for pod in self.objects("pods") {
            let machine = pod["spec"]["nodeName"].as_str().unwrap().rsplit_once('-').unwrap().1.parse::<u64>().unwrap();
            let zone = pod["metadata"]["labels"]["annulus/zone"].as_str().unwrap().to_owned();
            places.entry(zone).or_default().insert(machine % 3);
        }
        places
    }
}

#[tokio::test]
async fn manifests_deploy_to_kubernetes_and_roll_one_pod_at_a_time() {
    if std::env::var("ANNULUS_SOAK").as_deref() != Ok("whole") {
        return;
    }
    let Some(programs) = std::env::var_os("ANNULUS_KUBERNETES") else {
        return annulus_testkit::skip_or_fail("ANNULUS_KUBERNETES is no folder with kube-apiserver and the others");
    };
    let (Some(kit), Some(mut kubernetes)) = (kit(), Kubernetes::start(programs.into()).await) else { return };
    let secrets: Vec<_> = SECRETS.iter().map(|(key, value)| format!("--from-literal={key}={value}")).collect();
    let secrets: Vec<_> = secrets.iter().map(String::as_str).collect();
    kubernetes.done(&[&["create", "secret", "generic", "annulus-keys"], &secrets[..]].concat());

    // Check the manifests with the API server, which validates more than the Kubernetes types do.
    for folder in kit.keys() {
        let folder = format!("deploy/kubernetes/{folder}");
        kubernetes.done(&["apply", "--server-side", "--dry-run=server", "-k", &folder]);
    }

    let two_each = |folder: &str| {
        let sets =
            ["zone-a", "zone-b", "zone-c"].map(|zone| format!("{{ name: annulus-{zone}, count: 2 }}")).join(", ");
        kustomization(&format!("resources: [deploy/kubernetes/{folder}]\nreplicas: [{sets}]\n"))
    };
    let base = two_each("base");
    kubernetes.done(&["apply", "--server-side", "-k", base.path().to_str().unwrap()]);
    kubernetes.until_ready(6).await;
    let places = kubernetes.places();
    let clouds: BTreeSet<_> = places.values().flatten().collect();
    assert!(places.len() == 3 && clouds.len() == 3 && places.values().all(|zone| zone.len() == 1), "{places:?}");

    // Applying a change restarts nothing. The roll then restarts one pod at a time.
    let pods = |kubernetes: &Kubernetes| -> BTreeSet<String> {
        kubernetes.objects("pods").iter().map(|pod| pod["metadata"]["uid"].as_str().unwrap().to_owned()).collect()
    };
    let before = pods(&kubernetes);
    let changed = two_each("relabel/1-accept");
    kubernetes.done(&["apply", "--server-side", "-k", changed.path().to_str().unwrap()]);
    let log = fs::File::create(kubernetes.file("roll")).unwrap();
    let mut roll = kubernetes.command(&root().join("deploy/kubernetes/roll"));
    let mut roll = ChildGuard::from(roll.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    let mut fewest = 6;
    while roll.is_running() {
        fewest = fewest.min(kubernetes.kubelets().await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let said = fs::read_to_string(kubernetes.file("roll")).unwrap();
    assert_eq!(roll.wait_for_exit(WAIT_TIMEOUT), Some(0), "{said}");
    assert_eq!(fewest, 5, "minimum ready pods during the roll: {said}");
    assert!(pods(&kubernetes).is_disjoint(&before), "{said}");
    let accepts = |status: &Value| status["accepted"] == json!(["prod.new"]);
    kubernetes.agents.until("the new settings", "/api/v1/label", accepts).await;
    println!(
        "SOAK cluster: 6 pods of the kit in a real Kubernetes, one zone of the ring in each of the cloud; rolled with 5 ready at any moment"
    );
}
