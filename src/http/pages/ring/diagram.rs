//! Draws a ring as SVG, with a band for each zone and an arc for each key range, coloured by owner.

use std::collections::BTreeMap;
use std::f64::consts::TAU;
use std::fmt::Write as _;
use std::sync::Arc;

use annulus_core::cold::CollectMap as _;
use annulus_core::ring::{Operation, RingInstance, Snapshot};
use maud::{Markup, html};

use crate::http::pages::display::{count, name, percent, visible};

/// Number of segments in the circle. Each takes the colour of the owner of its first key, because thousands of
/// individual ranges would be too thin to display.
const SEGMENTS: usize = 720;

/// Maximum number of bands. Further zones appear only in the table.
const MAX_BANDS: usize = 6;

/// Half the width of the drawing, which is a square centred on the origin.
const HALF_WIDTH: f64 = 220.0;

/// Radius of the outer edge of the outermost band.
const OUTER_RADIUS: f64 = 188.0;

/// Radius at which the line that marks a key starts. It lies outside the text in the centre.
const INNER_RADIUS: f64 = 62.0;

/// Labels of the token axis, a quarter turn apart.
const TICKS: [&str; 4] = ["0", "1/4", "1/2", "3/4"];

/// The colour of unhealthy instances. It has enough contrast in light and dark mode.
const UNHEALTHY: &str = "#e0322b";

/// A key highlighted in the drawing.
pub(super) struct Mark<'a> {
    pub(super) hash: u32,
    /// IDs of the key's owners.
    pub(super) owners: &'a [String],
}

/// A ring's bands and the colours of its instances.
pub(super) struct Diagram<'a> {
    ring: &'a Snapshot,
    zones: Vec<(&'a str, Vec<&'a RingInstance>)>,
    colours: BTreeMap<&'a str, String>,
}

impl<'a> Diagram<'a> {
    pub(super) fn of(ring: &'a Snapshot) -> Self {
        let zones = zones(ring);
        let mut colours = BTreeMap::new();
        for (band, (_, instances)) in zones.iter().take(MAX_BANDS).enumerate() {
            for (number, &instance) in instances.iter().enumerate() {
                let is_healthy = ring.is_healthy(&instance.id, Operation::Reporting);
                let hue = if zones.len() == 1 { number % MAX_BANDS } else { band };
                colours.insert(&*instance.id, if is_healthy { colour(hue, number) } else { UNHEALTHY.to_owned() });
            }
        }
        Self { ring, zones, colours }
    }

    /// Renders a square in an instance's colour. It is blank if the instance is in no band.
    pub(super) fn swatch(&self, id: &str) -> Markup {
        swatch(self.colours.get(id).map_or("none", String::as_str))
    }

    /// Draws the ring with its legend. The table of instances gives the same information as text.
    pub(super) fn draw(&self, mark: Option<&Mark<'_>>) -> Markup {
        let Self { ring, zones, .. } = self;
        let width = (114.0 / zones.len().clamp(1, MAX_BANDS) as f64).min(56.0);
        let radius = |band: usize| OUTER_RADIUS - width * (band as f64 + 0.5);
        let healthy = ring.healthy_count(Operation::Reporting);
        let all = ring.instances().len();
        let about = format!("A ring of {}, {healthy} healthy", count(all, "instance"));
        let shares = ring.ownership().into_iter().collect_map();
        let view = format!("-{HALF_WIDTH} -{HALF_WIDTH} {0} {0}", 2.0 * HALF_WIDTH);
        let hint = "Point at an arc, or focus the ring and use the arrow keys.";
        html! {
            div.dial tabindex="0" role="application" aria-label="Key ownership. The arrow keys select an instance." {
                svg.circle viewBox=(view) role="img" aria-label=(about) {
                    defs {
                        // Hatch unhealthy instances, so that colour is not the only sign of their state.
                        pattern id="unhealthy" width="6" height="6" patternUnits="userSpaceOnUse"
                            patternTransform="rotate(45)" { rect.hatch width="2" height="6" {} }
                    }
                    (axis())
                    @for (band, (_, instances)) in zones.iter().take(MAX_BANDS).enumerate() {
                        g fill="none" stroke-width=(tenths(width - 4.0)) {
                            @for (owner, arcs) in arcs(instances, radius(band)) {
                                (self.draw_arcs(instances[owner], &arcs, &shares))
                            }
                        }
                    }
                    @if let Some(mark) = mark { (draw_marker(mark, zones, OUTER_RADIUS, &radius)) }
                    text.middle y="-8" { (healthy) "/" (all) }
                    text y="18" { "healthy" }
                }
            }
            p.readout aria-live="polite" data-hint=(hint) { (hint) }
            (self.legend(healthy < all, mark.is_some()))
        }
    }

    /// Draws one instance's arcs. The script shows their title when the instance is selected.
    fn draw_arcs(&self, instance: &RingInstance, arcs: &Arcs, shares: &BTreeMap<Arc<str>, f64>) -> Markup {
        let is_healthy = self.ring.is_healthy(&instance.id, Operation::Reporting);
        // `shares` holds each instance's share of its own zone. Without zone awareness, several zones are drawn in one
        // band and those shares do not apply, so estimate the share from the instance's segments instead.
        let share = if self.ring.options().zone_awareness || self.ring.zones() <= 1 {
            let share = percent(shares.get(&instance.id).copied().unwrap_or_default());
            let place = if instance.zone.is_empty() { "" } else { " in " };
            format!("{share} of the keys{place}{}", visible(&instance.zone))
        } else {
            format!("about {} of the keys", percent(arcs.segments as f64 / SEGMENTS as f64))
        };
        html! {
            g data-instance=(visible(&instance.id)) {
                title {
                    (visible(&instance.id)) " owns " (share)
                    " and is " @if is_healthy { (instance.state) } @else { "unhealthy" }
                }
                path d=(arcs.path) stroke=[self.colours.get(&*instance.id)] {}
                @if !is_healthy { path d=(arcs.path) stroke="url(#unhealthy)" {} }
            }
        }
    }

    fn legend(&self, has_unhealthy: bool, has_mark: bool) -> Markup {
        let zones = &self.zones;
        html! {
            p.legend {
                @if zones.len() > 1 {
                    @for (band, (zone, _)) in zones.iter().take(MAX_BANDS).enumerate() {
                        span { (swatch(&colour(band, 0))) (name(zone)) }
                    }
                    @if zones.len() > MAX_BANDS { span { (count(zones.len() - MAX_BANDS, "more zone")) ", not drawn" } }
                }
                @if has_unhealthy { span { (swatch(UNHEALTHY)) "unhealthy (hatched)" } }
            }
            p.legend {
                "The token space runs clockwise from 0 to 2³². "
                @if zones.len() > 1 { "Each band is a zone, in the order above from the outside. " }
                @if has_mark { "The line marks the key that you looked up." }
            }
        }
    }
}

fn swatch(colour: &str) -> Markup {
    html! { svg.swatch aria-hidden="true" { rect width="100%" height="100%" fill=(colour) {} } }
}

/// Draws the ticks and labels of the token axis.
fn axis() -> Markup {
    html! {
        @for (quarter, label) in TICKS.into_iter().enumerate() {
            @let part = (quarter * SEGMENTS / TICKS.len()) as f64;
            @let (from, to) = (point(OUTER_RADIUS, part), point(OUTER_RADIUS + 5.0, part));
            @let (x, y) = point(OUTER_RADIUS + 19.0, part);
            line.tick x1=(tenths(from.0)) y1=(tenths(from.1)) x2=(tenths(to.0)) y2=(tenths(to.1)) {}
            text x=(tenths(x)) y=(tenths(y)) { (label) }
        }
    }
}

/// Returns the instances that have tokens, grouped by zone.
fn zones(ring: &Snapshot) -> Vec<(&str, Vec<&RingInstance>)> {
    let mut zones: BTreeMap<&str, Vec<&RingInstance>> = BTreeMap::new();
    for instance in ring.instances().iter().filter(|instance| !instance.tokens.is_empty()) {
        // Without zone awareness, all tokens share one band.
        let zone = if ring.options().zone_awareness { &*instance.zone } else { "" };
        zones.entry(zone).or_default().push(instance);
    }
    zones.into_iter().collect()
}

/// One instance's arcs in a band.
#[derive(Default)]
struct Arcs {
    path: String,
    segments: usize,
}

/// Returns each instance's arcs in a band, by index into `instances`.
fn arcs(instances: &[&RingInstance], radius: f64) -> BTreeMap<usize, Arcs> {
    let owners = owners(instances);
    let mut paths = BTreeMap::<usize, Arcs>::new();
    let mut from = 0;
    for part in 1..=SEGMENTS {
        if part < SEGMENTS && owners[part] == owners[from] {
            continue;
        }
        if let Some(owner) = owners[from] {
            let arcs = paths.entry(owner).or_default();
            arc(&mut arcs.path, radius, from, part);
            arcs.segments += part - from;
        }
        from = part;
    }
    paths
}

/// Returns the owner of each segment's first key, as an index into `instances`. The owner has the next token clockwise.
///
/// Only the lowest token in each segment matters, so one pass over the unsorted tokens is enough.
fn owners(instances: &[&RingInstance]) -> [Option<usize>; SEGMENTS] {
    let mut first = [None::<(u32, usize)>; SEGMENTS];
    for (owner, instance) in instances.iter().enumerate() {
        for &token in &*instance.tokens {
            let part = segment_of(token);
            if first[part].is_none_or(|(known, _)| token < known) {
                first[part] = Some((token, owner));
            }
        }
    }
    let mut owners = [None; SEGMENTS];
    // The ring wraps around, so the last segments belong to the lowest token.
    let mut next = first.iter().flatten().next().map(|(_, owner)| *owner);
    for part in (0..SEGMENTS).rev() {
        next = first[part].map(|(_, owner)| owner).or(next);
        owners[part] = next;
    }
    owners
}

fn segment_of(token: u32) -> usize {
    ((u64::from(token) * SEGMENTS as u64) >> 32) as usize
}

/// Returns the point `part` segments clockwise from the top.
fn point(radius: f64, part: f64) -> (f64, f64) {
    let angle = part / SEGMENTS as f64 * TAU;
    (radius * angle.sin(), -radius * angle.cos())
}

/// Adds an arc to a path.
fn arc(path: &mut String, radius: f64, from: usize, to: usize) {
    // SVG omits an arc whose ends coincide, so draw a full circle as two halves.
    if to - from == SEGMENTS {
        arc(path, radius, from, from + SEGMENTS / 2);
        return arc(path, radius, from + SEGMENTS / 2, to);
    }
    let (x, y) = point(radius, from as f64);
    let (to_x, to_y) = point(radius, to as f64);
    let large = u8::from(to - from > SEGMENTS / 2);
    // Writing into a string cannot fail.
    let _ = write!(path, "M{x:.1} {y:.1}A{radius:.1} {radius:.1} 0 {large} 1 {to_x:.1} {to_y:.1}");
}

/// Returns a CSS colour. `hue` selects the hue and `number` the lightness. Red and green are avoided because they would
/// suggest a health state.
fn colour(hue: usize, number: usize) -> String {
    const HUES: [usize; MAX_BANDS] = [216, 266, 188, 40, 312, 240];
    const LIGHTNESS: [usize; 5] = [52, 72, 38, 62, 45];
    format!("hsl({} 58% {}%)", HUES[hue], LIGHTNESS[number % LIGHTNESS.len()])
}

/// Draws a key as a radial line, with a dot on each band that contains an owner.
fn draw_marker(
    mark: &Mark<'_>,
    zones: &[(&str, Vec<&RingInstance>)],
    outside: f64,
    radius: &dyn Fn(usize) -> f64,
) -> Markup {
    let part = f64::from(mark.hash) / 2_f64.powi(32) * SEGMENTS as f64;
    let (x, y) = point(outside, part);
    let from = point(INNER_RADIUS, part);
    let owns = |instance: &&RingInstance| mark.owners.iter().any(|owner| **owner == *instance.id);
    let dots = zones.iter().take(MAX_BANDS).enumerate().filter(|(_, (_, instances))| instances.iter().any(owns));
    html! {
        g.key {
            line x1=(tenths(from.0)) y1=(tenths(from.1)) x2=(tenths(x)) y2=(tenths(y)) {}
            @for (band, _) in dots {
                @let (x, y) = point(radius(band), part);
                circle cx=(tenths(x)) cy=(tenths(y)) r="5" {}
            }
        }
    }
}

fn tenths(value: f64) -> String {
    format!("{value:.1}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use annulus_core::ring::{Desc, Instance, RingOptions};

    use super::*;

    fn ring(tokens: &[(&str, &[u32])]) -> Snapshot {
        let mut desc = Desc::default();
        for (id, tokens) in tokens {
            desc.instances
                .insert((*id).into(), Instance { tokens: (*tokens).into(), timestamp: 100, ..Instance::default() });
        }
        Snapshot::build(&desc, &RingOptions::default(), Duration::from_secs(100))
    }

    #[test]
    fn circle_segment_belongs_to_the_next_token() {
        let half = 1 << 31;
        let ring = ring(&[("a", &[half]), ("b", &[u32::MAX])]);
        let instances: Vec<_> = ring.instances().iter().collect();
        let owners = owners(&instances);
        assert!(owners[..=SEGMENTS / 2].iter().all(|owner| *owner == Some(0)));
        assert!(owners[SEGMENTS / 2 + 1..].iter().all(|owner| *owner == Some(1)));
    }

    #[test]
    fn segments_after_the_last_token_wrap_to_the_first() {
        let ring = ring(&[("a", &[10]), ("b", &[1 << 31])]);
        let instances: Vec<_> = ring.instances().iter().collect();
        let owners = owners(&instances);
        assert_eq!((owners[0], owners[1], owners[SEGMENTS - 1]), (Some(0), Some(1), Some(0)));
    }

    #[test]
    fn one_instance_has_a_whole_circle_and_none_an_empty_one() {
        let alone = Diagram::of(&ring(&[("<a>", &[7])])).draw(None).into_string();
        assert!(alone.contains("&lt;a&gt; owns 100 %") && !alone.contains("<a>"), "{alone}");
        assert_eq!(alone.matches("0 0 1 ").count() + alone.matches("0 1 1 ").count(), 2, "{alone}");
        assert!(Diagram::of(&ring(&[])).draw(None).into_string().contains("0 instances"));
    }
}
