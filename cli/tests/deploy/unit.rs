//! Analyses and starts the systemd unit with a real systemd.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::agent::blocking_request;
use annulus_testkit::{root, skip_or_fail};
use tempfile::TempDir;

use crate::agents::WAIT_TIMEOUT;

/// The maximum exposure score, out of 100. `systemd-analyze` rates scores below 20 as OK.
const EXPOSURE: u32 = 15;

fn unit() -> PathBuf {
    root().join("deploy/systemd/annulus.service")
}

/// Runs `systemd-analyze`, either from the system or as unpacked by `scripts/fetch-peers`.
fn analyze(arguments: &[&str]) -> Option<Output> {
    let fetched = std::env::var_os("ANNULUS_SYSTEMD_ANALYZE").map(PathBuf::from);
    let unpacked = root().join("target/peers/systemd-analyze/run");
    let program = fetched.or_else(|| unpacked.exists().then_some(unpacked)).unwrap_or_else(|| "systemd-analyze".into());
    match Command::new(program).arg("--no-pager").args(arguments).arg(unit()).output() {
        Ok(output) => Some(output),
        Err(error) => {
            skip_or_fail(&format!("systemd-analyze: {error}; scripts/fetch-peers gets it"));
            None
        }
    }
}

#[test]
fn unit_passes_systemd_analyze_verify_and_the_security_threshold() {
    let threshold = format!("--threshold={EXPOSURE}");
    let Some(judged) = analyze(&["security", "--offline=yes", &threshold]) else { return };
    let text = String::from_utf8_lossy(&judged.stdout);
    assert!(judged.status.success() && text.contains("Overall exposure level"), "{text}");
    let verified = analyze(&["verify", "--man=no"]).unwrap();
    let text = String::from_utf8_lossy(&verified.stderr);
    // Ignore the missing executable, which is not installed here, and warnings about other units.
    let ours = text.lines().filter(|line| line.contains("annulus.service") && !line.contains("is not executable"));
    assert_eq!(ours.collect::<Vec<_>>(), Vec::<&str>::new());
}

/// A private systemd, running as PID 1 in its own namespaces as in a container. It stops with the test.
struct Systemd {
    /// The process that made the namespaces.
    outside: ChildGuard,
    /// The process ID of the first process inside the namespaces.
    inside: u32,
    group: PathBuf,
    folder: TempDir,
}

/// Sets up the namespaces with the host's programs and settings, without changing them permanently, and installs the
/// unit as its header comment describes.
const BOOT: &str = r#"
set -e
mount --make-rprivate /
# The folders of the test may lie below one that is replaced.
mount -t tmpfs tmpfs /mnt
mkdir /mnt/units
touch /mnt/annulus
mount --bind "$FOLDER" /mnt/units
mount --bind "$PROGRAM" /mnt/annulus
FOLDER=/mnt/units
for folder in /run /var/lib /tmp; do mount -t tmpfs -o mode=755 tmpfs $folder; done
chmod 1777 /tmp
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount --bind /proc/sys /proc/sys
mount -o remount,bind,ro /proc/sys
for folder in etc usr/bin; do
    mkdir -p /run/over/$folder /run/work/$folder
    mount -t overlay -o lowerdir=/$folder,upperdir=/run/over/$folder,workdir=/run/work/$folder overlay /$folder
done
touch /usr/bin/annulus
mount --bind /mnt/annulus /usr/bin/annulus
systemd-sysusers "$FOLDER/annulus.sysusers"
mkdir -p /etc/annulus
cp "$FOLDER/annulus.yaml" /etc/annulus
echo ANNULUS__NODE__ID=from-the-environment > /etc/annulus/environment
chmod 600 /etc/annulus/environment
for target in sysinit basic network-online multi-user shutdown; do
    printf '[Unit]\nDefaultDependencies=no\n' > "$FOLDER/$target.target"
done
printf 'Wants=annulus.service\n' >> "$FOLDER/multi-user.target"
exec env -i container=annulus-test PATH=/usr/bin:/usr/sbin:/bin:/sbin SYSTEMD_UNIT_PATH="$FOLDER" \
    "$(command -v /usr/lib/systemd/systemd || echo /lib/systemd/systemd)" \
    --system --unit=multi-user.target --log-target=null --show-status=false
"#;

impl Systemd {
    /// Boots systemd. Returns an error message if systemd is not installed or this environment does not allow starting
    /// it.
    fn boot(config: &str, drop_in: &str) -> Result<Self, String> {
        if !["/usr/lib/systemd/systemd", "/lib/systemd/systemd"].iter().any(|path| Path::new(path).exists()) {
            return Err("systemd is not installed here".to_owned());
        }
        let folder = tempfile::tempdir().unwrap();
        let units = folder.path();
        fs::copy(unit(), units.join("annulus.service")).unwrap();
        fs::copy(root().join("deploy/systemd/annulus.sysusers"), units.join("annulus.sysusers")).unwrap();
        fs::write(units.join("annulus.yaml"), config).unwrap();
        fs::create_dir(units.join("annulus.service.d")).unwrap();
        fs::write(units.join("annulus.service.d/test.conf"), drop_in).unwrap();
        // Give systemd its own cgroup, because it takes over every process in the cgroup where it starts.
        let group = own_group().ok_or("there are no cgroups of version 2 here")?;
        let group = group.join(format!("annulus-test-{}", std::process::id()));
        fs::create_dir(&group).map_err(|error| format!("no cgroup can be made here: {error}"))?;
        let log = fs::File::create(units.join("boot.log")).unwrap();
        let script = r#"echo $$ > "$GROUP/cgroup.procs" && exec unshare --mount --pid --fork --kill-child --cgroup --uts --ipc --mount-proc sh -c "$BOOT""#;
        let child = Command::new("sh")
            .args(["-c", script])
            .envs([("GROUP", group.as_os_str()), ("BOOT", BOOT.as_ref()), ("FOLDER", units.as_os_str())])
            .env("PROGRAM", env!("CARGO_BIN_EXE_annulus"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut systemd = Self { outside: child.into(), inside: 0, group, folder };
        let end = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < end && systemd.outside.is_running() {
            let children = format!("/proc/{0}/task/{0}/children", systemd.outside.id());
            let children = fs::read_to_string(children).unwrap_or_default();
            systemd.inside = children.split_whitespace().next().and_then(|id| id.parse().ok()).unwrap_or(0);
            if systemd.inside != 0 && systemd.ctl(&["show", "--property=Version"]).status.success() {
                return Ok(systemd);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Err(format!(
            "systemd does not start here: {}",
            fs::read_to_string(systemd.folder.path().join("boot.log")).unwrap()
        ))
    }

    /// Runs a command inside the namespaces.
    fn run(&self, arguments: &[&str]) -> Output {
        let namespaces = ["--mount", "--pid", "--cgroup", "--uts", "--ipc", "--"];
        let inside = self.inside.to_string();
        Command::new("nsenter").args(["--target", &inside]).args(namespaces).args(arguments).output().unwrap()
    }

    fn ctl(&self, arguments: &[&str]) -> Output {
        self.run(&[&["systemctl", "--no-pager"], arguments].concat())
    }

    /// Returns the unit's properties.
    fn show(&self) -> BTreeMap<String, String> {
        let text = String::from_utf8(self.ctl(&["show", "annulus.service"]).stdout).unwrap();
        text.lines().filter_map(|line| line.split_once('=')).map(|(name, value)| (name.into(), value.into())).collect()
    }

    #[track_caller]
    fn until(&self, what: &str, holds: impl Fn(&BTreeMap<String, String>) -> bool) -> BTreeMap<String, String> {
        let end = Instant::now() + WAIT_TIMEOUT;
        loop {
            let shown = self.show();
            if holds(&shown) {
                return shown;
            }
            let log = || String::from_utf8(self.run(&["cat", "/run/annulus.log"]).stdout).unwrap();
            assert!(Instant::now() < end, "{what}: {shown:#?}\n{}", log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Systemd {
    fn drop(&mut self) {
        self.outside.stop();
        // A cgroup can be removed only when it is empty, and the last process may still be exiting.
        let end = Instant::now() + Duration::from_secs(10);
        let remove = ["-depth", "-type", "d", "-delete"];
        while self.group.exists() && Instant::now() < end {
            let _ = Command::new("find").arg(&self.group).args(remove).stderr(Stdio::null()).status();
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Returns the directory of this process's cgroup.
fn own_group() -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts").ok()?;
    let mut mounts = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let mount = mounts.find(|fields| fields[2] == "cgroup2")?[1].to_owned();
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    Some(Path::new(&mount).join(own))
}

#[test]
fn systemd_starts_reloads_watches_and_stops_the_unit() {
    // Take the address from an interface, so that the agent must query the OS for it.
    let config = "node: { id: file, address: ':9095', instance_interface_names: [lo], data_dir: /var/lib/annulus }\n\
                  kv: { store: inmemory }\nhttp: { listen: '127.0.0.1:0', drills_enabled: true }\n\
                  rings: [{ name: ingester, replication_factor: 1, min_ready_duration: 0s, tokens_file_path: /var/lib/annulus/tokens }]\n";
    let drop_in = "[Service]\nWatchdogSec=2\nStandardError=append:/run/annulus.log\n";
    let systemd = match Systemd::boot(config, drop_in) {
        Ok(systemd) => systemd,
        // Skip this test. `notify.rs` covers the agent's notifications without a real systemd.
        Err(reason) => return annulus_testkit::skip(&reason),
    };
    let started = systemd.until("it is started", |unit| unit["ActiveState"] == "active");
    assert_eq!([&started["Type"], &started["SubState"], &started["NRestarts"]], ["notify", "running", "0"]);
    systemd.until("it says how it is", |unit| unit["StatusText"].starts_with("ready"));
    let log = String::from_utf8(systemd.run(&["cat", "/run/annulus.log"]).stdout).unwrap();
    let address =
        log.split_once("url=http://").expect("the listen URL in the log").1.split('/').next().unwrap().to_owned();
    let annulus = |arguments: &[&str]| {
        let node = format!("http://{address}");
        let output = systemd.run(&[&["annulus", "--node", &node], arguments].concat());
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let (ready, text) = annulus(&["wait", "--for", "ready", "--timeout", "10s"]);
    assert!(ready, "{text}");
    // The hardening does not hinder the agent: it has no problems and writes its state.
    assert_eq!(annulus(&["problems"]), (true, "no known problems\n".to_owned()));
    assert!(systemd.run(&["test", "-s", "/var/lib/annulus/tokens"]).status.success());
    let (_, ring) = annulus(&["ring", "ingester"]);
    assert!(ring.contains("from-the-environment") && ring.contains("127.0.0.1:9095"), "{ring}");
    let (_, all) = annulus(&["debug", "bundle", "--file", "-"]);
    assert!(all.contains("process_start_time_seconds") && all.contains("process_open_fds"), "{all}");

    assert!(systemd.ctl(&["reload", "annulus.service"]).status.success());
    systemd.until("it goes on", |unit| unit["ActiveState"] == "active");

    // A node that hangs is killed by the watchdog, and started again.
    let drill = format!("http://{address}/api/v1/drills/heartbeat/ingester?fault=hang");
    assert_eq!(blocking_request("POST", &drill, "").0, 200);
    systemd.until("it is started again", |unit| unit["NRestarts"] == "1" && unit["ActiveState"] == "active");

    assert!(systemd.ctl(&["stop", "annulus.service"]).status.success());
    let stopped = systemd.show();
    assert_eq!([&stopped["ActiveState"], &stopped["Result"], &stopped["ExecMainStatus"]], ["inactive", "success", "0"]);
}
