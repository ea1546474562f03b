//! The conformance suite for backends.

mod parallel;
#[cfg(feature = "messages")]
pub(super) mod rows;

use std::collections::BTreeSet;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::migration::NO_ATOMIC_DELETE;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{FutureExt as _, StreamExt as _};
use rand::RngExt as _;
use tokio::time::{Instant, sleep, timeout};

use self::parallel::in_parallel;
use crate::env::Env;
use crate::stores::backend::{
    Backend, BackendFuture, Capabilities, Consistency, Notifications, SharedBackend, Versioned, describe, panic_message,
};

/// The timeout of one operation. Also how long a write may take to become visible in a non-linearizable backend.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of all operations of one rule.
const RULE_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const WRITERS: usize = 6;
const WRITES_PER_WRITER: usize = 5;
const PARALLEL_ROUNDS: u8 = 50;
/// Upper bounds on the tested sizes, for backends that declare larger limits or none.
const MAX_TESTED_VALUE: usize = 2 << 20;
const MAX_TESTED_KEY: usize = 1024;
const MAX_TESTED_BATCH: usize = 1024;

/// A rule that a backend or a store of rows broke.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// The name of the rule, such as `stale_writes`.
    pub rule: &'static str,
    /// The requirement and its reason.
    pub requirement: &'static str,
    /// The behaviour that the suite observed.
    pub observed: String,
}

/// The error of a conformance suite. Its `Debug` output is the same readable report as its `Display` output.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConformanceError {
    /// The broken rules, in the order in which they were checked.
    pub violations: Vec<Violation>,
}

impl fmt::Display for ConformanceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the store does not conform")?;
        self.violations.iter().try_for_each(|Violation { rule, requirement, observed }| {
            write!(f, "\n\nrule `{rule}`: {requirement}\nobserved: {observed}")
        })
    }
}

impl fmt::Debug for ConformanceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for ConformanceError {}

/// Checks a [`Backend`] against the rules that Annulus relies on. `first` and `second` must be separate clients of the
/// same server.
///
/// The suite writes keys under a random prefix that begins with `annulus-check/`, and deletes them afterwards. It does
/// not restart the server, so it cannot check durability or failover.
///
/// ```
/// use annulus::testing::{MemoryBackend, check_backend};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let backend = MemoryBackend::default();
/// check_backend(backend.clone(), backend).await.unwrap();
/// # }
/// ```
///
/// # Errors
/// Returns every broken rule with an explanation. An error, a panic or a timeout in the backend breaks the rule that
/// was being checked.
pub async fn check_backend(first: impl Backend, second: impl Backend) -> Result<(), ConformanceError> {
    let violations = check_rules(Arc::new(first), Arc::new(second)).await;
    if violations.is_empty() { Ok(()) } else { Err(ConformanceError { violations }) }
}

/// The result of a check. The error describes the observed behaviour.
type Checked<T = ()> = Result<T, String>;

struct Rule {
    name: &'static str,
    requirement: &'static str,
    /// Runs the check with two clients and an unused key, which also serves as a prefix.
    check: for<'a> fn(Client<'a>, Client<'a>, &'a str) -> BoxFuture<'a, Checked>,
}

const RULES: &[Rule] = &[
    Rule {
        name: "missing_keys",
        requirement: "For a key that does not exist, `get` returns `None`, `list` omits it and `delete` succeeds.",
        check: |a, _, key| missing_keys(a, key).boxed(),
    },
    Rule {
        name: "read_after_write",
        requirement: "Every client reads the exact bytes of the last write, with the version that `write` returned. A \
                      backend that declares itself linearizable must show them at once.",
        check: |a, b, key| read_after_write(a, b, key).boxed(),
    },
    Rule {
        name: "stale_writes",
        requirement: "`write` returns `None` and changes nothing unless `expected` is the key's current version, or \
                      `None` for a missing key. Otherwise one node overwrites the changes of another.",
        check: |a, b, key| stale_writes(a, b, key).boxed(),
    },
    Rule {
        name: "increasing_versions",
        requirement: "Every write returns a version above 0 and above the previous one, even if the bytes are the \
                      same. Watches and leases detect a write by its version.",
        check: |a, b, key| increasing_versions(a, b, key).boxed(),
    },
    Rule {
        name: "delete_and_recreate",
        requirement: "A deleted key is absent, and continues above its earlier versions when it is created again. \
                      Otherwise a writer that read the old key can overwrite the new one. Use one counter for all \
                      keys, or keep the version of a deleted key.",
        check: |a, b, key| delete_and_recreate(a, b, key).boxed(),
    },
    Rule {
        name: "conditional_deletes",
        requirement: "`delete_if` deletes a key that has the given version and returns `true`. In every other case it \
                      changes nothing and returns `false`. Otherwise a migration deletes a write that it has not seen.",
        check: |a, b, key| conditional_deletes(a, b, key).boxed(),
    },
    Rule {
        name: "listing",
        requirement: "`list` returns exactly the existing keys that begin with the prefix, each with its current \
                      version or none. The prefix is literal, case-sensitive text. A migration copies only listed keys.",
        check: |a, b, key| listing(a, b, key).boxed(),
    },
    Rule {
        name: "bulk_reads",
        requirement: "`get_many` returns the result of `get` for each key, in order, even if keys are absent or \
                      repeated. A migration copies and compares these results.",
        check: |a, b, key| bulk_reads(a, b, key).boxed(),
    },
    Rule {
        name: "concurrent_writers",
        requirement: "Of concurrent writes that expect the same version, exactly one succeeds. The comparison and the \
                      write must be one atomic step on the server.",
        check: |a, b, key| concurrent_writers(a, b, key).boxed(),
    },
    Rule {
        name: "limits",
        requirement: "Keys and values up to the sizes in `capabilities` are stored whole. Annulus uses these limits to \
                      warn before a ring outgrows its store.",
        check: |a, b, key| limits(a, b, key).boxed(),
    },
    Rule {
        name: "notifications",
        requirement: "Once `watch` has returned a stream, the stream yields the full name of each key that any client \
                      writes or deletes under the prefix. Return `None` to rely on polling.",
        check: |a, b, key| notifications(a, b, key).boxed(),
    },
];

async fn check_rules(first: SharedBackend, second: SharedBackend) -> Vec<Violation> {
    let capabilities = match catch_unwind(AssertUnwindSafe(|| first.capabilities())) {
        Ok(capabilities) => capabilities,
        Err(payload) => {
            let observed = format!("`capabilities` panicked: {}", panic_message(&*payload));
            return vec![Violation { rule: "limits", requirement: "`capabilities` returns the limits.", observed }];
        }
    };
    let a = Client { backend: &first, capabilities };
    let b = Client { backend: &second, capabilities };
    let prefix = format!("annulus-check/{:08x}/", Env::default().rng().random::<u32>());
    let mut violations = Vec::new();
    for (number, rule) in RULES.iter().enumerate() {
        let key = format!("{prefix}{number:02}");
        let checked = timeout(RULE_TIMEOUT, (rule.check)(a, b, &key)).await;
        if let Err(observed) = checked.unwrap_or_else(|_| Err(format!("the check took more than {RULE_TIMEOUT:?}"))) {
            violations.push(Violation { rule: rule.name, requirement: rule.requirement, observed });
        }
    }
    // A faulty listing must not lead to the deletion of other keys.
    for (key, _) in a.list(&prefix).await.unwrap_or_default() {
        if key.starts_with(&prefix) && a.delete(&key).await.is_err() {
            break;
        }
    }
    violations
}

async fn missing_keys(a: Client<'_>, key: &str) -> Checked {
    a.expect(key, None).await?;
    a.expect_listing(key, &[]).await?;
    a.delete(key).await
}

async fn read_after_write(a: Client<'_>, b: Client<'_>, key: &str) -> Checked {
    let mut version = None;
    for value in [b"text".to_vec(), (0..=u8::MAX).collect(), Vec::new(), b"007".to_vec()] {
        let written = a.put(key, &value, version).await?;
        b.expect(key, Some(&written)).await?;
        a.expect(key, Some(&written)).await?;
        let deadline = Instant::now() + TIMEOUT;
        for consistency in [Consistency::Leader, Consistency::Stale] {
            while call("get", || b.backend.get(key, consistency)).await?.as_ref() != Some(&written) {
                if Instant::now() >= deadline {
                    return Err(format!("`get` with {consistency:?} consistency missed a write for {TIMEOUT:?}"));
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
        version = Some(written.version);
    }
    Ok(())
}

async fn bulk_reads(a: Client<'_>, b: Client<'_>, prefix: &str) -> Checked {
    let name = |suffix: &str| format!("{prefix}/{suffix}");
    let mut stored = std::collections::BTreeMap::new();
    for (suffix, value) in [("a", &b"first"[..]), ("ab", b""), ("z", b"\xff\0")] {
        stored.insert(name(suffix), a.put(&name(suffix), value, None).await?);
    }

    // The last batch is full, and has only absent keys.
    let size = b.capabilities.max_batch.clamp(1, MAX_TESTED_BATCH);
    let mixed = ["z", "absent", "a", "ab", "z"].map(name);
    let absent: Vec<String> = (0..size).map(|number| name(&number.to_string())).collect();
    let mut batches: Vec<&[String]> = mixed.chunks(size).collect();
    batches.push(&absent);

    let deadline = b.read_deadline();
    for keys in batches {
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        loop {
            let found = b.get_many(&keys).await?;
            let wrong = keys.iter().zip(&found).position(|(&key, found)| found.as_ref() != stored.get(key));
            let Some(index) = wrong else { break };
            if Instant::now() >= deadline {
                let expected = summary(stored.get(keys[index]));
                return Err(format!("`get_many` returned {} instead of {expected}", summary(found[index].as_ref())));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
    Ok(())
}

async fn stale_writes(a: Client<'_>, b: Client<'_>, key: &str) -> Checked {
    b.expect_conflict(key, Some(1), "does not exist").await?;
    let old = a.put(key, b"old", None).await?;
    let new = a.put(key, b"new", Some(old.version)).await?;
    for expected in [Some(old.version), None, Some(new.version.saturating_add(1000))] {
        b.expect_conflict(key, expected, &format!("has version {}", new.version)).await?;
    }
    b.expect(key, Some(&new)).await
}

async fn increasing_versions(a: Client<'_>, b: Client<'_>, key: &str) -> Checked {
    let mut previous = None;
    for (client, value) in [(a, b"one"), (b, b"two"), (b, b"two"), (a, b"two"), (a, b"one")] {
        let version = client.put(key, value, previous).await?.version;
        if version <= previous.unwrap_or(0) {
            return Err(format!("a write that expected {previous:?} returned version {version}"));
        }
        previous = Some(version);
    }
    Ok(())
}

async fn delete_and_recreate(a: Client<'_>, b: Client<'_>, key: &str) -> Checked {
    let mut old = a.put(key, b"first", None).await?;
    for _ in 0..3 {
        b.delete(key).await?;
        a.expect(key, None).await?;
        a.expect_conflict(key, Some(old.version), "was deleted").await?;
        let new = b.put(key, b"again", None).await?;
        if new.version <= old.version {
            return Err(format!("the key had version {}, and was created again with {}", old.version, new.version));
        }
        a.expect_conflict(key, Some(old.version), "was deleted and created again").await?;
        a.expect(key, Some(&new)).await?;
        old = new;
    }
    Ok(())
}

/// Does not check atomicity. Accepts the default implementation, which deletes nothing.
async fn conditional_deletes(a: Client<'_>, b: Client<'_>, key: &str) -> Checked {
    let old = a.put(key, b"old", None).await?;
    let new = a.put(key, b"new", Some(old.version)).await?;
    b.expect(key, Some(&new)).await?;
    for (version, expected, remaining) in [
        (old.version, false, Some(&new)),
        (new.version.saturating_add(1000), false, Some(&new)),
        (new.version, true, None),
        (new.version, false, None),
    ] {
        let before = b.get(key).await?;
        let deleted = match call("delete_if", || b.backend.delete_if(key, version)).await {
            Err(error) if error.contains(NO_ATOMIC_DELETE) => return Ok(()),
            result => result?,
        };
        if deleted != expected {
            return Err(format!(
                "`delete_if` of version {version} returned {deleted} for {}",
                summary(before.as_ref())
            ));
        }
        a.expect(key, remaining).await?;
        b.expect(key, remaining).await?;
    }
    Ok(())
}

async fn listing(a: Client<'_>, b: Client<'_>, base: &str) -> Checked {
    // Some names contain the wildcards of SQL's LIKE and of glob patterns, which a backend must treat literally.
    let names = ["a", "a/b", "a/b/c", "ab", "A", "a%", "a_", "a*", "a?", "a[b]", "a\\b", "a b", "ä"];
    let mut stored = Vec::new();
    for name in names {
        let key = format!("{base}/{name}");
        let version = a.put(&key, name.as_bytes(), None).await?.version;
        stored.push((key, version));
    }
    // Update, recreate and delete keys, and check that the listing shows the new versions. Polling depends on this,
    // because it skips a key whose listed version is unchanged.
    stored[0].1 = a.put(&stored[0].0, b"updated", Some(stored[0].1)).await?.version;
    a.delete(&stored[2].0).await?;
    stored[2].1 = a.put(&stored[2].0, b"again", None).await?.version;
    let (deleted, _) = stored.remove(1);
    a.delete(&deleted).await?;
    for name in names.into_iter().chain(["", "a/", "z"]) {
        let prefix = format!("{base}/{name}");
        let expected: Vec<_> = stored.iter().filter(|(key, _)| key.starts_with(&prefix)).cloned().collect();
        b.expect_listing(&prefix, &expected).await?;
    }
    let key = &stored[0].0;
    let deadline = Instant::now() + TIMEOUT;
    for consistency in [Consistency::Leader, Consistency::Stale] {
        while !call("list", || b.backend.list("", consistency)).await?.iter().any(|(name, _)| name == key) {
            if Instant::now() >= deadline {
                return Err(format!("`list` of the empty prefix with {consistency:?} consistency omits {key:?}"));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
    Ok(())
}

/// Has several writers append to one key. Each acknowledged write must be in the final value exactly once.
async fn concurrent_writers(a: Client<'_>, b: Client<'_>, key: &str) -> Checked {
    let writers = (0..WRITERS).map(|writer| append(if writer % 2 == 0 { a } else { b }, key, writer as u8));
    let writes: Vec<Versioned> = try_join_all(writers).await?.into_iter().flatten().collect();
    let Some(last) = writes.iter().max_by_key(|write| write.value.len()) else { return Ok(()) };
    if last.value.len() != writes.len() {
        return Err(format!("{} appends succeeded, but the value contains {}", writes.len(), last.value.len()));
    }
    let versions: BTreeSet<u64> = writes.iter().map(|write| write.version).collect();
    if versions.len() != writes.len() {
        return Err(format!("{} writes returned only {} different versions", writes.len(), versions.len()));
    }
    a.expect(key, Some(last)).await?;
    parallel_writers(a, b, key, last.version).await
}

/// Has two threads replace the same version at once. Writers in one task never overlap in a backend that blocks.
async fn parallel_writers(a: Client<'_>, b: Client<'_>, key: &str, mut version: u64) -> Checked {
    for round in 0..PARALLEL_ROUNDS {
        let writes = [(a, b'a'), (b, b'b')].map(|(client, name)| {
            let backend = client.backend.clone();
            let key = key.to_owned();
            async move { call("write", || backend.write(&key, vec![name, round], Some(version))).await }.boxed()
        });
        let (first, second) = in_parallel(writes).await.map_err(|error| format!("a writer failed: {error}"))?;
        version = match (first?, second?) {
            (Some(written), None) | (None, Some(written)) => written,
            (first, _) => {
                let outcome = if first.is_some() { "succeeded" } else { "reported a conflict" };
                return Err(format!("two threads expected the current version {version}, and both {outcome}"));
            }
        };
    }
    Ok(())
}

/// Appends `byte` to a key several times, and returns the successful writes.
async fn append(client: Client<'_>, key: &str, byte: u8) -> Checked<Vec<Versioned>> {
    let mut writes = Vec::new();
    while writes.len() < WRITES_PER_WRITER {
        let (mut value, expected) =
            client.get(key).await?.map_or((Vec::new(), None), |found| (found.value, Some(found.version)));
        value.push(byte);
        // Let the other writers read the same version, even if the backend never waits.
        sleep(Duration::from_millis(1)).await;
        if let Some(version) = client.write(key, &value, expected).await? {
            writes.push(Versioned { value, version });
        }
    }
    Ok(writes)
}

async fn limits(a: Client<'_>, b: Client<'_>, key: &str) -> Checked {
    let key = format!("{key:x<width$}", width = a.capabilities.max_key_size.min(MAX_TESTED_KEY));
    let mut value = vec![0_u8; a.capabilities.max_value_size.min(MAX_TESTED_VALUE)];
    Env::default().rng().fill(&mut value[..]);
    let sizes = |error: String| format!("with a key of {} bytes and a value of {}: {error}", key.len(), value.len());
    let written = a.put(&key, &value, None).await.map_err(sizes)?;
    b.expect(&key, Some(&written)).await.map_err(sizes)
}

async fn notifications(a: Client<'_>, b: Client<'_>, prefix: &str) -> Checked {
    let Some(mut stream) = call("watch", || a.backend.watch(prefix)).await? else { return Ok(()) };
    // Each step uses another key, so that a repeated notification cannot stand in for a missing one.
    let [created, updated, deleted] = ["created", "updated", "deleted"].map(|name| format!("{prefix}/{name}"));
    b.put(&created, b"one", None).await?;
    expect_notification(&mut stream, &created).await?;
    let version = b.put(&updated, b"one", None).await?.version;
    b.put(&deleted, b"one", None).await?;
    let Some(mut stream) = call("watch", || a.backend.watch(prefix)).await? else {
        return Err("a second `watch` returned no stream".to_owned());
    };
    b.put(&updated, b"two", Some(version)).await?;
    expect_notification(&mut stream, &updated).await?;
    b.delete(&deleted).await?;
    expect_notification(&mut stream, &deleted).await
}

async fn expect_notification(stream: &mut Notifications, key: &str) -> Checked {
    let next = async {
        while let Some(name) = stream.next().await {
            if name == key {
                return Ok(());
            }
            sleep(Duration::from_millis(1)).await;
        }
        Err(format!("the stream ended before it yielded {key:?}"))
    };
    match timeout(TIMEOUT, AssertUnwindSafe(next).catch_unwind()).await {
        Ok(Ok(checked)) => checked,
        Ok(Err(payload)) => Err(format!("the stream panicked: {}", panic_message(&*payload))),
        Err(_) => Err(format!("the stream did not yield {key:?} within {TIMEOUT:?}")),
    }
}

/// Runs one operation. An error, a panic or a timeout fails the check.
async fn call<'a, T>(method: &str, operation: impl FnOnce() -> BackendFuture<'a, T>) -> Checked<T> {
    match timeout(TIMEOUT, AssertUnwindSafe(async { operation().await }).catch_unwind()).await {
        Ok(Ok(result)) => result.map_err(|error| format!("`{method}` failed: {}", describe(&*error))),
        Ok(Err(payload)) => Err(format!("`{method}` panicked: {}", panic_message(&*payload))),
        Err(_) => Err(format!("`{method}` did not finish within {TIMEOUT:?}")),
    }
}

/// One client of the backend under test.
#[derive(Clone, Copy)]
struct Client<'a> {
    backend: &'a SharedBackend,
    capabilities: Capabilities,
}

impl Client<'_> {
    async fn get(self, key: &str) -> Checked<Option<Versioned>> {
        call("get", || self.backend.get(key, Consistency::Linearizable)).await
    }

    async fn get_many(self, keys: &[&str]) -> Checked<Vec<Option<Versioned>>> {
        let batch = call("get_many", || self.backend.get_many(keys, Consistency::Linearizable)).await?;
        if batch.len() != keys.len() {
            return Err(format!("`get_many` returned {} results for {} keys", batch.len(), keys.len()));
        }
        batch
            .into_iter()
            .map(|read| read.map_err(|error| format!("`get_many` failed: {}", describe(&*error))))
            .collect()
    }

    async fn list(self, prefix: &str) -> Checked<Vec<(String, Option<u64>)>> {
        call("list", || self.backend.list(prefix, Consistency::Linearizable)).await
    }

    async fn write(self, key: &str, value: &[u8], expected: Option<u64>) -> Checked<Option<u64>> {
        call("write", || self.backend.write(key, value.to_vec(), expected)).await
    }

    async fn delete(self, key: &str) -> Checked {
        call("delete", || self.backend.delete(key)).await
    }

    /// Runs a write that must succeed.
    async fn put(self, key: &str, value: &[u8], expected: Option<u64>) -> Checked<Versioned> {
        let version = self.write(key, value, expected).await?;
        let conflict =
            || format!("`write` reported a conflict although {expected:?} is the current version of {key:?}");
        Ok(Versioned { value: value.to_vec(), version: version.ok_or_else(conflict)? })
    }

    /// Runs a write that must fail its condition. `state` describes the key.
    async fn expect_conflict(self, key: &str, expected: Option<u64>, state: &str) -> Checked {
        match self.write(key, b"stale", expected).await? {
            None => Ok(()),
            Some(_) => Err(format!("a write that expected {expected:?} succeeded on a key that {state}")),
        }
    }

    /// Returns the time until which reads may lag behind a write that has just completed.
    fn read_deadline(self) -> Instant {
        Instant::now() + if self.capabilities.linearizable { Duration::ZERO } else { TIMEOUT }
    }

    async fn expect(self, key: &str, expected: Option<&Versioned>) -> Checked {
        let deadline = self.read_deadline();
        loop {
            let found = self.get(key).await?;
            if found.as_ref() == expected {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(format!("`get` returned {} instead of {}", summary(found.as_ref()), summary(expected)));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn expect_listing(self, prefix: &str, expected: &[(String, u64)]) -> Checked {
        let deadline = self.read_deadline();
        loop {
            let found = self.list(prefix).await?;
            let is_listed = |(key, version): &(String, u64)| {
                found.iter().any(|(name, listed)| name == key && listed.is_none_or(|listed| listed == *version))
            };
            if found.len() == expected.len() && expected.iter().all(is_listed) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let found = &found[..found.len().min(20)];
                return Err(format!("`list` of {prefix:?} returned {found:?} instead of {expected:?}"));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn summary(stored: Option<&Versioned>) -> String {
    let Some(Versioned { value, version }) = stored else { return "no value".to_owned() };
    format!("\"{}\" ({} bytes, version {version})", value[..value.len().min(16)].escape_ascii(), value.len())
}
