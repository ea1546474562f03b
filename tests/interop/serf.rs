//! Runs Annulus nodes in a cluster of Serf agents.
//!
//! Serf adds its own messages to memberlist. To appear correctly in `serf members`, a node must send versions, tags and
//! a leave intent. See `testkit/src/peers/serf.rs` and `docs/interop.md`.

use std::time::{Duration, Instant};

use annulus::swim::MemberState;
use annulus_core::swim::SwimConfig;
use annulus_core::wire::{Compression, Key, Keyring, Label, PacketOptions};
use annulus_testkit::peers::core_node::CoreNode;
use annulus_testkit::peers::failure_detection::DetectionTimes;
use annulus_testkit::peers::loopback::Loopback;
use annulus_testkit::peers::matrix::Scenario;
use annulus_testkit::peers::refutation::{annulus_refutes, peer_refutes};
use annulus_testkit::peers::release::Release;
use annulus_testkit::peers::serf::{
    Serf, V09, V010, highest_clock, leave_intent, state_with_event, swim_config, tags, user_event,
};
use annulus_testkit::peers::{for_each_version, until};
use base64::Engine as _;

for_each_version! {
    [serf_0_9: super::V09, serf_0_10: super::V010] {
        members_join_both_ways_and_tell_each_other_everything
        member_that_left_is_not_marked_failed_and_can_rejoin_at_a_new_address
        a_killed_member_is_noticed_as_soon_as_among_agents
        a_suspected_member_that_lives_refutes
        keys_of_all_sizes_work_and_other_keys_are_refused_on_both_sides
        keys_are_rotated_in_a_running_cluster
        compressed_and_plain_members_understand_each_other
    }
}

/// The port of every agent.
const PORT: u16 = 7946;

/// Starts a core node with a role tag that agents can display.
fn core(name: &str, at: &Loopback, config: SwimConfig) -> CoreNode {
    CoreNode::start(name, at.ip(), 0, config, tags(&[("role", name)]))
}

fn with(packet: PacketOptions) -> SwimConfig {
    SwimConfig { packet, ..swim_config() }
}

/// Sends a leave intent to each agent, then leaves.
async fn leave(node: &CoreNode, agents: &[&Serf]) {
    let said: Vec<_> = node.messages().into_iter().chain(node.states()).collect();
    let intent = leave_intent(node.name(), highest_clock(&said) + 1);
    for agent in agents {
        node.send(agent.name(), intent.clone());
        agent.shows(node.name(), "leaving").await;
    }
    node.leave().await;
}

async fn shows_role(agent: &Serf, name: &str, role: &str) -> Duration {
    let what = format!("{} shows the role {role}", agent.name());
    until(&what, async || agent.members(), |all| all.iter().any(|m| m.0 == name && m.3["role"] == role)).await
}

async fn we_see_tags(node: &CoreNode, name: &str, wanted: &[(&str, &str)]) {
    let what = format!("{} sees the tags {wanted:?}", node.name());
    until(&what, async || node.member(name).map(|m| m.meta.clone()), |meta| *meta == Some(tags(wanted))).await;
}

/// Exchanges user events in both directions, first in packets, then in state and over streams. Returns the time for
/// each.
async fn exchange(node: &CoreNode, agent: &Serf, tag: &str) -> (Duration, Duration) {
    let clock = || highest_clock(&[node.messages(), node.states()].concat()) + 1;
    let begin = Instant::now();
    node.send(agent.name(), user_event(&format!("packet-{tag}"), "ours", clock()));
    agent.try_run(&["event", "-coalesce=false", &format!("theirs-{tag}"), "payload"]).unwrap();
    agent.wait_for_message(&format!("packet-{tag}"), "ours").await;
    let wanted = format!("theirs-{tag}");
    let has = |bytes: &[u8]| bytes.first() == Some(&3) && bytes.windows(wanted.len()).any(|w| w == wanted.as_bytes());
    until("we hear its event", async || node.messages().len(), |_| node.messages().iter().any(|m| has(m))).await;
    let packets = begin.elapsed();

    let begin = Instant::now();
    // Too large for a packet.
    let long = "0123456789".repeat(400);
    node.send(agent.name(), user_event(&format!("stream-{tag}"), &long, clock()));
    agent.wait_for_message(&format!("stream-{tag}"), &long).await;
    (packets, begin.elapsed())
}

async fn members_join_both_ways_and_tell_each_other_everything(version: Release) {
    let [a, b, c, d] = std::array::from_fn(|_| Loopback::lease());
    let Some(agent) = Serf::start(version, "theirs", &a, PORT, &["-tag", "zone=a"]).await else { return };
    let ours = core("ours", &b, swim_config());
    let begin = Instant::now();
    agent.join(ours.addr()).unwrap();
    ours.sees(&["ours", "theirs"]).await;
    agent.shows("ours", "alive").await;
    version.passed(Scenario::JoinsUs, begin.elapsed());

    // Do this before others join: this profile sends each event only twice, and Annulus nodes do not forward it.
    let (packets, to_agent) = exchange(&ours, &agent, "1").await;
    version.passed(Scenario::PacketMessages, packets);
    // Agents receive user messages over streams but never send them.
    version.passed(Scenario::StreamMessages, to_agent);

    let third = core("third", &c, swim_config());
    let begin = Instant::now();
    third.join(agent.addr()).await.unwrap();
    third.sees(&["ours", "theirs", "third"]).await;
    ours.sees(&["ours", "theirs", "third"]).await;
    agent.shows("third", "alive").await;
    version.passed(Scenario::WeJoin, begin.elapsed());

    shows_role(&agent, "ours", "ours").await;
    we_see_tags(&ours, "theirs", &[("zone", "a")]).await;
    let begin = Instant::now();
    ours.set_meta(tags(&[("role", "changed")]));
    agent.try_run(&["tags", "-set", "zone=b"]).unwrap();
    shows_role(&agent, "ours", "changed").await;
    we_see_tags(&ours, "theirs", &[("zone", "b")]).await;
    we_see_tags(&third, "theirs", &[("zone", "b")]).await;
    version.passed(Scenario::Metadata, begin.elapsed());

    // The agent's state carries its recent events. Annulus delivers an event by including it in its own state.
    let begin = Instant::now();
    let newcomer = core("newcomer", &d, swim_config());
    let clock = highest_clock(&[ours.messages(), ours.states()].concat()) + 1;
    newcomer.set_state(state_with_event("in-the-state", "ours", clock));
    newcomer.join(agent.addr()).await.unwrap();
    agent.wait_for_message("in-the-state", "ours").await;
    let remembered = |state: &[u8]| state.first() == Some(&2) && state.windows(8).any(|window| window == b"theirs-1");
    until(
        "its state tells of its events",
        async || newcomer.states().len(),
        |_| newcomer.states().iter().any(|state| remembered(state)),
    )
    .await;
    version.passed(Scenario::PushPull, begin.elapsed());
}

async fn member_that_left_is_not_marked_failed_and_can_rejoin_at_a_new_address(version: Release) {
    let [a, b, c] = std::array::from_fn(|_| Loopback::lease());
    let Some(witness) = Serf::start(version, "witness", &a, PORT, &[]).await else { return };
    let theirs = Serf::start(version, "theirs", &b, PORT, &[]).await.unwrap();
    let ours = core("ours", &c, swim_config());
    let leaver = CoreNode::start("leaver", c.ip(), 0, swim_config(), tags(&[("role", "leaver")]));
    theirs.join(witness.addr()).unwrap();
    ours.join(witness.addr()).await.unwrap();
    leaver.join(theirs.addr()).await.unwrap();
    ours.sees(&["leaver", "ours", "theirs", "witness"]).await;
    for name in ["leaver", "ours", "theirs", "witness"] {
        witness.shows(name, "alive").await;
        theirs.shows(name, "alive").await;
    }

    let begin = Instant::now();
    leave(&leaver, &[&witness, &theirs]).await;
    witness.shows("leaver", "left").await;
    theirs.shows("leaver", "left").await;
    version.passed(Scenario::OurLeave, begin.elapsed());
    ours.sees_state("leaver", MemberState::Left).await;
    // Check for failures before the member restarts. If it returns at the same incarnation while its leave message is
    // still in flight, agents believe that message until it is refuted. The same happens in a pure Serf cluster.
    for agent in [&witness, &theirs] {
        assert!(!agent.saw_failure_of("leaver"), "{}", agent.log());
    }
    let begin = Instant::now();
    let again = CoreNode::start("leaver", c.ip(), PORT + 1, swim_config(), tags(&[("role", "again")]));
    assert_ne!(again.addr(), leaver.addr());
    again.join(witness.addr()).await.unwrap();
    for agent in [&witness, &theirs] {
        shows_role(agent, "leaver", "again").await;
        agent.shows("leaver", "alive").await;
        let seen = agent.members();
        let there = again.addr().to_string();
        assert!(seen.iter().any(|m| m.0 == "leaver" && m.2 == there), "at {there}: {seen:?}");
    }
    version.passed(Scenario::OurRestart, begin.elapsed());

    let begin = Instant::now();
    theirs.try_run(&["leave"]).unwrap();
    ours.sees_state("theirs", MemberState::Left).await;
    version.passed(Scenario::TheirLeave, begin.elapsed());
    assert!(!ours.saw_failure_of("theirs"));
    drop(theirs);
    let begin = Instant::now();
    let theirs = Serf::start(version, "theirs", &b, PORT + 1, &[]).await.unwrap();
    theirs.join(ours.addr()).unwrap();
    ours.sees(&["leaver", "ours", "theirs", "witness"]).await;
    assert_eq!(ours.member("theirs").unwrap().socket_addr(), Some(theirs.addr()));
    witness.shows("theirs", "alive").await;
    version.passed(Scenario::TheirRestart, begin.elapsed());
}

async fn a_killed_member_is_noticed_as_soon_as_among_agents(version: Release) {
    let at: [Loopback; 9] = std::array::from_fn(|_| Loopback::lease());
    let start = async |name: &str, at| Serf::start(version, name, at, PORT, &[]).await;
    let Some(mut victim) = start("victim", &at[0]).await else { return };
    let (mut victim_of_agents, agent_1, agent_2) = tokio::join!(
        async { start("victim", &at[1]).await.unwrap() },
        async { start("agent-1", &at[2]).await.unwrap() },
        async { start("agent-2", &at[3]).await.unwrap() },
    );
    let (agent_3, agent_4) = tokio::join!(async { start("agent-3", &at[4]).await.unwrap() }, async {
        start("agent-4", &at[5]).await.unwrap()
    });
    let [our_1, our_2, our_victim] =
        [("our-1", &at[6]), ("our-2", &at[7]), ("victim", &at[8])].map(|(name, at)| core(name, at, swim_config()));
    agent_1.join(victim_of_agents.addr()).unwrap();
    agent_2.join(victim_of_agents.addr()).unwrap();
    our_1.join(victim.addr()).await.unwrap();
    our_2.join(victim.addr()).await.unwrap();
    agent_3.join(our_victim.addr()).unwrap();
    agent_4.join(our_victim.addr()).unwrap();
    our_1.sees(&["our-1", "our-2", "victim"]).await;
    our_2.sees(&["our-1", "our-2", "victim"]).await;
    for (agent, other) in [(&agent_1, "agent-2"), (&agent_2, "agent-1"), (&agent_3, "agent-4"), (&agent_4, "agent-3")] {
        agent.shows(other, "alive").await;
        agent.shows("victim", "alive").await;
    }

    victim.process.kill();
    victim_of_agents.process.kill();
    our_victim.kill();
    let begin = Instant::now();
    let both = async |one: &Serf, other: &Serf| {
        one.shows("victim", "failed").await;
        other.shows("victim", "failed").await;
        begin.elapsed()
    };
    let (by_us, among_them, by_them) = tokio::join!(
        async {
            our_1.sees_state("victim", MemberState::Dead).await;
            our_2.sees_state("victim", MemberState::Dead).await;
            begin.elapsed()
        },
        both(&agent_1, &agent_2),
        both(&agent_3, &agent_4),
    );
    DetectionTimes { by_us, by_them, among_them }
        .assert_within_bound(&swim_config(), |scenario, took| version.passed(scenario, took));
}

async fn a_suspected_member_that_lives_refutes(version: Release) {
    let [a, b, c] = std::array::from_fn(|_| Loopback::lease());
    // This profile's 30-second suspicions leave enough time to refute, even on a busy machine.
    let Some(theirs) = Serf::start(version, "theirs", &a, PORT, &["-profile=wan"]).await else { return };
    let patient = SwimConfig { suspicion_mult: 60, ..swim_config() };
    let [ours, witness] = [("ours", &b), ("witness", &c)].map(|(name, at)| core(name, at, patient.clone()));
    ours.join(theirs.addr()).await.unwrap();
    witness.join(theirs.addr()).await.unwrap();
    let everyone = ["ours", "theirs", "witness"];
    ours.sees(&everyone).await;
    witness.sees(&everyone).await;

    let took = peer_refutes(&[&ours, &witness], "theirs", || theirs.process.pause(), || theirs.process.resume()).await;
    version.passed(Scenario::TheirRefutation, took);

    leave(&witness, &[&theirs]).await;
    theirs.shows("witness", "left").await;
    let newcomer = core("newcomer", &c, swim_config());
    let took = annulus_refutes(&ours, theirs.addr(), || theirs.log(), &newcomer).await;
    version.passed(Scenario::OurRefutation, took);
    assert!(!theirs.saw_failure_of("ours"), "{}", theirs.log());
}

/// Returns a key of this length, as a `Key` and as a command-line argument.
fn key(len: usize, fill: u8) -> (Key, String) {
    let bytes = vec![fill; len];
    (Key::new(&bytes).unwrap(), base64::engine::general_purpose::STANDARD.encode(&bytes))
}

fn keyed(keyring: Keyring) -> SwimConfig {
    with(PacketOptions { keyring, ..PacketOptions::default() })
}

async fn keys_of_all_sizes_work_and_other_keys_are_refused_on_both_sides(version: Release) {
    let [a, b, c] = std::array::from_fn(|_| Loopback::lease());
    let begin = Instant::now();
    let label = Label::new("agents have none").unwrap();
    for len in [16, 24, 32] {
        let (ours_key, text) = key(len, 7);
        let Some(agent) = Serf::start(version, "theirs", &a, PORT, &["-encrypt", &text]).await else { return };
        let ours = core("ours", &b, keyed(Keyring::new([ours_key]).unwrap()));
        ours.join(agent.addr()).await.unwrap();
        ours.sees(&["ours", "theirs"]).await;
        exchange(&ours, &agent, "sealed").await;
        let same_key = Keyring::new([key(len, 7).0]).unwrap();
        let strangers = [
            ("other", keyed(Keyring::new([key(len, 8).0]).unwrap())),
            ("none", keyed(Keyring::default())),
            ("labelled", with(PacketOptions { keyring: same_key, label: label.clone(), ..PacketOptions::default() })),
        ];
        for (name, config) in strangers {
            let outsider = core(name, &c, config);
            assert!(outsider.join(agent.addr()).await.is_err(), "{name} joined the agent, {len} bytes");
            assert!(agent.join(outsider.addr()).is_err(), "the agent joined {name}, {len} bytes");
            assert_eq!(outsider.alive(), [name]);
        }
        assert_eq!(agent.members().len(), 2);
    }
    version.passed(Scenario::Keys, begin.elapsed());
}

async fn keys_are_rotated_in_a_running_cluster(version: Release) {
    let [a, b, c] = std::array::from_fn(|_| Loopback::lease());
    let (old, old_text) = key(16, 1);
    let (new, new_text) = key(32, 2);
    // Use long suspicions: no member may be declared dead, and a busy machine can stall a process for seconds.
    let options = ["-profile=wan", "-encrypt", &old_text];
    let Some(agent) = Serf::start(version, "theirs", &a, PORT, &options).await else { return };
    let other = Serf::start(version, "other", &b, PORT, &options).await.unwrap();
    let mut keys = Keyring::new([old.clone()]).unwrap();
    let ours = core("ours", &c, SwimConfig { suspicion_mult: 60, ..keyed(keys.clone()) });
    other.join(agent.addr()).unwrap();
    ours.join(agent.addr()).await.unwrap();
    let everyone = ["other", "ours", "theirs"];
    ours.sees(&everyone).await;
    let begin = Instant::now();
    for (step, option, text) in
        [("add", "-install", &new_text), ("use", "-use", &new_text), ("remove", "-remove", &old_text)]
    {
        // Annulus adds the new key before the agents do, so that it can read their messages. It switches to the new key
        // and removes the old one after they do.
        let (first, change) = match step {
            "add" => (true, keys.add(new.clone())),
            "use" => (false, keys.use_key(&new)),
            _ => (false, keys.remove(&old)),
        };
        change.unwrap();
        if first {
            ours.set_keys(keys.clone());
        }
        // The command reports failure because only agents answer its query. Both agents still apply the change.
        let answer = agent.run(&["keys", option, text]);
        let report = String::from_utf8_lossy(&answer.stderr).into_owned() + &String::from_utf8_lossy(&answer.stdout);
        assert!(report.contains("2/3"), "{step}: {report}");
        if !first {
            ours.set_keys(keys.clone());
        }
        for agent in [&agent, &other] {
            exchange(&ours, agent, &format!("{step}-{}", agent.name())).await;
            for name in everyone {
                agent.shows(name, "alive").await;
            }
        }
        ours.sees(&everyone).await;
    }
    version.passed(Scenario::KeyRotation, begin.elapsed());
    for agent in [&agent, &other] {
        assert!(everyone.iter().all(|name| !agent.saw_failure_of(name)), "{}", agent.log());
    }
}

async fn compressed_and_plain_members_understand_each_other(version: Release) {
    let [a, b, c] = std::array::from_fn(|_| Loopback::lease());
    let begin = Instant::now();
    for (theirs, options) in [("packed", &[][..]), ("plain", &["-disable-compression"])] {
        let Some(agent) = Serf::start(version, theirs, &a, PORT, options).await else { return };
        for (compression, at) in [(Compression::None, &b), (Compression::Lzw, &c)] {
            let name = format!("{compression:?}").to_lowercase();
            let node = core(&name, at, with(PacketOptions { compression, ..PacketOptions::default() }));
            node.join(agent.addr()).await.unwrap();
            exchange(&node, &agent, &name).await;
            leave(&node, &[&agent]).await;
            agent.shows(&name, "left").await;
        }
    }
    version.passed(Scenario::Compression, begin.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_serf_versions_and_annulus_form_one_cluster() {
    let [a, b, c, d] = std::array::from_fn(|_| Loopback::lease());
    let Some(old) = Serf::start(V09, "old", &a, PORT, &[]).await else { return };
    let Some(new) = Serf::start(V010, "new", &b, PORT, &[]).await else { return };
    let [ours, third] = [("ours", &c), ("third", &d)].map(|(name, at)| core(name, at, swim_config()));
    let begin = Instant::now();
    ours.join(old.addr()).await.unwrap();
    new.join(ours.addr()).unwrap();
    third.join(new.addr()).await.unwrap();
    let everyone = ["new", "old", "ours", "third"];
    ours.sees(&everyone).await;
    third.sees(&everyone).await;
    for agent in [&old, &new] {
        for name in everyone {
            agent.shows(name, "alive").await;
        }
    }
    for version in [V09, V010] {
        version.passed(Scenario::MixedVersions, begin.elapsed());
    }
    // An event may miss some members: this profile sends it only twice, and Annulus nodes do not forward it.
    let say = async || {
        old.try_run(&["event", "-coalesce=false", "to-all", "payload"]).unwrap();
        new.events()
    };
    until("one agent hears the other", say, |events| events.contains("to-all payload")).await;
}
