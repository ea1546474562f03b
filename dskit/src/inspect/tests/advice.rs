//! The YAML for each step.

use super::model::World;
use crate::inspect::{ConfigFile, Metrics, Process, Program, Stage};
use annulus_core::kv::StoreKind;

fn changes(program: Program, stage: Stage) -> Vec<(ConfigFile, String)> {
    let mut world = World::at(stage);
    world.program = program;
    world.members.iter_mut().filter(|_| stage == Stage::Solo).for_each(|member| member.label = "");
    world.inspect().changes.into_iter().map(|change| (change.file, change.yaml)).collect()
}

fn runtime(primary: &str, mirrors: bool) -> (ConfigFile, String) {
    (ConfigFile::Runtime, format!("multi_kv_config:\n  primary: {primary}\n  mirror_enabled: {mirrors}\n"))
}

#[test]
fn wiring_configures_every_ring_and_gossip() {
    let expected = r#"distributor:
  ring:
    kvstore:
      store: multi
      multi:
        primary: consul
        secondary: memberlist
        mirror_enabled: false
ingester:
  lifecycler:
    ring:
      kvstore:
        store: multi
        multi:
          primary: consul
          secondary: memberlist
          mirror_enabled: false
memberlist:
  cluster_label: "ENVIRONMENT.APPLICATION"
  join_members: ["dns+GOSSIP_HOST:7946"]
"#;
    assert_eq!(changes(Program::Cortex, Stage::Solo), [(ConfigFile::Static, expected.to_owned())]);
}

/// Adds a ring that another target runs.
fn add_compactor(process: &mut Process, store: StoreKind) {
    let mut ring = process.rings[0].clone();
    ring.spec.key = "collectors/compactor".to_owned();
    ring.path = "compactor.ring.kvstore".to_owned();
    ring.store = store;
    ring.instance_id = None;
    process.other_rings.push(ring);
}

#[test]
fn wiring_adds_a_label_unless_a_process_may_gossip() {
    let wire = |hint: fn(&mut World)| {
        let mut world = World::at(Stage::Solo);
        world.configure = |process| process.gossip.seeds = ["gossip:7946".to_owned()].into();
        world.members.iter_mut().for_each(|member| member.label = "");
        hint(&mut world);
        world.inspect().changes.remove(0)
    };
    assert!(wire(|_| {}).yaml.contains("cluster_label"));
    for change in [
        wire(|world| world.members[1].is_given = false),
        wire(|world| world.members[1].on_scrape = |metrics| Ok(Metrics { gossip_members: 2, ..metrics })),
        wire(|world| world.configure = |process| add_compactor(process, StoreKind::Memberlist)),
    ] {
        assert!(!change.yaml.contains("cluster_label"), "{}", change.yaml);
        assert!(change.notes.concat().contains("No cluster_label is included"));
    }
}

#[test]
fn every_restart_that_moves_keys_names_the_setting() {
    for (stage, label, restarts) in
        [(Stage::Solo, "", true), (Stage::Wired, "", true), (Stage::Dual, "prod", false), (Stage::Sealed, "prod", true)]
    {
        let mut world = World::at(stage);
        world.members.iter_mut().for_each(|member| member.label = label);
        assert!(!world.inspect().changes[0].notes.concat().contains("tokens"));
        world.configure = |process| process.rings[0].unset_tokens_file = Some("a.tokens_file_path".to_owned());
        let notes = world.inspect().changes[0].notes.concat();
        assert_eq!(notes.contains("tokens of i0, i1, i2 are not kept. Set a.tokens_file_path"), restarts, "{notes}");
    }
}

#[test]
fn wiring_loki_keeps_the_store_settings_that_rings_inherited() {
    let mut world = World::at(Stage::Solo);
    world.program = Program::Loki;
    world.configure = |process| add_compactor(process, StoreKind::Consul);
    let yaml = world.inspect().changes.remove(0).yaml;
    let kept = "      prefix: \"collectors/\"\n      consul:\n        host: \"consul:8500\"\n";
    assert!(yaml.starts_with(&format!("compactor:\n  ring:\n    kvstore:\n      store: consul\n{kept}")), "{yaml}");
    assert!(yaml.contains(&format!("mirror_enabled: false\n{kept}ingester:")), "{yaml}");

    world.configure = |process| process.rings[1].addresses = vec![format!("{}:8500", process.gossip.node_name)];
    let yaml = world.inspect().changes.remove(0).yaml;
    assert!(yaml.contains("prefix:") && !yaml.contains("host:"), "{yaml}");
}

#[test]
fn mimir_and_loki_take_the_middle_steps_in_the_runtime_file() {
    for program in [Program::Mimir, Program::Loki] {
        assert_eq!(changes(program, Stage::Wired), [runtime("consul", true)]);
        assert_eq!(changes(program, Stage::Dual), [runtime("memberlist", true)]);
        assert_eq!(changes(program, Stage::Flipped), [runtime("memberlist", false)]);
    }
}

#[test]
fn cortex_flips_only_the_ingester_ring_at_runtime_and_tempo_none() {
    let distributor = "distributor:
  ring:
    kvstore:
      store: multi
      multi:
        primary: memberlist
        secondary: consul
        mirror_enabled: true
";
    let expected = [runtime("memberlist", true), (ConfigFile::Static, distributor.to_owned())];
    assert_eq!(changes(Program::Cortex, Stage::Dual), expected);
    let tempo = changes(Program::Tempo, Stage::Dual);
    let [(ConfigFile::Static, yaml)] = &tempo[..] else { panic!("{tempo:?}") };
    assert!(yaml.starts_with(distributor) && yaml.contains("ingester:"));
}

#[test]
fn finishing_leaves_only_memberlist() {
    let expected = "distributor:\n  ring:\n    kvstore:\n      store: memberlist\n\
                    ingester:\n  lifecycler:\n    ring:\n      kvstore:\n        store: memberlist\n";
    assert_eq!(changes(Program::Mimir, Stage::Sealed), [(ConfigFile::Static, expected.to_owned())]);
}
