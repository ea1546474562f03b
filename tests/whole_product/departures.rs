//! Fixed histories in which a node goes away for good during a migration.

use annulus::migration::{Keep, Stage};
use annulus::node::GuideOrder;
use anyhow::Result;

use crate::SECOND;
use crate::fleet::Method;
use crate::operator::{abort, differences, flip, guide, mirror, roll_back};
use crate::stories::{KEY, mirroring, put, write};
use crate::world::World;

/// Aborts, writes an entry, and mirrors again. Returns whether the entry is copied without the operator.
fn next_attempt_repairs(world: &mut World, entry: &str) -> Result<bool> {
    abort(world)?;
    write(world, 0, [put(entry)]);
    mirror(world)?;
    world.pass(40 * SECOND)?;
    Ok(differences(world)?.unwrap().is_empty())
}

fn missing_nodes(world: &World) -> Option<String> {
    world.node(0).problems().into_iter().find(|one| one.code == "flipped_node_missing").map(|one| one.text)
}

#[test]
fn a_flipped_node_that_left_does_not_keep_repair_off() -> Result<()> {
    for new in ["memberlist", "beta"] {
        let world = &mut mirroring("alpha", new, Method::Guided)?;
        flip(world)?;
        world.replace(1, false)?;
        roll_back(world)?;

        assert!(next_attempt_repairs(world, "b")?);
        assert_eq!(missing_nodes(world), None);
    }
    Ok(())
}

#[test]
fn a_flipped_node_that_vanished_keeps_repair_off_until_it_is_forgotten_and_the_stores_are_equal() -> Result<()> {
    let world = &mut mirroring("alpha", "memberlist", Method::Guided)?;
    flip(world)?;
    world.replace(1, true)?;
    roll_back(world)?;
    assert!(!next_attempt_repairs(world, "b")?);
    assert!(missing_nodes(world).unwrap().contains("(node-1)"));

    let forget = |id| world.fleet.cluster.run(world.node(2).forget_migrating_node(id));
    assert!(forget("node-0").unwrap_err().to_string().contains("is still a gossip member"));
    assert!(forget("node-7").unwrap_err().to_string().contains("has no node"));
    forget("node-1")?;
    world.pass(60 * SECOND)?;
    assert_eq!(missing_nodes(world), None);
    assert_eq!(differences(world)?, Some([KEY.to_owned()].into()), "either store may be right");

    world.fleet.cluster.run(world.node(0).resolve(KEY, Keep::Store(world.setup.old)))?;
    world.pass(20 * SECOND)?;
    assert!(next_attempt_repairs(world, "c")?);
    Ok(())
}

#[test]
fn a_node_that_is_replaced_at_each_stage_follows_the_fleet_and_has_its_values() -> Result<()> {
    let world = &mut mirroring("alpha", "memberlist", Method::Guided)?;
    for stage in [Stage::Dual, Stage::Shadow, Stage::Flipped, Stage::Sealed, Stage::Clean] {
        guide(world, GuideOrder::to(stage))?;
        write(world, 1, [put(stage.as_str())]);
        world.replace(1, false)?;

        assert_eq!(world.node(1).stage(), Some(stage));
        assert!(world.fleet.cluster.run(world.client(1).read(KEY)).unwrap().contains_key(stage.as_str()));
    }
    world.audit(1)
}
