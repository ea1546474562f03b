//! Process metrics, with the names that Prometheus clients use on Linux.
//!
//! The values come from `/proc`. A metric is omitted on other platforms, or if it cannot be read.

use std::fs;

use prometheus_client::metrics::MetricType;

use super::view::one;
use super::{Metric, Sample};

/// Clock ticks per second in `/proc` (`USER_HZ`). It is the same on all Linux targets that Rust supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// The `process_…` metrics. By default they appear only on a node's own `/metrics` page, because an application's page
/// has its own process metrics.
pub(super) static METRICS: &[Metric] = &[
    counter("process_cpu_seconds", "User and system CPU time", |_| {
        let stat = Stat::read()?;
        one((stat.field(14)? + stat.field(15)?) / TICKS_PER_SECOND)
    }),
    gauge("process_open_fds", "Open file descriptors", |_| one(fs::read_dir("/proc/self/fd").ok()?.count())),
    gauge("process_max_fds", "Maximum number of open file descriptors", |_| one(limit("Max open files")?)),
    gauge("process_virtual_memory_bytes", "Virtual memory size", |_| one(Stat::read()?.field(23)?)),
    gauge("process_virtual_memory_max_bytes", "Maximum virtual memory size", |_| one(limit("Max address space")?)),
    gauge("process_resident_memory_bytes", "Resident memory size", |_| {
        let status = fs::read_to_string("/proc/self/status").ok()?;
        let kilobytes = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"));
        one(kilobytes?.trim().parse::<u64>().ok()? * 1024)
    }),
    gauge("process_start_time_seconds", "Start time of the process, in Unix seconds", |_| {
        let machine = fs::read_to_string("/proc/stat").ok()?;
        let booted = machine.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse::<f64>().ok());
        one(booted? + Stat::read()?.field(22)? / TICKS_PER_SECOND)
    }),
    counter("process_network_receive_bytes", "Bytes received in the process's network namespace", |_| {
        one(octets(&fs::read_to_string("/proc/self/net/netstat").ok()?, "InOctets")?)
    }),
    counter("process_network_transmit_bytes", "Bytes sent in the process's network namespace", |_| {
        one(octets(&fs::read_to_string("/proc/self/net/netstat").ok()?, "OutOctets")?)
    }),
];

type Read = fn(&super::NodeView<'_>) -> Option<Vec<Sample>>;

const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, help, kind: MetricType::Gauge, labels: &[], read }
}

const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, help, kind: MetricType::Counter, labels: &[], read }
}

/// The part of `/proc/self/stat` after the program name, which may contain any character.
struct Stat(String);

impl Stat {
    fn read() -> Option<Self> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        Some(Self(stat.rsplit_once(')')?.1.to_owned()))
    }

    /// Returns a field by its number in proc(5). The first field after the name is 3.
    fn field(&self, number: usize) -> Option<f64> {
        self.0.split_whitespace().nth(number.checked_sub(3)?)?.parse().ok()
    }
}

/// Returns a soft limit. "unlimited" becomes `u64::MAX`, as in other clients.
fn limit(name: &str) -> Option<f64> {
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    let soft = limits.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next())?;
    if soft == "unlimited" { Some(u64::MAX as f64) } else { soft.parse().ok() }
}

/// Returns an `IpExt` counter from `netstat`, where one line has the names and the next has the values.
fn octets(netstat: &str, name: &str) -> Option<u64> {
    let lines: Vec<&str> = netstat.lines().filter(|line| line.starts_with("IpExt:")).collect();
    let [names, values] = lines[..] else { return None };
    let place = names.split_whitespace().position(|one| one == name)?;
    values.split_whitespace().nth(place)?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn counters_of_the_network_are_found_by_their_names() {
        let netstat = "TcpExt: InOctets Other\nTcpExt: 1 2\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 345 678\n";
        assert_eq!((octets(netstat, "InOctets"), octets(netstat, "OutOctets")), (Some(345), Some(678)));
        assert_eq!((octets(netstat, "Missing"), octets("", "InOctets")), (None, None));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_process_is_found_in_proc() {
        let stat = Stat::read().unwrap();
        assert!(stat.field(22).unwrap() > 0.0 && stat.field(23).unwrap() > 1e6);
        assert!(limit("Max open files").unwrap() >= 16.0 && limit("Max address space").is_some());
        assert_eq!(limit("Max nonsense"), None);
    }
}
