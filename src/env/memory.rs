//! Reads the process's memory and its limits from Linux's `/proc` and control groups.

use std::fs;
use std::path::Path;

use annulus_core::kv::gossip::Memory;

/// Returns the memory under each limit that can be read. There are none on other platforms.
pub(super) fn measure() -> Vec<Memory> {
    let status = read("/proc/self/status");
    let limits = read("/proc/self/limits");
    let machine = kibibytes(&read("/proc/meminfo"), "MemTotal:");
    let groups = group_limit(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup"));
    let under = |used: &str, limit: Option<usize>| Some(Memory { used: kibibytes(&status, used)?, limit: limit? });
    let measured = [
        under("RssAnon:", machine.into_iter().chain(groups).min()),
        under("VmSize:", number(&limits, "Max address space")),
        under("VmData:", number(&limits, "Max data size")),
    ];
    measured.into_iter().flatten().collect()
}

/// Returns the lowest limit of the process's control groups and their parents, in both versions of the interface.
fn group_limit(root: &Path, groups: &str) -> Option<usize> {
    let lowest = |mount: &Path, group: &str, file: &str| {
        let folders = Path::new(group.trim_start_matches('/')).ancestors();
        folders.filter_map(|folder| read(mount.join(folder).join(file)).trim().parse().ok()).min()
    };
    let limit = |line: &str| match line.split_once(':')?.1.split_once(':')? {
        ("", group) => lowest(root, group, "memory.max"),
        ("memory", group) => lowest(&root.join("memory"), group, "memory.limit_in_bytes"),
        _ => None,
    };
    groups.lines().filter_map(limit).min()
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Returns the first number on the line that starts with `name`.
fn number(text: &str, name: &str) -> Option<usize> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// Like [`number`], converted from KiB to bytes.
fn kibibytes(text: &str, name: &str) -> Option<usize> {
    Some(number(text, name)?.saturating_mul(1024))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_lowest_limit_of_a_control_group_and_its_parents_applies() {
        let root = tempfile::tempdir().unwrap();
        let write = |folder: &str, file: &str, limit: &str| {
            fs::create_dir_all(root.path().join(folder)).unwrap();
            fs::write(root.path().join(folder).join(file), limit).unwrap();
        };
        write("pod", "memory.max", "500\n");
        write("pod/container", "memory.max", "max\n");
        write("memory", "memory.limit_in_bytes", "700\n");

        assert_eq!(group_limit(root.path(), "0::/pod/container\n"), Some(500));
        assert_eq!(group_limit(root.path(), "5:cpu:/pod\n4:memory:/not/mounted\n0::/\n"), Some(700));
        assert_eq!(group_limit(root.path(), "0::/\n"), None);
    }
}
