//! Fixed histories of flips out of a store that fails, and of those that must stay blocked.

use std::time::Duration;

use annulus::migration::{Objection, Stage};
use annulus::stores::backend::Backend as _;
use anyhow::{Context as _, Result};

use super::{Course, Strike, run};
use crate::SECOND;
use crate::faults::{Hindrance, heal, hinder};
use crate::fleet::{Method, NODES};
use crate::operator::{await_preflight, edit_file, edit_files, override_gates};
use crate::progress::STEP_TIME;
use crate::server::Link;
use crate::stories::{KEY, mirroring, put, write};
use crate::world::World;

/// Flips out of a store that fails while all gates are open. One node gets its file five seconds before the others.
fn flip_out_of_failed_store(new: &str, method: Method, hindrance: Hindrance) -> Result<()> {
    let world = &mut mirroring("alpha", new, method)?;
    let fault = Some(Strike { at: Duration::ZERO, hindrance });
    let orders = [8, 13, 13].map(|seconds| seconds * SECOND);
    run(world, Course { goal: Stage::Flipped, fault, orders }).with_context(|| format!("to {new}, {method:?}"))?;
    assert!(world.fleet.cluster.run(world.client(2).read(KEY)).unwrap().contains_key("a"));
    Ok(())
}

#[test]
fn all_nodes_flip_by_file_although_the_old_store_has_died() -> Result<()> {
    flip_out_of_failed_store("memberlist", Method::File, Hindrance::OldStoreDies)
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    fn reads_old_store(world: &World, number: usize) -> bool {
        world.node(number).primary_store() == world.setup.old
    }

    #[test]
    fn all_nodes_flip_by_command_although_the_old_store_has_died() -> Result<()> {
        flip_out_of_failed_store("memberlist", Method::Guided, Hindrance::OldStoreDies)
    }

    #[test]
    fn all_nodes_flip_by_file_although_the_old_store_is_slow() -> Result<()> {
        flip_out_of_failed_store("memberlist", Method::File, Hindrance::OldStoreSlows)
    }

    #[test]
    fn all_nodes_flip_by_command_although_the_old_store_is_slow() -> Result<()> {
        flip_out_of_failed_store("memberlist", Method::Guided, Hindrance::OldStoreSlows)
    }

    #[test]
    fn all_nodes_flip_by_file_although_the_old_store_hangs() -> Result<()> {
        flip_out_of_failed_store("memberlist", Method::File, Hindrance::OldStoreHangs)
    }

    #[test]
    fn all_nodes_flip_by_command_although_the_old_store_hangs() -> Result<()> {
        flip_out_of_failed_store("memberlist", Method::Guided, Hindrance::OldStoreHangs)
    }

    #[test]
    fn all_nodes_flip_to_another_server_by_file_although_the_old_one_has_died() -> Result<()> {
        flip_out_of_failed_store("beta", Method::File, Hindrance::OldStoreDies)
    }

    #[test]
    fn all_nodes_flip_to_another_server_by_command_although_the_old_one_has_died() -> Result<()> {
        flip_out_of_failed_store("beta", Method::Guided, Hindrance::OldStoreDies)
    }

    #[test]
    fn a_difference_that_a_node_has_found_outlasts_the_flips_of_its_peers_and_the_old_store() -> Result<()> {
        let world = &mut mirroring("alpha", "beta", Method::File)?;
        let new = world.setup.new;
        await_preflight(world)?;
        // The first flip ends the repair of differences.
        edit_file(world, 0, true, new);
        world.pass(30 * SECOND)?;
        assert!(!reads_old_store(world, 0));

        let link = Link { server: world.fleet.servers[1].clone(), node: 0 };
        let stored = link.server.lock().data.bytes().into_keys().find(|key| key.ends_with(KEY)).unwrap();
        world.fleet.cluster.run(link.delete(&stored)).unwrap();
        world.until("the last node has found the difference", |world| {
            let status = world.node(2).migration().unwrap();
            status.gates.iter().any(|gate| matches!(gate.objection, Some(Objection::ValuesDiffer { .. })))
        })?;

        edit_file(world, 1, true, new);
        override_gates(world, 1, &["parity"]);
        world.until("another node has flipped", |world| !reads_old_store(world, 1))?;
        hinder(world, Hindrance::OldStoreDies);
        edit_file(world, 2, true, new);
        world.pass(STEP_TIME)?;
        assert!(reads_old_store(world, 2));
        let reason = world.node(2).migration().unwrap().pending_flip.clone().unwrap().reason;
        assert!(reason.contains(KEY), "{reason}");
        Ok(())
    }

    #[test]
    fn a_mirror_that_was_off_since_the_last_comparison_blocks_the_flip_until_the_data_is_copied() -> Result<()> {
        let world = &mut mirroring("alpha", "memberlist", Method::File)?;
        let new = world.setup.new;
        await_preflight(world)?;
        edit_file(world, 1, false, world.setup.old);
        world.fleet.cluster.advance(2 * SECOND);
        write(world, 1, [put("b")]);

        hinder(world, Hindrance::OldStoreDies);
        (0..NODES).for_each(|number| edit_file(world, number, true, new));
        world.pass(STEP_TIME)?;
        assert_eq!([0, 1, 2].map(|number| reads_old_store(world, number)), [true; NODES]);

        heal(world);
        edit_files(world, true, new)?;
        assert!(world.fleet.cluster.run(world.client(0).read(KEY)).unwrap().contains_key("b"));
        Ok(())
    }
}
