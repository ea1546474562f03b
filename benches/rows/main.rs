//! Measures puts and gets of replicated rows on three processes beside three etcd servers, and during a join.
//!
//! ```sh
//! cargo bench --bench rows               # everything
//! cargo bench --bench rows -- small      # one of small, large, many and join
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
use crate::load::{CALLERS, Client, Data, Figures, Load, Work};

const ROUNDS: usize = 3;
const WARM_UP: Duration = Duration::from_secs(1);

/// The interval at which the members read each other's logs, so that each period includes that work.
const MEASURED: Duration = Duration::from_secs(5);

struct Case {
    title: &'static str,
    work: Work,
    in_flight: usize,
}

const PUT: Case = Case { title: "Put, 1 in flight", work: Work::Put, in_flight: 1 };
const PUTS: Case = Case { title: "Put, 64 in flight", work: Work::Put, in_flight: CALLERS };
const GET: Case = Case { title: "Get, 1 in flight", work: Work::Get, in_flight: 1 };
const GETS: Case = Case { title: "Get, 64 in flight", work: Work::Get, in_flight: CALLERS };

struct Workload {
    /// The name of its table.
    name: &'static str,
    data: Data,
    /// The gets come last, so that the upkeep which puts leave behind slows down their own side.
    cases: &'static [Case],
}

const SMALL: Data = Data { keys: 100_000, value_bytes: 100 };

const WORKLOADS: [Workload; 3] = [
    Workload { name: "rows-small", data: SMALL, cases: &[PUT, PUTS, GET, GETS] },
    Workload { name: "rows-large", data: Data { keys: 20_000, value_bytes: 10_000 }, cases: &[PUTS, GETS] },
    Workload { name: "rows-many", data: Data { keys: 2_000_000, value_bytes: 100 }, cases: &[PUTS, GETS] },
];

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    if let ["instance", id, directory, ref seed @ ..] = arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        return actix::System::new().block_on(fleet::serve(id, Path::new(directory), seed.first().copied()));
    }
    let is_chosen = |name: &str| arguments.is_empty() || arguments.iter().any(|argument| name.ends_with(argument));
    WORKLOADS.iter().filter(|workload| is_chosen(workload.name)).try_for_each(compare)?;
    if is_chosen("rows-join") { measure_joins() } else { Ok(()) }
}

async fn round(load: &mut Load<impl Client>, cases: &[Case]) -> Result<Vec<Figures>> {
    let mut figures = Vec::new();
    for case in cases {
        figures.push(load.measure(case.work, case.in_flight).await?);
    }
    Ok(figures)
}

/// The callers run on the worker thread, so this function may block.
#[tokio::main(worker_threads = 1)]
async fn compare(workload: &Workload) -> Result<()> {
    let Workload { name, data, cases } = *workload;
    let fleet = Fleet::start().await?;
    let mut load = Load::fill(fleet.tenant.clone(), data).await?;
    let servers = Etcd::start_cluster().context("etcd is missing")?;
    let [.., leader] = &servers;
    let mut etcd_load = Load::fill(EtcdClient::connect(leader.addr()).await?, data).await?;

    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..ROUNDS {
        theirs.push(round(&mut etcd_load, cases).await.context("etcd")?);
        ours.push(round(&mut load, cases).await.context("Annulus")?);
    }
    fleet.stop().await;

    let heads = [
        "Request",
        "Annulus, per second",
        "etcd, per second",
        "Annulus ÷ etcd",
        "Annulus, p99 in ms",
        "etcd, p99 in ms",
    ];
    let mut table = Table::new(name, heads);
    for (index, case) in cases.iter().enumerate() {
        let rate = |rounds: &[Vec<Figures>]| rounds.iter().map(|round| round[index].per_second).collect::<Samples>();
        let p99 = |rounds: &[Vec<Figures>]| rounds.iter().map(|round| round[index].p99_ms).collect::<Samples>().plain();
        let ratio = rate(&ours).ratio_to(&rate(&theirs));
        table.row(case.title, [rate(&ours).plain(), rate(&theirs).plain(), ratio, p99(&ours), p99(&theirs)]);
    }
    print(table, data)
}

/// The rates around one join, per second.
struct Join {
    before: f64,
    during: f64,
    after: f64,
    copied_rows: f64,
}

#[tokio::main(worker_threads = 1)]
async fn join() -> Result<Join> {
    let mut fleet = Fleet::start().await?;
    let mut load = Load::fill(fleet.tenant.clone(), SMALL).await?;
    let before = load.measure(Work::Both, CALLERS).await?.per_second;
    let mut running = load.start(Work::Both, CALLERS);
    fleet.begin_join()?;
    let began = Instant::now();
    running.take();
    let copied_rows = fleet.finish_join()? / began.elapsed().as_secs_f64();
    let during = running.take().per_second;
    let after = running.measure().await.per_second;
    load.stop(running).await?;
    fleet.stop().await;
    Ok(Join { before, during, after, copied_rows })
}

fn measure_joins() -> Result<()> {
    let joins = (0..ROUNDS).map(|_| join()).collect::<Result<Vec<_>>>()?;
    let samples = |figure: fn(&Join) -> f64| joins.iter().map(figure).collect::<Samples>();
    let mut table = Table::new("rows-join", ["Period", "Requests/s, 64 in flight", "This ÷ before", "Rows copied/s"]);
    let before = samples(|join| join.before);
    let mut period = |title: &str, rate: &Samples, copied: Samples| {
        table.row(title, [rate.plain(), rate.ratio_to(&before), copied.plain()]);
    };
    period("Before the join", &before, Samples::default());
    period("During the join", &samples(|join| join.during), samples(|join| join.copied_rows));
    period("The five seconds after it", &samples(|join| join.after), Samples::default());
    print(table, SMALL)
}

fn print(mut table: Table, data: Data) -> Result<()> {
    let file_system = Command::new("stat").args(["-f", "-c", "%T"]).arg(std::env::temp_dir()).output()?;
    if file_system.stdout.starts_with(b"tmpfs") {
        table.incomplete("the temporary directory is in memory; set TMPDIR to a directory on a disk");
    }
    let keys = digits(data.keys as f64);
    let bytes = digits(data.value_bytes as f64);
    table.print(&format!("Median (range) of {ROUNDS} rounds, with {keys} values of {bytes} bytes"));
    Ok(())
}
