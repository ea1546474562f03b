//! Measures the file of one node whose keys are overwritten many times.

use annulus_testkit::cluster::disk_fleet::DiskFleet;
use annulus_testkit::measure::samples::digits;
use annulus_testkit::measure::table::Table;
use anyhow::Result;

use crate::client::{Client, VALUE_SIZE, key, scattered_keys};
use crate::{Options, WORKING_SET};

/// More than in the other parts, to shorten the run. The client's pool can open about twice as many connections, and an
/// agent closes idle ones above 512.
const IN_FLIGHT: usize = 200;

const MIB: f64 = 1024.0 * 1024.0;

pub(crate) async fn report(options: &Options) -> Result<()> {
    let mut fleet = DiskFleet::new(1);
    fleet.start().await;
    // Without the confirmation, most values would be overwritten before they reach the file.
    let client = Client::annulus(fleet.agent(0)).disks(1);
    client.write(0..WORKING_SET, IN_FLIGHT).await?;
    let data = WORKING_SET * (key(0).len() + VALUE_SIZE);

    let mut table = Table::new("overwrites", ["Overwrites", "Keys and values, MiB", "File, MiB"]);
    for overwrites in [0, options.overwrites] {
        client.write(scattered_keys().take(overwrites), IN_FLIGHT).await?;
        let file = fleet.values_file(0).metadata()?.len();
        table.row(digits(overwrites as f64), [digits(data as f64 / MIB), digits(file as f64 / MIB)]);
    }
    table.print(&format!("One run with {} keys", digits(WORKING_SET as f64)));
    Ok(())
}
