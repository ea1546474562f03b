//! A fleet of the last release is upgraded one process at a time, goes back, and is upgraded again.

use std::process::Command;

use crate::clients::{Clients, TENANTS};
use crate::fleet::{FIRST, Fleet, Program, command_of, example};

fn last_release(clients: &Clients, process: &str) -> Command {
    command_of(&std::env::var("ANNULUS_INGESTER_BEFORE").unwrap(), clients, process)
}

#[tokio::test]
#[ignore = "needs the last release, which the soak `upgrade` builds"]
async fn every_line_outlasts_an_upgrade_a_rollback_and_another_upgrade() {
    let mut fleet = Fleet::new(last_release, "{}");
    fleet.write_old_logs(500);
    fleet.start().await;
    let programs: [Program; 3] = [example, last_release, example];
    for (round, program) in programs.into_iter().enumerate() {
        fleet.program = program;
        // Gateways go last, first and last, so that each release calls the other.
        for process in FIRST.into_iter().cycle().skip(3 * round % 6).take(FIRST.len()) {
            fleet.stop(process).await;
            fleet.add(&[process]).await;
            fleet.progress().await;
        }
    }

    fleet.clients.balanced.write().await.clear();
    fleet.until_healthy(&FIRST[..3]).await;
    fleet.until("each line has three copies", async || fleet.check_copies().await).await;
    for tenant in TENANTS {
        fleet.clients.read(tenant).await;
    }
    println!("{} writes, of which none failed", fleet.clients.ledger.lock().writes);
}
