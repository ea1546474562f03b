//! All that this node holds, as prints: what two nodes compare. See [`wire::compact`](crate::wire::compact).
//!
//! An entry of a ring has a print of its own, and follows it with every change. Any other value has one as a whole,
//! which is made when somebody wants to compare: that takes its encoding.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::repeats::Repeats;
use super::sketch::{FIRST_SYMBOLS, Sketch};
use super::state::Stored;
use crate::kv::codec::{Codec as _, KeyCodec};
use crate::kv::roll::{Followed, Roll};
use crate::kv::value::Value;
use crate::wire::compact::Beat;

/// Most prints of former entries that are remembered: others may still say them, and ask for them.
const FORMER: usize = 4096;

/// What a print stands for: a key, or one entry of its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) key: Arc<str>,
    pub(super) entry: Option<Arc<str>>,
}

/// See the [module](self).
pub(super) struct Prints {
    /// Of all prints: the same on nodes that hold the same.
    pub(super) sum: u64,
    pub(super) repeats: Repeats,
    sketch: Sketch,
    sources: BTreeMap<u64, Source>,
    former: BTreeMap<u64, Source>,
    former_in_order: VecDeque<u64>,
    /// Of each key whether its value has entries with prints of their own.
    rolls: BTreeMap<Arc<str>, Option<Box<dyn Roll>>>,
    wholes: BTreeMap<Arc<str>, u64>,
    /// Keys whose value changed since their print was made.
    changed: BTreeSet<Arc<str>>,
}

impl Default for Prints {
    fn default() -> Self {
        Self {
            sum: 0,
            repeats: Repeats::default(),
            sketch: Sketch::new(FIRST_SYMBOLS),
            sources: BTreeMap::new(),
            former: BTreeMap::new(),
            former_in_order: VecDeque::new(),
            rolls: BTreeMap::new(),
            wholes: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }
}

impl Prints {
    /// What a change says, if that is nothing but that entries are still there.
    pub(super) fn beats(&self, key: &str, change: &Value) -> Option<Vec<Beat>> {
        self.roll(key)?.beats(change)
    }

    pub(super) fn roll(&self, key: &str) -> Option<&dyn Roll> {
        self.rolls.get(key)?.as_deref()
    }

    /// A key has another value, or is deleted. Returns the prints that mean nothing any more.
    pub(super) fn wrote(&mut self, key: &str, codec: &KeyCodec, value: &Value, deleted: bool) -> Vec<u64> {
        if !self.rolls.contains_key(key) {
            self.rolls.insert(key.into(), codec.roll(key));
        }
        let Some(Some(roll)) = self.rolls.get_mut(key) else {
            if deleted {
                self.changed.remove(key);
                self.whole(key, None);
            } else {
                self.changed.insert(key.into());
            }
            return Vec::new();
        };
        let empty = if deleted { codec.empty() } else { None };
        let Followed { gone, new } = roll.follow(empty.as_ref().unwrap_or(value));
        // Nearly always: a heartbeat changes no print.
        if gone.is_empty() && new.is_empty() {
            return Vec::new();
        }
        let key: Arc<str> = key.into();
        for (print, entry) in &gone {
            self.remove(*print, Source { key: key.clone(), entry: Some(entry.clone()) });
        }
        for (print, entry) in new {
            self.add(print, Source { key: key.clone(), entry: Some(entry) });
        }
        gone.into_iter().map(|(print, _)| print).collect()
    }

    /// A key is not remembered any more.
    pub(super) fn forget(&mut self, key: &str) {
        self.changed.remove(key);
        self.whole(key, None);
        self.rolls.remove(key);
    }

    /// The next key whose print has to be made anew.
    pub(super) fn next_changed(&mut self) -> Option<Arc<str>> {
        self.changed.pop_first()
    }

    /// Sets the print of a whole value; `None` where there is none.
    pub(super) fn whole(&mut self, key: &str, print: Option<u64>) {
        let old = match print {
            Some(print) => self.wholes.insert(key.into(), print),
            None => self.wholes.remove(key),
        };
        if old == print {
            return;
        }
        let source = || Source { key: key.into(), entry: None };
        if let Some(old) = old {
            self.remove(old, source());
        }
        if let Some(print) = print {
            self.add(print, source());
        }
    }

    fn add(&mut self, print: u64, source: Source) {
        self.former.remove(&print);
        if self.sources.insert(print, source).is_none() {
            self.sum = self.sum.wrapping_add(print);
            self.sketch.toggle(print, true);
        }
    }

    fn remove(&mut self, print: u64, source: Source) {
        if self.sources.remove(&print).is_none() {
            return;
        }
        self.repeats.forget(print);
        self.sum = self.sum.wrapping_sub(print);
        self.sketch.toggle(print, false);
        if self.former.insert(print, source).is_none() {
            self.former_in_order.push_back(print);
        }
        while self.former_in_order.len() > FORMER {
            if let Some(oldest) = self.former_in_order.pop_front() {
                self.former.remove(&oldest);
            }
        }
    }

    /// What a print stands for now.
    pub(super) fn source(&self, print: u64) -> Option<&Source> {
        self.sources.get(&print)
    }

    /// What a print stood for before.
    pub(super) fn former(&self, print: u64) -> Option<&Source> {
        self.former.get(&print)
    }

    pub(super) fn len(&self) -> usize {
        self.sources.len()
    }

    /// A sketch of so many symbols. That of the first size is kept up; a larger one takes a look at everything.
    pub(super) fn sketch(&self, symbols: usize) -> Sketch {
        if symbols == FIRST_SYMBOLS {
            return self.sketch.clone();
        }
        let mut sketch = Sketch::new(symbols);
        self.sources.keys().for_each(|print| sketch.toggle(*print, true));
        sketch
    }

    /// The entries of all values that were not heard of for longest.
    pub(super) fn stalest<'a>(
        &self,
        values: impl Fn(&str) -> Option<&'a Stored>,
        now_unix_secs: i64,
        count: usize,
    ) -> Vec<Beat> {
        let of = |(key, roll): (&Arc<str>, &Option<Box<dyn Roll>>)| {
            Some(roll.as_deref()?.stalest(&values(key)?.value, now_unix_secs, count))
        };
        self.rolls.iter().filter_map(of).flatten().take(count).collect()
    }
}
