//! Measures `ask` between two processes beside bare TCP, ractor and kameo, and within one process beside actix.
//!
//! ```sh
//! cargo bench --bench messages                # first builds interop/actors-bench
//! cargo bench --bench messages -- --key       # only Annulus, without and with a gossip key
//! cargo bench --bench messages -- --quorum    # a write to three instances, beside three bare TCP echoes
//! ```

mod actor;
mod bare_tcp;
mod load;
mod local;
mod quorum;
mod remote;

use anyhow::Result;

const ROUNDS: usize = 5;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["annulus"] => actix::System::new().block_on(remote::serve(None)),
        ["annulus", seed] => remote::call(seed, None),
        ["annulus-key"] => actix::System::new().block_on(remote::serve(Some(actor::KEY))),
        ["annulus-key", seed] => remote::call(seed, Some(actor::KEY)),
        ["replica", id, ref seed @ ..] => actix::System::new().block_on(quorum::serve(id, seed.first().copied())),
        ["distributor", seed] => quorum::write(seed),
        ["tcp-echo"] => bare_tcp::serve(),
        ["tcp-caller", ref addresses @ ..] => bare_tcp::call(addresses),
        ref flags if flags.contains(&"--quorum") => quorum::compare(),
        ref flags if flags.contains(&"--key") => remote::compare(false),
        _ => {
            actix::System::new().block_on(async { actix::spawn(local::compare()).await })??;
            remote::compare(true)
        }
    }
}
