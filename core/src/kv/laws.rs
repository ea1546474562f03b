//! A test helper that checks whether your own type obeys the merge laws.
//!
//! Replicas are joined in any order, and some more than once. A type that breaks a law of [`Mergeable`] may appear to
//! work until two nodes diverge permanently.

use std::fmt;

use super::value::Mergeable;
use crate::clock::Now;

/// A law of [`Mergeable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Law {
    /// Repeating a join changes nothing and returns `None`.
    Idempotent,
    /// Joining `a` into `b` gives the same value as joining `b` into `a`.
    Commutative,
    /// The grouping of three joined values does not affect the result.
    Associative,
    /// A join returns its complete change: joining only that change gives the same value.
    Change,
    /// Joining the result of [`Mergeable::delta`] into the old value produces the new value.
    Delta,
    /// Joining the [parts](Mergeable::part) for all entries produces the value, if the type has parts.
    Part,
}

/// A violation of a merge law.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokenLaw {
    /// The law that was violated.
    pub law: Law,
    /// The input values and the results that show the violation.
    pub example: String,
}

impl fmt::Display for BrokenLaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let law = match self.law {
            Law::Idempotent => "join must be idempotent (a repeated join changes nothing and returns None)",
            Law::Commutative => "join must be commutative (the order of two values does not matter)",
            Law::Associative => "join must be associative (the grouping of three values does not matter)",
            Law::Change => "join must return exactly the change that it made, or None if it made none",
            Law::Delta => "joining the delta into the old value must produce the new value",
            Law::Part => "joining the parts for all names in the content must produce the value",
        };
        write!(f, "{law}: {}", self.example)
    }
}

impl std::error::Error for BrokenLaw {}

/// Checks the laws for all pairs and triples of `samples`. Include samples that conflict: the same entries, equal
/// timestamps and removals. Twenty samples take thousands of joins.
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::clock::Now;
/// use annulus::kv::{LwwMap, laws};
///
/// let now = Now::read();
/// let mut samples = vec![LwwMap::new()];
/// for value in ["red", "blue"] {
///     let mut colours = samples[0].clone();
///     colours.insert(now, "sky", value.to_string());
///     samples.push(colours.clone());
///     colours.remove(now, "sky");
///     samples.push(colours);
/// }
/// laws::check(&samples, now)?;
/// # Ok::<(), laws::BrokenLaw>(())
/// ```
///
/// # Errors
/// Returns the first [`BrokenLaw`] found, with an example.
pub fn check<T: Mergeable + PartialEq>(samples: &[T], now: Now) -> Result<(), BrokenLaw> {
    let join = |one: &T, other: &T| {
        let mut both = one.clone();
        let change = both.join(other, now);
        (both, change)
    };
    let broken = |law, example: String| Err(BrokenLaw { law, example });
    for a in samples {
        let (same, change) = join(a, a);
        if same != *a || change.is_some() {
            return broken(Law::Idempotent, format!("{a:?} joined with itself gave {same:?}, and returned {change:?}"));
        }
        let Some(empty) = a.part(&[]) else { continue };
        let names = a.content();
        let parts = names.iter().filter_map(|name| a.part(&[name]));
        let joined = parts.fold(empty, |joined, part| join(&joined, &part).0);
        if joined != *a {
            return broken(Law::Part, format!("the parts of {a:?} gave {joined:?}"));
        }
    }
    for (a, b) in samples.iter().flat_map(|a| samples.iter().map(move |b| (a, b))) {
        let (both, change) = join(a, b);
        let (other, _) = join(b, a);
        if both != other {
            return broken(
                Law::Commutative,
                format!("{a:?} and {b:?} gave {both:?}, but the reverse order gave {other:?}"),
            );
        }
        let again = join(&both, b);
        if again.0 != both || again.1.is_some() {
            return broken(
                Law::Idempotent,
                format!("{b:?} joined twice into {a:?} gave {both:?}, and then {:?}", again.0),
            );
        }
        let replayed = change.as_ref().map_or_else(|| a.clone(), |change| join(a, change).0);
        if replayed != both || (change.is_some() && both == *a) {
            return broken(Law::Change, format!("{b:?} joined into {a:?} gave {both:?}, and returned {change:?}"));
        }
        let delta = b.delta(Some(a), now);
        let reached = delta.as_ref().map_or_else(|| a.clone(), |delta| join(a, delta).0);
        if join(&reached, b).0 != reached {
            return broken(
                Law::Delta,
                format!("the delta from {a:?} to {b:?} was {delta:?}, which produced {reached:?}"),
            );
        }
    }
    for (a, b) in samples.iter().flat_map(|a| samples.iter().map(move |b| (a, b))) {
        let both = join(a, b).0;
        for c in samples {
            let (left, right) = (join(&both, c).0, join(a, &join(b, c).0).0);
            if left != right {
                return broken(Law::Associative, format!("{a:?}, {b:?} and {c:?} gave {left:?} or {right:?}"));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::kv::LwwMap;

    /// A number whose join rule is selected by the const parameter.
    #[derive(Clone, Debug, PartialEq)]
    struct Number<const RULE: char>(i64);

    impl<const RULE: char> Mergeable for Number<RULE> {
        fn join(&mut self, other: &Self, _: Now) -> Option<Self> {
            let old = self.0;
            self.0 = match RULE {
                '+' => self.0 + other.0,
                '<' => other.0,
                // Take the minimum of distant values and the maximum of close ones, which is not associative.
                'd' if (self.0 - other.0).abs() > 2 => self.0.min(other.0),
                _ => self.0.max(other.0),
            };
            match RULE {
                'q' => None,
                _ => (self.0 != old).then(|| self.clone()),
            }
        }

        fn delta(&self, base: Option<&Self>, _: Now) -> Option<Self> {
            (RULE != 'n' && base != Some(self)).then(|| self.clone())
        }

        fn content(&self) -> Vec<String> {
            Vec::new()
        }

        fn part(&self, _: &[&str]) -> Option<Self> {
            (RULE == 'p').then_some(Self(0))
        }

        fn remove_tombstones(&mut self, _: Option<i64>) -> usize {
            0
        }

        fn is_empty(&self) -> bool {
            false
        }
    }

    fn law<const RULE: char>() -> Option<Law> {
        let samples: Vec<Number<RULE>> = (0..6).map(Number).collect();
        check(&samples, Now::read()).err().map(|broken| broken.law)
    }

    #[test]
    fn each_broken_law_is_found() {
        assert_eq!(law::<'>'>(), None);
        assert_eq!(law::<'+'>(), Some(Law::Idempotent));
        assert_eq!(law::<'<'>(), Some(Law::Commutative));
        assert_eq!(law::<'d'>(), Some(Law::Associative));
        assert_eq!(law::<'q'>(), Some(Law::Change));
        assert_eq!(law::<'n'>(), Some(Law::Delta));
        assert_eq!(law::<'p'>(), Some(Law::Part));
    }

    #[test]
    fn lww_map_satisfies_the_merge_laws() {
        let now = Now::read();
        let mut samples = vec![LwwMap::new()];
        for (name, value) in [("a", 1), ("a", 2), ("b", 1)] {
            for mut map in samples.clone() {
                map.insert(now, name, value);
                samples.push(map.clone());
                map.remove(now, name);
                samples.push(map);
            }
        }
        samples.truncate(20);
        check(&samples, now).unwrap();
    }
}
