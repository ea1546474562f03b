//! Generates and checks `docs/reference/balance.md` and its charts, which show how evenly tokens spread keys.
//!
//! A normal run checks only the smaller rings, because the largest take a minute.
//!
//! `ANNULUS_WRITE_DOCS=1 cargo test --test library balance::` regenerates the page and the charts.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use annulus::ring::{Desc, Plan, RingOptions, Snapshot};
use annulus_core::ring::Instance;
use annulus_core::ring::tokens::{balanced_tokens, random_tokens, spread_token_sets};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const INSTANCES: [usize; 6] = [3, 10, 30, 100, 300, 1000];
const TOKENS: [usize; 3] = [32, 128, 512];

/// Returns the share of keys on the most loaded instance, relative to an even share (1.0). The result is the median
/// over several random rings.
fn most(instances: usize, tokens: usize, replication_factor: usize) -> f64 {
    // The maximum varies less in a large ring, so fewer samples are enough.
    let draws = (600 / instances).clamp(3, 41) | 1;
    let mut found: Vec<f64> = (0..draws)
        .map(|draw| {
            let mut rng = SmallRng::seed_from_u64((draw * 10_000 + instances * 10 + tokens) as u64);
            let mut ring = Desc::default();
            for index in 0..instances {
                let tokens: Vec<u32> = (0..tokens).map(|_| rng.random()).collect();
                let mut one = Instance { tokens: tokens.into(), ..Instance::default() };
                one.normalize();
                ring.instances.insert(format!("i{index}").into(), one);
            }
            let options = RingOptions { replication_factor, ..RingOptions::default() };
            let ring = Snapshot::build(&ring, &options, Duration::ZERO);
            Plan::between(&ring, &ring).after.most
        })
        .collect();
    found.sort_by(f64::total_cmp);
    found[found.len() / 2]
}

/// Each strategy's name and token count, with its colour in the chart.
const STRATEGIES: [(&str, &str); 5] = [
    ("random, 128", "#c0392b"),
    ("random, 512", "#e67e22"),
    ("balanced, 32", "#8e44ad"),
    ("balanced, 128", "#2471a3"),
    ("spread-minimizing, 512", "#1e8449"),
];

/// Returns each instance's tokens after `instances` instances have joined one by one with this strategy.
fn joined(strategy: usize, instances: usize) -> Vec<Vec<u32>> {
    let mut rng = SmallRng::seed_from_u64(strategy as u64);
    let mut taken = BTreeSet::new();
    let mut rings: Vec<Vec<u32>> = Vec::new();
    let mut spread = spread_token_sets();
    for _ in 0..instances {
        let balanced = |count, rings: &[Vec<u32>], taken: &_, rng: &mut _| {
            balanced_tokens(count, &[], rings.iter().map(Vec::as_slice), taken, rng)
        };
        let tokens = match strategy {
            0 => random_tokens(128, &taken, &mut rng),
            1 => random_tokens(512, &taken, &mut rng),
            2 => balanced(32, &rings, &taken, &mut rng),
            3 => balanced(128, &rings, &taken, &mut rng),
            _ => spread.next().unwrap(),
        };
        taken.extend(tokens.iter().copied());
        rings.push(tokens);
    }
    rings
}

/// Returns the standard deviation of the instances' shares, where 1 is an even share.
fn deviation(rings: &[Vec<u32>]) -> f64 {
    let one = |(number, tokens): (usize, &Vec<u32>)| {
        (format!("i{number}").into(), Instance { tokens: tokens.clone().into(), ..Instance::default() })
    };
    let desc = Desc { instances: rings.iter().enumerate().map(one).collect(), ..Desc::default() };
    let options = RingOptions { replication_factor: 1, ..RingOptions::default() };
    let ring = Snapshot::build(&desc, &options, Duration::ZERO);
    let off = |share: f64| (share * rings.len() as f64 - 1.0).powi(2);
    (ring.ownership().into_iter().map(|(_, share)| off(share)).sum::<f64>() / rings.len() as f64).sqrt()
}

/// Returns the standard deviation of the instances' shares, with one row for each ring size in `instances` and one
/// column for each token strategy.
fn by_strategy(instances: &[usize]) -> Vec<[f64; 5]> {
    let most = instances.iter().copied().max().unwrap_or_default();
    let rings: [Vec<Vec<u32>>; 5] = std::array::from_fn(|strategy| joined(strategy, most));
    instances.iter().map(|count| std::array::from_fn(|strategy| deviation(&rings[strategy][..*count]))).collect()
}

fn strategy_lines(rows: &[[f64; 5]]) -> String {
    let line = |(instances, row): (&usize, &[f64; 5])| {
        format!("| {instances} | {} |\n", row.map(|deviation| format!("{:.1} %", deviation * 100.0)).join(" | "))
    };
    INSTANCES.iter().zip(rows).map(line).collect()
}

/// Returns the relative share of the most loaded instance, with one row for each ring size in `instances` and one
/// column for each token count in `TOKENS`.
fn measure(instances: &[usize], replication_factor: usize) -> Vec<[f64; 3]> {
    instances.iter().map(|instances| TOKENS.map(|tokens| most(*instances, tokens, replication_factor))).collect()
}

fn lines(rows: &[[f64; 3]]) -> String {
    let line = |(instances, row): (&usize, &[f64; 3])| {
        format!("| {instances} | {} |\n", row.map(|most| format!("{:.0} %", most * 100.0)).join(" | "))
    };
    INSTANCES.iter().zip(rows).map(line).collect()
}

fn strategy_table(rows: &[[f64; 5]]) -> String {
    let names = STRATEGIES.map(|(name, _)| name).join(" | ");
    format!("| instances | {names} |\n|---|---|---|---|---|---|\n{}", strategy_lines(rows))
}

fn table(rows: &[[f64; 3]]) -> String {
    format!("| instances | 32 tokens | 128 tokens | 512 tokens |\n|---|---|---|---|\n{}", lines(rows))
}

/// Draws the rows as an SVG line chart with one line per column. The y axis runs from `least` to `most` percent.
fn drawing<const N: usize>(rows: &[[f64; N]], names: [(&str, &str); N], [least, most]: [i32; 2]) -> String {
    let x = |instances: usize| 60.0 + 480.0 * (instances as f64 / 3.0).ln() / (1000.0_f64 / 3.0).ln();
    let y = |value: f64| 270.0 - 240.0 * (value * 100.0 - f64::from(least)) / f64::from(most - least);
    let mut svg = String::from(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 700 320\" font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"700\" height=\"320\" fill=\"#fff\"/>\n",
    );
    for percent in (0..=4).map(|step| least + (most - least) / 4 * step) {
        let at = y(f64::from(percent) / 100.0);
        writeln!(svg, "<path d=\"M60 {at:.0}H540\" stroke=\"#ddd\"/>").unwrap();
        writeln!(svg, "<text x=\"52\" y=\"{:.0}\" text-anchor=\"end\">{percent} %</text>", at + 4.0).unwrap();
    }
    for instances in INSTANCES {
        writeln!(svg, "<text x=\"{:.0}\" y=\"290\" text-anchor=\"middle\">{instances}</text>", x(instances)).unwrap();
    }
    svg += "<text x=\"300\" y=\"310\" text-anchor=\"middle\">instances</text>\n";
    for (column, (name, colour)) in names.into_iter().enumerate() {
        let points = INSTANCES.iter().zip(rows).map(|(count, row)| format!("{:.0},{:.0}", x(*count), y(row[column])));
        let points = points.collect::<Vec<_>>().join(" ");
        writeln!(svg, "<polyline points=\"{points}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>").unwrap();
        let end = y(rows[rows.len() - 1][column]) + 4.0;
        writeln!(svg, "<text x=\"548\" y=\"{end:.0}\" fill=\"{colour}\">{name}</text>").unwrap();
    }
    svg + "</svg>\n"
}

/// The line between the page's introduction and its generated part.
const GENERATED: &str = "<!-- The rest is generated: ANNULUS_WRITE_DOCS=1 cargo test --test library balance:: -->";

#[test]
fn balance_reference_matches_measured_key_distribution() {
    let writing = std::env::var_os("ANNULUS_WRITE_DOCS").is_some();
    let instances = if writing { &INSTANCES[..] } else { &INSTANCES[..4] };
    let one = measure(instances, 1);
    let three = measure(instances, 3);
    // More tokens and more replicas both improve the balance.
    assert!(one.iter().chain(&three).all(|row| row.is_sorted_by(|fewer, more| fewer >= more)));
    assert!(one.iter().zip(&three).all(|(one, three)| three[1] <= one[1]));
    let strategies = by_strategy(instances);
    // Balanced and spread-minimizing tokens are both more even than random ones.
    assert!(strategies.iter().all(|[random, _, _, balanced, spread]| balanced < random && spread < random));
    let folder = annulus_testkit::root().join("docs/reference");
    let found = std::fs::read_to_string(folder.join("balance.md")).unwrap();
    let (introduction, _) = found.split_once(GENERATED).unwrap();
    if !writing {
        for rows in [&one, &three] {
            assert!(found.contains(&lines(rows)), "run this test with ANNULUS_WRITE_DOCS=1:\n{}", lines(rows));
        }
        let lines = strategy_lines(&strategies);
        assert!(found.contains(&lines), "run this test with ANNULUS_WRITE_DOCS=1:\n{lines}");
        return;
    }

    let text = format!(
        "{introduction}{GENERATED}\n\n\
         ## By `token_generation_strategy`\n\n\
         The table gives the standard deviation of the instances' shares of keys, relative to an even share.\n\
         Instances join one at a time, and each key has one replica. `spread-minimizing` needs 512 tokens and\n\
         consecutively numbered instances. `balanced` also evens out the gaps left by departed instances.\n\n\
         ![By strategy](balance-strategies.svg)\n\n{}\n\
         ## Random tokens: the instance with the most keys\n\n\
         100 % is an even share. Each figure is the median of several random rings.\n\n\
         ### One replica of each key\n\n\
         This also applies to one replica per zone. In that case, count the instances in one zone.\n\n{}\n\
         ### Three replicas, without zone awareness\n\n{}",
        strategy_table(&strategies),
        table(&one),
        table(&three)
    );
    std::fs::write(folder.join("balance.md"), text).unwrap();
    let names = [("32 tokens", "#c0392b"), ("128 tokens", "#2471a3"), ("512 tokens", "#1e8449")];
    std::fs::write(folder.join("balance.svg"), drawing(&one, names, [100, 200])).unwrap();
    std::fs::write(folder.join("balance-strategies.svg"), drawing(&strategies, STRATEGIES, [0, 20])).unwrap();
}
