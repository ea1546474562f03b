//! Checks the migration page: its forms, its account of every stage, and its alerts.

use std::time::Duration;

use annulus::config::StoreKind;
use annulus::http::Method;
use annulus::http::types::GuideOrder;
use annulus::migration::Stage;
use annulus::testing::Cluster;
use annulus_testkit::cluster::guided::{self, wait_for};

use super::forms::{Form, Page, open, request};

const SECOND: Duration = Duration::from_secs(1);

fn page(cluster: &Cluster, number: usize) -> Page {
    cluster.run(open(cluster.node(number), "/migration"))
}

/// Returns the form of a button, with its confirmation typed.
fn confirmed(page: &Page, button: &str) -> Form {
    let form = page.form(button);
    let goal = form.get("goal").to_owned();
    form.with("typed", &goal)
}

fn submit(cluster: &Cluster, number: usize, form: &Form) -> Page {
    cluster.run(form.submit(cluster.node(number)))
}

fn reach(cluster: &Cluster, stage: Stage) {
    cluster.run(cluster.node(0).guide_strict(GuideOrder::to(stage))).unwrap();
    wait_for(cluster, 0, stage);
}

fn decisions(cluster: &Cluster) -> usize {
    cluster.node(1).guide_log().unwrap().epochs.len()
}

#[test]
fn an_invalid_order_shows_its_form_again() {
    let cluster = guided::fleet(3, 1);
    reach(&cluster, Stage::Shadow);
    let form = confirmed(&page(&cluster, 0), "Flip").with("reason", "a \"test\"");
    for (canary, soak, status, cause) in [
        ("node-7", "1m", 409, "No live node is named node-7."),
        ("node-1", "soon", 400, "invalid soak time"),
        ("", "1m", 400, "needs at least one canary"),
    ] {
        let page = submit(&cluster, 0, &form.clone().with("canary", canary).with("soak", soak));
        let again = page.assert(status, &[cause]).form("Flip");
        let input = ["typed", "reason", "canary", "soak"].map(|name| again.get(name));
        assert_eq!(input, ["flipped", "a \"test\"", canary, soak]);
        assert_eq!(page.form("Abort").get("reason"), "");
    }
}

#[test]
fn the_page_follows_every_stage_and_tolerates_double_clicks() {
    let cluster = guided::fleet(3, 1);
    cluster.advance(5 * SECOND);
    page(&cluster, 0).assert(200, &["primary is inmemory.", "Gates of the flip to memberlist"]);
    for (button, stage, phrases) in [
        ("Mirror", Stage::Dual, ["primary is inmemory, and it mirrors", "from inmemory to memberlist"]),
        ("Backfill", Stage::Shadow, ["primary is inmemory, and it mirrors", "Gates of the flip to memberlist"]),
        ("Flip", Stage::Flipped, ["primary is memberlist, and it mirrors", "Gates of the way back to inmemory"]),
        ("Seal", Stage::Sealed, ["primary is memberlist.", "The migration is sealed"]),
        ("Finish", Stage::Clean, ["primary is memberlist.", "The migration is finished"]),
    ] {
        let form = confirmed(&page(&cluster, 0), button);
        submit(&cluster, 0, &form).assert(200, &[&format!("The fleet is moving to {stage}.")]);
        let moving = submit(&cluster, 0, &form);
        moving.assert(200, &[]);
        wait_for(&cluster, 0, stage);

        let reloaded = cluster.run(open(cluster.node(0), &moving.target));
        reloaded.assert(200, &phrases).assert(200, &[&format!("the fleet reached {stage}")]);
        let text = reloaded.text();
        for wrong in ["is moving to", "flipping", "from stage", "this node reached", "The leader", "did not complete"] {
            assert!(!text.contains(wrong), "{stage} has {wrong:?}: {text}");
        }
    }
}

#[cfg(feature = "slow")]
mod slow {
    use annulus::Node;
    use annulus_testkit::cluster::fleet::{Fleet, WAIT_TIMEOUT, two_stores};
    use annulus_testkit::servers::consul::Consul;
    use annulus_testkit::wait_until;

    use super::*;

    /// Returns a fleet in which node 0 leads a flip, and the canary node 2 has soaked for half a minute.
    fn soaking(soak: &str) -> Cluster {
        let cluster = guided::fleet(4, 1);
        reach(&cluster, Stage::Shadow);
        let form = confirmed(&page(&cluster, 0), "Flip").with("canary", "node-2").with("soak", soak);
        submit(&cluster, 0, &form).assert(200, &["The fleet is moving to flipped."]);
        cluster.until("the canary reads gossip", || cluster.node(2).primary_store() == StoreKind::Memberlist);
        cluster.advance(30 * SECOND);
        cluster
    }

    #[test]
    fn every_node_counts_the_soak_down() {
        let cluster = soaking("5m");
        let timers = || {
            [0, 1, 2, 3].map(|number| {
                let text = page(&cluster, number).text().replace("about ", "");
                let (_, rest) = text.split_once("The soak time ends in ").unwrap_or_else(|| panic!("{number}: {text}"));
                rest.split('.').next().unwrap().to_owned()
            })
        };
        let early = timers();
        cluster.advance(120 * SECOND);
        let late = timers();
        for timers in [&early, &late] {
            assert!(timers.iter().all(|timer| timer[..2] == timers[0][..2]), "{timers:?}");
        }
        assert!(late[1] < early[1], "{early:?} {late:?}");
        let other = page(&cluster, 1);
        other.assert(200, &["node-0 leads", "Primary: inmemory", "Primary: memberlist"]);
        assert!(other.find_form("Flip").is_none() && other.find_form("Roll back").is_some());
    }

    #[test]
    fn a_lost_leader_is_reported_and_another_node_repeats_its_step() {
        for (restarts, alert) in
            [(false, "The leader is dead; repeat the step here."), (true, "The leader has restarted")]
        {
            let mut cluster = soaking("1m");
            cluster.kill(0);
            if restarts {
                cluster.restart(0);
            }
            cluster.advance(20 * SECOND);
            let lost = page(&cluster, 1);
            let text = lost.assert(200, &[alert, "the canaries keep reading memberlist"]).text();
            assert!(!text.contains("node-0 leads") && !text.contains("soak time ends"), "{text}");

            if !restarts {
                lost.assert(200, &["A canary has a blocker", "Blockers of the step from shadow to flipped"]);
                cluster.advance(90 * SECOND);
            }
            let lost = page(&cluster, 1);
            assert!(!lost.assert(200, &[alert]).text().contains("A canary has a blocker"), "{}", lost.text());
            let repeat = confirmed(&lost, "Repeat");
            assert_eq!([repeat.get("canary"), repeat.get("soak")], ["node-2", "1m"]);
            let elsewhere = confirmed(&page(&cluster, 3), "Repeat");
            for _ in 0..2 {
                submit(&cluster, 1, &repeat).assert(200, &["The fleet is moving to flipped.", "node-1 leads"]);
            }
            cluster.advance(5 * SECOND);
            submit(&cluster, 3, &elsewhere).assert(409, &["already resumed"]);
            wait_for(&cluster, 1, Stage::Flipped);
        }
    }

    #[test]
    fn a_failed_flip_stands_out_until_the_next_order() {
        let mut cluster = soaking("1m");
        cluster.kill(2);
        wait_for(&cluster, 0, Stage::Shadow);
        cluster.advance(5 * SECOND);
        for number in [0, 1] {
            let page = cluster.run(open(cluster.node(number), "/migration?ordered=flipped"));
            page.assert(200, &["The flip did not complete. The fleet is at shadow.", "canary node-2 is not alive"]);
            assert!(page.html.contains(r#"class="alert" id="setback""#) && !page.html.contains("is moving to"));
        }
        let again = submit(&cluster, 0, &confirmed(&page(&cluster, 0), "Flip"));
        assert!(!again.assert(200, &[]).html.contains("setback"));
    }

    /// Reloads the page until it has all these phrases. Every load must succeed.
    async fn wait_for_page(node: &Node, phrases: &[&str]) -> Page {
        let has_all = async || {
            let text = open(node, "/migration").await.assert(200, &[]).text();
            phrases.iter().all(|phrase| text.contains(phrase))
        };
        let has_all = wait_until(WAIT_TIMEOUT, has_all).await;
        let page = open(node, "/migration").await;
        assert!(has_all, "not all of {phrases:?}: {}", page.text());
        page
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_page_reports_a_consul_that_hangs_before_the_flip_and_dies_after_it() {
        let Some(mut consul) = Consul::start() else { return };
        let host = consul.host();
        let fleet = Fleet::start(3, move |_, config| {
            two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
            config.kv.consul.host.clone_from(&host);
            config.migration.enabled = true;
            config.migration.steady_for = SECOND;
        })
        .await;
        let node = &fleet.nodes[0];
        node.guide_strict(GuideOrder::to(Stage::Shadow)).await.unwrap();
        wait_for_page(node, &["The fleet is at shadow", "primary is consul"]).await;

        consul.pause();
        let hung = wait_for_page(node, &["Writes to consul fail", "a rollback to consul would not be possible"]);
        let hung = hung.await;
        assert!(!hung.html.contains("<title>Healthy"), "{}", hung.text());
        consul.resume();
        fleet.wait_for_heartbeats().await;
        let recovered = open(node, "/migration").await;
        assert!(!recovered.text().contains("Writes to consul fail"), "{}", recovered.text());
        confirmed(&recovered, "Flip").submit(node).await.assert(200, &[]);
        wait_for_page(node, &["The fleet is at flipped", "primary is memberlist", "Safe: consul has all data"]).await;

        consul.stop();
        let dead = wait_for_page(node, &["Not safe yet: consul", "Last error", "would block a rollback"]).await;
        assert!(!dead.text().contains("Writes to consul fail"), "{}", dead.text());
        fleet.stop().await;
    }

    #[test]
    fn a_form_from_an_earlier_stage_is_refused_and_rolls_nothing_back() {
        let cluster = guided::fleet(3, 1);
        reach(&cluster, Stage::Dual);
        cluster.advance(5 * SECOND);
        let [backfill, abort] = ["Backfill", "Abort"].map(|button| confirmed(&page(&cluster, 1), button));
        cluster.run(cluster.node(0).guide_strict(GuideOrder::to(Stage::Flipped))).unwrap();
        submit(&cluster, 1, &backfill).assert(409, &["Nothing was changed", "on its way to flipped"]);

        wait_for(&cluster, 0, Stage::Flipped);
        cluster.advance(5 * SECOND);
        let before = decisions(&cluster);
        for form in [&backfill, &abort] {
            submit(&cluster, 1, form).assert(409, &["the fleet is now at flipped"]).form("Roll back");
        }
        for (target, body) in [
            ("/migration", "goal=shadow&typed=shadow"),
            ("/api/v1/migration/guide", r#"{"goal": "wired", "back": true, "if_stage": "dual"}"#),
        ] {
            assert_eq!(
                cluster.run(request(cluster.node(1), Method::POST, target, body.to_owned())).status,
                409,
                "{body}"
            );
        }
        cluster.advance(60 * SECOND);
        assert_eq!(decisions(&cluster), before);

        submit(&cluster, 1, &confirmed(&page(&cluster, 1), "Roll back")).assert(200, &["is moving to shadow"]);
        wait_for(&cluster, 1, Stage::Shadow);
        page(&cluster, 1).assert(200, &["The flip was reversed. The fleet is at shadow."]);
    }
}
