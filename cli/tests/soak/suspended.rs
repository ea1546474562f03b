//! Suspends a process for a long time, as when a virtual machine moves to another host.

use std::time::{Duration, Instant};

use crate::agents::Agents;
use crate::sized;
use annulus_testkit::cluster::fleet::{RING, WAIT_TIMEOUT};
use annulus_testkit::wait_until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspended_process_removes_no_instance_when_it_resumes() {
    let mut agents = Agents::start(Duration::from_secs(sized(1, 5)), 4).await;
    let all = agents.ids();
    let frozen = agents.list.pop().unwrap();
    frozen.child.pause();
    // Wait until the other agents no longer see the suspended one, then keep it suspended for the configured time.
    let others = agents.ids();
    agents.see(&others).await;
    let end = Instant::now() + Duration::from_secs(sized(1, 120));
    while Instant::now() < end {
        for agent in &agents.list {
            assert_eq!(agent.active_instances(RING).await, others, "seen from {}", agent.id);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    frozen.child.resume();
    let mut looks = 0_u64;
    let back = wait_until(WAIT_TIMEOUT, async || {
        let mut complete = true;
        for agent in &agents.list {
            let seen = agent.active_instances(RING).await;
            assert!(others.iter().all(|id| seen.contains(id)), "{} lost an instance: {seen:?}", agent.id);
            complete &= seen == all;
            looks += 1;
        }
        complete && frozen.is_ready().await && frozen.active_instances(RING).await == all
    })
    .await;
    assert!(back, "the resumed node did not recover: {}", frozen.log());
    println!("SOAK suspended: {looks} looks after it woke up, nobody was removed, all ready");
}
