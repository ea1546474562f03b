//! Builds the container image's file system and runs the program in it as a container would: as the image's user,
//! isolated, and with only its volume writable. No container engine is needed. The release build takes minutes, so the
//! short version does nothing.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::fleet::WAIT_TIMEOUT;
use annulus_testkit::{root, wait_until};

use crate::is_whole;

/// Simulates a container engine with the image, a volume, and the files that Kubernetes mounts. Every engine provides
/// the random devices, which the program reads if it is linked with glibc.
const RUN: &str = r#"
set -e
mount --make-rprivate /
mount --bind "$IMAGE" "$IMAGE"
mkdir -p "$IMAGE/proc" "$IMAGE/dev"
mount -t proc proc "$IMAGE/proc"
for device in /dev/random /dev/urandom; do
    touch "$IMAGE$device"
    mount --bind "$device" "$IMAGE$device"
done
cp /etc/hosts /etc/resolv.conf "$IMAGE/etc"
cp "$SETTINGS" "$IMAGE/etc/annulus/annulus.yaml"
mount -t tmpfs -o mode=700,uid=65532,gid=65532 tmpfs "$IMAGE/var/lib/annulus"
mount -o remount,bind,ro "$IMAGE"
exec env -i PATH=/usr/bin SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt \
    "$(command -v chroot)" --userspec=65532:65532 "$IMAGE" /usr/bin/annulus "$@"
"#;

fn run(image: &Path, settings: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--", "sh", "-c", RUN, "sh"]).args(arguments);
    command.env("IMAGE", image).env("SETTINGS", settings).stdin(Stdio::null());
    command
}

#[tokio::test]
async fn image_binary_is_static_and_runs_in_its_minimal_rootfs() {
    if !is_whole() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("image");
    // Pass the commit as the Dockerfile does, because its build has no git repository.
    let commit = "0123456789abcdef0123456789abcdef01234567";
    let built = Command::new(root().join("deploy/rootfs")).arg(&image).env("ANNULUS_COMMIT", commit).status().unwrap();
    assert!(built.success(), "deploy/rootfs: {built}");

    let settings = folder.path().join("annulus.yaml");
    // A seed given by name exercises the static C library's resolver.
    let text = "node: { id: one, address: '10.0.0.5:9095', data_dir: /var/lib/annulus }\n\
                memberlist: { bind_addr: [127.0.0.1], bind_port: 0, join_members: ['dns+localhost:1'], ready_without_seeds: always }\n\
                rings: [{ name: ingester, replication_factor: 1, min_ready_duration: 0s, tokens_file_path: /var/lib/annulus/tokens }]\n\
                http: { listen: '127.0.0.1:0' }\n";
    fs::write(&settings, text).unwrap();
    let version = run(&image, &settings, &["--version"]).output().unwrap();
    let version = String::from_utf8_lossy(&version.stdout).into_owned();
    assert!(version.contains(concat!(env!("CARGO_PKG_VERSION"), " (0123456789ab)")), "{version}");

    let log = folder.path().join("log");
    let said = || fs::read_to_string(&log).unwrap();
    let mut agent: ChildGuard = run(&image, &settings, &["agent", "--config", "/etc/annulus/annulus.yaml"])
        .stdout(Stdio::null())
        .stderr(fs::File::create(&log).unwrap())
        .spawn()
        .unwrap()
        .into();
    let address = || Some(said().split_once("url=")?.1.split_whitespace().next()?.trim_end_matches('/').to_owned());
    assert!(
        wait_until(WAIT_TIMEOUT, async || !agent.is_running() || address().is_some()).await && agent.is_running(),
        "{}",
        said()
    );
    let node = address().unwrap();
    let ask = |arguments: &[&str]| run(&image, &settings, &[&["--node", &node], arguments].concat()).output().unwrap();
    let ready = ask(&["wait", "--for", "ready", "--timeout", "30s"]);
    assert!(ready.status.success(), "{}{}", String::from_utf8_lossy(&ready.stderr), said());
    // The name resolves but nothing listens there. A resolver failure would be `seed_unresolved`.
    let problems = String::from_utf8(ask(&["problems"]).stdout).unwrap();
    assert!(problems.contains("refused") && !problems.contains("seed_unresolved"), "{problems}");
    agent.signal("TERM");
    assert_eq!(agent.wait_for_exit(WAIT_TIMEOUT), Some(0), "{}", said());

    let program = image.join("usr/bin/annulus");
    let headers = Command::new("readelf").args(["--program-headers", "--wide"]).arg(&program).output();
    let headers = String::from_utf8(headers.expect("readelf, of binutils").stdout).unwrap();
    assert!(headers.contains("LOAD") && !headers.contains("INTERP"), "it is not static: {headers}");
    let size = fs::metadata(&program).unwrap().len();
    println!(
        "SOAK image: {} MB, the program runs as its user with nothing around it and a file system that is read-only",
        size / 1_000_000
    );
}
