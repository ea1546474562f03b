//! Measures puts and gets of replicated rows on three processes beside three etcd servers, and during a join.
//!
//! ```sh
//! cargo bench --bench rows
//! ```

mod etcd;
mod fleet;
mod load;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use annulus_testkit::measure::samples::{Samples, digits};
use annulus_testkit::measure::table::Table;
use annulus_testkit::servers::etcd::Etcd;
use anyhow::{Context as _, Result};

use crate::etcd::EtcdClient;
use crate::fleet::Fleet;
use crate::load::{CALLERS, Load, Work};

const ROUNDS: usize = 3;
const WARM_UP: Duration = Duration::from_millis(200);
const MEASURED: Duration = Duration::from_secs(1);

/// The number of rows that are added before the join.
const PRELOADED: usize = 50_000;

struct Case {
    title: &'static str,
    work: Work,
    in_flight: usize,
}

const CASES: [Case; 4] = [
    Case { title: "Put, 1 in flight", work: Work::Put, in_flight: 1 },
    Case { title: "Put, 64 in flight", work: Work::Put, in_flight: CALLERS },
    Case { title: "Get, 1 in flight", work: Work::Get, in_flight: 1 },
    Case { title: "Get, 64 in flight", work: Work::Get, in_flight: CALLERS },
];

/// The rates of one round, per second.
struct Round {
    /// In the order of [`CASES`].
    annulus: Vec<f64>,
    etcd: Vec<f64>,
    before_join: f64,
    during_join: f64,
    after_join: f64,
    copied_rows: f64,
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let ["instance", id, directory, ref seed @ ..] = arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        return actix::System::new().block_on(fleet::serve(id, Path::new(directory), seed.first().copied()));
    }
    let rounds = (0..ROUNDS).map(|_| round()).collect::<Result<Vec<_>>>()?;
    print_tables(&rounds)
}

/// The callers run on the worker thread, so this function may block.
#[tokio::main(worker_threads = 1)]
async fn round() -> Result<Round> {
    let servers = Etcd::start_cluster().context("etcd is missing")?;
    let [.., leader] = &servers;
    let mut etcd_load = Load::fill(EtcdClient::connect(leader.addr()).await?).await?;
    let mut fleet = Fleet::start().await?;
    let mut load = Load::fill(fleet.tenant.clone()).await?;

    let mut annulus = Vec::new();
    let mut etcd = Vec::new();
    for case in &CASES {
        annulus.push(load.rate(case.work, case.in_flight).await.context("Annulus")?);
        etcd.push(etcd_load.rate(case.work, case.in_flight).await.context("etcd")?);
    }
    drop(etcd_load);
    drop(servers);

    fleet.preload(PRELOADED).await?;
    let before_join = load.rate(Work::Both, CALLERS).await?;
    let running = load.start(Work::Both, CALLERS);
    fleet.begin_join()?;
    let began = Instant::now();
    running.reset();
    let copied = fleet.finish_join()?;
    let seconds = began.elapsed().as_secs_f64();
    let during_join = running.reset() / seconds;
    let after_join = running.rate().await;
    load.stop(running).await?;
    eprintln!("the join copied {copied} rows in {seconds:.1} s");

    fleet.stop().await;
    Ok(Round { annulus, etcd, before_join, during_join, after_join, copied_rows: copied / seconds })
}

fn print_tables(rounds: &[Round]) -> Result<()> {
    let samples = |figure: &dyn Fn(&Round) -> f64| rounds.iter().map(figure).collect::<Samples>();

    let mut requests = Table::new("rows", ["Request", "Annulus, per second", "etcd, per second", "Annulus ÷ etcd"]);
    for (index, case) in CASES.iter().enumerate() {
        let annulus = samples(&|round| round.annulus[index]);
        let etcd = samples(&|round| round.etcd[index]);
        requests.row(case.title, [annulus.plain(), etcd.plain(), annulus.ratio_to(&etcd)]);
    }

    let mut join = Table::new("rows-join", ["Period", "Requests/s, 64 in flight", "This ÷ before", "Rows copied/s"]);
    let before = samples(&|round| round.before_join);
    let mut period = |title: &str, rate: &Samples, copied: Samples| {
        join.row(title, [rate.plain(), rate.ratio_to(&before), copied.plain()]);
    };
    period("Before the join", &before, Samples::default());
    period("During the join", &samples(&|round| round.during_join), samples(&|round| round.copied_rows));
    period("The second after it", &samples(&|round| round.after_join), Samples::default());

    let file_system = Command::new("stat").args(["-f", "-c", "%T"]).arg(std::env::temp_dir()).output()?;
    if file_system.stdout.starts_with(b"tmpfs") {
        for table in [&mut requests, &mut join] {
            table.incomplete("the temporary directory is in memory; set TMPDIR to a directory on a disk");
        }
    }
    requests.print(&format!("Median (range) of {ROUNDS} rounds"));
    join.print(&format!("Median (range) of {ROUNDS} rounds, with {} further rows", digits(PRELOADED as f64)));
    Ok(())
}
