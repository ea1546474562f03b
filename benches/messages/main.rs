//! Measures `ask` between two processes beside bare TCP, ractor and kameo, and within one process beside actix.
//!
//! ```sh
//! cargo bench --bench messages    # first builds interop/actors-bench
//! ```

mod actor;
mod load;
mod local;
mod remote;

use anyhow::Result;

const ROUNDS: usize = 5;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["annulus"] => actix::System::new().block_on(remote::serve()),
        ["annulus", seed] => remote::call(seed),
        _ => {
            actix::System::new().block_on(async { actix::spawn(local::compare()).await })??;
            remote::compare()
        }
    }
}
