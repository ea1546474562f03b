//! Child processes that stop with their test.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use crate::skip_or_fail;

/// Returns the directory with the programs of this test's profile, such as `target/debug`.
pub(crate) fn profile_directory() -> PathBuf {
    // A test is in `PROFILE/build/PACKAGE/HASH/out`.
    let test = std::env::current_exe().expect("this program has a path");
    test.ancestors().nth(5).expect("this program is in Cargo's build directory").to_owned()
}

/// Returns the path of an example program, which `cargo build --examples --bins` builds next to the tests.
///
/// # Panics
/// If the path of the test executable is unknown.
pub fn example(name: &str) -> Option<PathBuf> {
    let programs = profile_directory();
    // An example that is its own package is in the profile directory. A single-file example is in `examples/`.
    let found =
        [programs.join(name), programs.join("examples").join(name)].into_iter().find(|program| program.exists());
    if found.is_none() {
        skip_or_fail("the examples are not built: run scripts/test --full, or cargo build --bins --examples first");
    }
    found
}

/// Returns a command without the environment variables that could configure a node.
pub fn clean_command(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if ["ANNULUS", "CONSUL_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) || name == "RUST_LOG"
        {
            command.env_remove(name);
        }
    }
    command
}

/// Returns a command that runs the shell script `mounts` in a new mount namespace, with `path` as `$0`, and then runs
/// the command's arguments. Returns `None` if that is not possible here.
pub fn with_mounts(mounts: &str, path: &Path) -> Option<Command> {
    let command = |namespaces: &str| {
        let mut command = clean_command("unshare");
        command.args([namespaces, "sh", "-c", &format!(r#"{mounts} && exec "$@""#)]).arg(path);
        command
    };
    let works =
        |namespaces: &&str| command(namespaces).arg("true").output().is_ok_and(|output| output.status.success());
    // Ordinary users need a user namespace, in which root could use no loop device. Containers often forbid one of the
    // two ways.
    ["-m", "-Urm"].into_iter().find(works).map(command)
}

/// Finds libfaketime, which shifts a process's clock: `$ANNULUS_LIBFAKETIME`, or the download of `scripts/fetch-peers`.
pub fn libfaketime() -> Option<PathBuf> {
    let given = std::env::var_os("ANNULUS_LIBFAKETIME").filter(|path| !path.is_empty()).map(PathBuf::from);
    let fetched = || {
        let lib = crate::root().join("target/peers/libfaketime/usr/lib");
        let folders = std::fs::read_dir(lib).ok()?.filter_map(Result::ok);
        folders.map(|folder| folder.path().join("faketime/libfaketime.so.1")).find(|path| path.exists())
    };
    let found = given.filter(|path| path.exists()).or_else(fetched);
    if found.is_none() {
        skip_or_fail("libfaketime is missing; run scripts/fetch-peers");
    }
    found
}

/// A running program. Killed when dropped.
pub struct ChildGuard(Child);

impl From<Child> for ChildGuard {
    fn from(child: Child) -> Self {
        Self(child)
    }
}

impl Deref for ChildGuard {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for ChildGuard {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        self.stop();
    }
}

impl ChildGuard {
    /// Whether it still runs.
    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    /// Sends a signal by name, such as `TERM`.
    ///
    /// # Panics
    /// When it cannot be sent.
    pub fn signal(&self, name: &str) {
        // Use the shell's builtin, because some machines have no `kill` executable.
        let sent = Command::new("sh").args(["-c", &format!("kill -s {name} {}", self.0.id())]).status().unwrap();
        assert!(sent.success(), "kill -s {name} failed");
    }

    /// Suspends the process with SIGSTOP, which may take a moment to take effect. Its connections stay open but get no
    /// response.
    pub fn pause(&self) {
        self.signal("STOP");
    }

    /// Resumes a suspended process.
    pub fn resume(&self) {
        self.signal("CONT");
    }

    /// Kills the process and waits until it exits.
    pub fn stop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }

    /// Waits for the process to exit. Returns its exit code, or `None` if a signal ended it.
    ///
    /// # Panics
    /// When it does not end in this time.
    pub fn wait_for_exit(&mut self, time: Duration) -> Option<i32> {
        let end = Instant::now() + time;
        loop {
            if let Some(status) = self.0.try_wait().unwrap() {
                return status.code();
            }
            assert!(Instant::now() < end, "the process did not exit within {time:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
