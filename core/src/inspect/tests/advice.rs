//! The YAML for each step.

use super::model::World;
use crate::inspect::{ConfigFile, Program, Stage};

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
