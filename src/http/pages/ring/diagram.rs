//! Draws a ring as SVG, with a band for each zone and an arc for each key range, coloured by owner.

use std::collections::BTreeMap;
use std::f64::consts::TAU;
use std::fmt::Write as _;

use annulus_core::ring::{Operation, RingInstance, Snapshot};
use maud::{Markup, html};

use crate::http::pages::display::{count, name, percent, visible};

/// Number of segments in the circle. Each takes the colour of the owner of its first key, because thousands of
/// individual ranges would be too thin to display.
const SEGMENTS: usize = 720;

/// Maximum number of bands. Further zones appear only in the table.
const MAX_BANDS: usize = 6;

/// Half the width of the drawing, which is a square centred on the origin.
const HALF_WIDTH: f64 = 200.0;

/// Radius of the middle of the outermost band.
const OUTER_RADIUS: f64 = 178.0;

/// A key highlighted in the drawing.
pub(crate) struct Mark<'a> {
    pub(crate) hash: u32,
    /// IDs of the key's owners.
    pub(crate) owners: &'a [String],
}

/// Draws the ring. The table and the ARIA label give the same information as text.
pub(crate) fn draw(ring: &Snapshot, mark: Option<&Mark<'_>>) -> Markup {
    let zones = zones(ring);
    let width = (110.0 / zones.len().max(1) as f64).min(34.0);
    let healthy = ring.healthy_count(Operation::Reporting);
    let all = ring.instances().len();
    let about = format!(
        "{} in {}, {} of them healthy. Each band is a zone, each arc a range of keys of one instance.",
        count(all, "instance"),
        count(zones.len(), "zone"),
        healthy
    );
    let radius = |band: usize| OUTER_RADIUS - width * band as f64;
    html! {
        svg.circle viewBox={ "-" (HALF_WIDTH) " -" (HALF_WIDTH) " " (2.0 * HALF_WIDTH) " " (2.0 * HALF_WIDTH) } role="img" aria-label=(about) {
            defs {
                // State is never shown by colour alone.
                pattern id="unhealthy" width="4" height="4" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" {
                    rect.hatch width="2" height="4" {}
                }
            }
            @for (band, (zone, instances)) in zones.iter().take(MAX_BANDS).enumerate() {
                g fill="none" stroke-width=(tenths(width - 4.0)) {
                    @for arcs in arcs(ring, band, instances, radius(band)) {
                        path d=(arcs.path) stroke=(arcs.colour) {
                            title {
                                (visible(&arcs.instance.id)) @if !zone.is_empty() { ", " (visible(zone)) }
                                ": " (percent(arcs.share))
                            }
                        }
                        @if !arcs.healthy { path d=(arcs.path) stroke="url(#unhealthy)" {} }
                    }
                }
            }
            @if let Some(mark) = mark { (draw_marker(mark, &zones, radius(0) + width / 2.0, &radius)) }
            text.middle y="-4" text-anchor="middle" { (healthy) " / " (all) }
            text.below y="16" text-anchor="middle" { "healthy" }
        }
        @if zones.len() > 1 {
            p.legend {
                "From the outside: "
                @for (band, (zone, _)) in zones.iter().take(MAX_BANDS).enumerate() {
                    svg viewBox="0 0 1 1" aria-hidden="true" { rect width="1" height="1" fill=(colour(band, 1)) {} }
                    " " (name(zone)) " "
                }
                @if zones.len() > MAX_BANDS { "and " (zones.len() - MAX_BANDS) " more, not drawn" }
            }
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
struct Arcs<'a> {
    instance: &'a RingInstance,
    healthy: bool,
    colour: String,
    path: String,
    share: f64,
}

fn arcs<'a>(ring: &Snapshot, band: usize, instances: &[&'a RingInstance], radius: f64) -> Vec<Arcs<'a>> {
    let owners = owners(instances);
    let mut drawn: BTreeMap<usize, (String, usize)> = BTreeMap::new();
    let mut from = 0;
    for part in 1..=SEGMENTS {
        if part < SEGMENTS && owners[part] == owners[from] {
            continue;
        }
        if let Some(owner) = owners[from] {
            let (path, parts) = drawn.entry(owner).or_default();
            arc(path, radius, from, part);
            *parts += part - from;
        }
        from = part;
    }
    let arcs = drawn.into_iter().map(|(owner, (path, parts))| Arcs {
        instance: instances[owner],
        healthy: ring.is_healthy(&instances[owner].id, Operation::Reporting),
        colour: colour(band, owner),
        path,
        share: parts as f64 / SEGMENTS as f64,
    });
    arcs.collect()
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
    let ((x, y), (to_x, to_y)) = (point(radius, from as f64), point(radius, to as f64));
    let large = u8::from(to - from > SEGMENTS / 2);
    // Writing into a string cannot fail.
    let _ = write!(path, "M{x:.1} {y:.1}A{radius:.1} {radius:.1} 0 {large} 1 {to_x:.1} {to_y:.1}");
}

/// Returns a shade of the band's hue. Red and green are avoided because they would suggest health.
fn colour(band: usize, number: usize) -> String {
    const HUES: [usize; MAX_BANDS] = [212, 264, 36, 188, 310, 236];
    format!("hsl({} 52% {}%)", HUES[band] + number * 5 % 3 * 6, 34 + number * 3 % 7 * 6)
}

/// Draws a key as a radial line, with a dot on each band that contains an owner.
fn draw_marker(
    mark: &Mark<'_>,
    zones: &[(&str, Vec<&RingInstance>)],
    outside: f64,
    radius: &dyn Fn(usize) -> f64,
) -> Markup {
    let part = f64::from(mark.hash) / 2_f64.powi(32) * SEGMENTS as f64;
    let ((x, y), from) = (point(outside, part), point(HALF_WIDTH / 4.0, part));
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
        let alone = draw(&ring(&[("<a>", &[7])]), None).into_string();
        assert!(alone.contains("&lt;a&gt;: 100 %") && !alone.contains("<a>"), "{alone}");
        assert_eq!(alone.matches("0 0 1 ").count() + alone.matches("0 1 1 ").count(), 2, "{alone}");
        assert!(draw(&ring(&[]), None).into_string().contains("0 instances"));
    }
}
