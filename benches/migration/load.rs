//! The load on Consul during a part of a guided migration, by kind of key and of request.

use std::collections::BTreeMap;
use std::fmt;

use annulus::JSON_PREFIX;
use annulus_testkit::cluster::fleet::RING_KEY;

/// The class of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Class {
    key: &'static str,
    request: &'static str,
}

impl Class {
    /// Classifies a request of the kind `request` by its first line.
    pub(crate) fn of(line: &str, request: &'static str) -> Self {
        let path = line.split([' ', '?']).nth(1).unwrap_or_default();
        let key = match path.rsplit('/').next() {
            Some("txn") => "transaction",
            _ if path.contains(JSON_PREFIX) => "value",
            Some("decisions") => "decisions",
            Some("record") => "record",
            _ if path.ends_with(RING_KEY) => "ring",
            _ => "other",
        };
        Self { key, request }
    }
}

/// See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) classes: BTreeMap<Class, u64>,
    pub(crate) seconds: f64,
    pub(crate) cpu_seconds: f64,
}

impl Load {
    /// Returns the number of requests without those of heartbeats: the ring's writes, one read for each, and the
    /// watches that they wake.
    pub(crate) fn requests(&self) -> f64 {
        let ring = |request| self.classes.get(&Class { key: "ring", request }).copied().unwrap_or_default();
        let heartbeats = ring("write") + ring("read").min(ring("write")) + ring("watch");
        (self.classes.values().sum::<u64>() - heartbeats) as f64
    }

    /// Returns [`Self::requests`] per second.
    pub(crate) fn rate(&self) -> f64 {
        self.requests() / self.seconds
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} requests in {:.0} s, {:.2} s of CPU", self.requests(), self.seconds, self.cpu_seconds)?;
        let mut used = self.classes.iter().filter(|(_, count)| **count > 0);
        used.try_for_each(|(class, count)| write!(f, "; {} {} {count}", class.key, class.request))
    }
}
