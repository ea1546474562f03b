//! Presents every value type as named numbers, so that one oracle can check them all.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use annulus::clock::Now;
use annulus::kv::{Counter, LwwMap, LwwRegister, LwwSet, MergeMap, Mergeable, StoreError, Value};
use annulus::{JSON_PREFIX, Node, NodeBuilder};
use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::LocalBoxStream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The live entries of a value. A missing key has none.
pub(crate) type Entries = BTreeMap<String, u64>;

pub(crate) const COUNTER: &str = "app/counter/";
const CUSTOM: &str = "app/custom/";
pub(crate) const NESTED: &str = "app/nested/";
pub(crate) const REGISTER: &str = "app/register/";
pub(crate) const SET: &str = "app/set/";

pub(crate) const TYPES: [&dyn ValueType; 8] = [
    &Under::<LwwMap<serde_json::Value>>(JSON_PREFIX, PhantomData),
    &Under::<LwwMap<u64>>("app/map/", PhantomData),
    &Under::<LwwSet>(SET, PhantomData),
    &Under::<LwwRegister<u64>>(REGISTER, PhantomData),
    &Under::<Counter>(COUNTER, PhantomData),
    &Under::<MergeMap<LwwRegister<u64>>>(NESTED, PhantomData),
    &Under::<(LwwRegister<u64>, LwwMap<u64>)>("app/pair/", PhantomData),
    &Under::<Custom>(CUSTOM, PhantomData),
];

pub(crate) fn type_of(key: &str) -> &'static dyn ValueType {
    TYPES.into_iter().find(|one| key.starts_with(one.prefix())).unwrap()
}

/// Returns whether the key has a built-in last-writer-wins type, whose changes need no read.
pub(crate) fn is_plain(key: &str) -> bool {
    ![COUNTER, NESTED, CUSTOM].iter().any(|prefix| key.starts_with(prefix))
}

pub(crate) fn register(builder: NodeBuilder) -> NodeBuilder {
    TYPES.iter().filter(|one| one.prefix() != JSON_PREFIX).fold(builder, |builder, one| one.register(builder))
}

type Reply<'a, T> = LocalBoxFuture<'a, Result<T, StoreError>>;

/// The typed client of one value type. Keys include the prefix.
pub(crate) trait ValueType {
    fn prefix(&self) -> &'static str;
    fn register(&self, builder: NodeBuilder) -> NodeBuilder;
    fn entries(&self, value: &Value) -> Entries;
    fn get<'a>(&'a self, node: &'a Node, key: &'a str) -> Reply<'a, Entries>;
    /// Puts an entry, or removes it for `None`. Returns `false` if there was nothing to remove.
    fn set<'a>(&'a self, node: &'a Node, key: &'a str, name: &'a str, number: Option<u64>) -> Reply<'a, bool>;
    fn watch(&self, node: &Node) -> LocalBoxStream<'static, (String, Entries)>;
}

struct Under<T>(&'static str, PhantomData<T>);

impl<T: Numbers> ValueType for Under<T> {
    fn prefix(&self) -> &'static str {
        self.0
    }

    fn register(&self, builder: NodeBuilder) -> NodeBuilder {
        builder.values::<T>(self.0)
    }

    fn entries(&self, value: &Value) -> Entries {
        value.downcast_ref::<T>().unwrap().entries()
    }

    fn get<'a>(&'a self, node: &'a Node, key: &'a str) -> Reply<'a, Entries> {
        Box::pin(async move { Ok(node.kv::<T>(self.0).get(&key[self.0.len()..]).await?.unwrap_or_default().entries()) })
    }

    fn set<'a>(&'a self, node: &'a Node, key: &'a str, name: &'a str, number: Option<u64>) -> Reply<'a, bool> {
        Box::pin(async move {
            let mut wrote = false;
            let change = |old: Option<T>| {
                let mut value = old.unwrap_or_default();
                match number {
                    Some(number) => value.put(node, name, number),
                    None if value.entries().contains_key(name) => value.take(node.now(), name),
                    None if is_plain(key) => {
                        value.take(node.now(), name);
                        return Ok(Some(value));
                    }
                    None => return Ok(None),
                }
                wrote = true;
                Ok(Some(value))
            };
            node.kv::<T>(self.0).cas(&key[self.0.len()..], change).await?;
            Ok(wrote)
        })
    }

    fn watch(&self, node: &Node) -> LocalBoxStream<'static, (String, Entries)> {
        let prefix = self.0;
        let changes = node.kv::<T>(self.0).watch_prefix();
        changes.map(move |(key, value)| (format!("{prefix}{key}"), value.unwrap_or_default().entries())).boxed_local()
    }
}

trait Numbers: Mergeable + Default + Serialize + DeserializeOwned {
    fn put(&mut self, node: &Node, name: &str, number: u64);
    fn take(&mut self, now: Now, name: &str);
    fn entries(&self) -> Entries;
}

impl<V: annulus::kv::LwwValue + From<u64> + ToString> Numbers for LwwMap<V> {
    fn put(&mut self, node: &Node, name: &str, number: u64) {
        self.insert(node.now(), name, number.into());
    }
    fn take(&mut self, now: Now, name: &str) {
        self.remove(now, name);
    }
    fn entries(&self) -> Entries {
        self.iter().map(|(name, value)| (name.into(), value.to_string().parse().unwrap())).collect()
    }
}

/// Every member has the number 1.
impl Numbers for LwwSet {
    fn put(&mut self, node: &Node, name: &str, _: u64) {
        self.insert(node.now(), name);
    }
    fn take(&mut self, now: Now, name: &str) {
        self.remove(now, name);
    }
    fn entries(&self) -> Entries {
        self.iter().map(|name| (name.into(), 1)).collect()
    }
}

/// The only entry is `a`.
impl Numbers for LwwRegister<u64> {
    fn put(&mut self, node: &Node, _: &str, number: u64) {
        self.set(node.now(), number);
    }
    fn take(&mut self, now: Now, _: &str) {
        self.clear(now);
    }
    fn entries(&self) -> Entries {
        self.get().map(|number| ("a".into(), *number)).into_iter().collect()
    }
}

/// Each increment adds another power of two, so the sum shows which ones were counted. Entries are named by exponent.
impl Numbers for Counter {
    fn put(&mut self, node: &Node, name: &str, _: u64) {
        self.increment(node.writer(), 1 << name.parse::<u32>().unwrap());
    }
    fn take(&mut self, _: Now, _: &str) {
        unreachable!("a counter has no removal");
    }
    fn entries(&self) -> Entries {
        let sum = self.value();
        (0..64).filter(|bit| sum >> bit & 1 == 1).map(|bit: u32| (bit.to_string(), 1)).collect()
    }
}

impl Numbers for MergeMap<LwwRegister<u64>> {
    fn put(&mut self, node: &Node, name: &str, number: u64) {
        self.update(name, |register| register.set(node.now(), number));
    }
    fn take(&mut self, now: Now, name: &str) {
        self.remove(now, name);
    }
    fn entries(&self) -> Entries {
        self.iter().filter_map(|(name, register)| Some((name.into(), *register.get()?))).collect()
    }
}

impl Numbers for (LwwRegister<u64>, LwwMap<u64>) {
    fn put(&mut self, node: &Node, name: &str, number: u64) {
        if name == "a" { self.0.put(node, name, number) } else { self.1.put(node, name, number) }
    }
    fn take(&mut self, now: Now, name: &str) {
        if name == "a" { self.0.take(now, name) } else { self.1.take(now, name) }
    }
    fn entries(&self) -> Entries {
        self.0.entries().into_iter().chain(self.1.entries()).collect()
    }
}

/// An application's own type. Each entry has a time in milliseconds, and a number unless it is a tombstone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Custom(BTreeMap<String, (i64, Option<u64>)>);

impl Mergeable for Custom {
    fn join(&mut self, other: &Self, _: Now) -> Option<Self> {
        let mut news = other.clone();
        news.0.retain(|name, entry| self.0.get(name) < Some(entry));
        self.0.extend(news.0.clone());
        (!news.0.is_empty()).then_some(news)
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        let mut base = base.cloned().unwrap_or_default();
        let mut new = self.clone();
        for (name, (time, _)) in base.0.iter().filter(|(_, entry)| entry.1.is_some()) {
            new.0.entry(name.clone()).or_insert((now.unix_millis().max(time + 1), None));
        }
        base.join(&new, now)
    }

    fn content(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    fn remove_tombstones(&mut self, before: Option<i64>) -> usize {
        let count = self.0.len();
        self.0.retain(|_, (time, number)| number.is_some() || before.is_some_and(|before| *time / 1000 >= before));
        count - self.0.len()
    }
}

impl Numbers for Custom {
    fn put(&mut self, node: &Node, name: &str, number: u64) {
        let entry = self.0.entry(name.into()).or_default();
        *entry = (node.now().unix_millis().max(entry.0 + 1), Some(number));
    }
    fn take(&mut self, _: Now, name: &str) {
        self.0.remove(name);
    }
    fn entries(&self) -> Entries {
        self.0.iter().filter_map(|(name, entry)| Some((name.clone(), entry.1?))).collect()
    }
}
