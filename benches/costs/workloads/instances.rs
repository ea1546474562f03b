//! The requests of [`super::ask`], to the actor of an instance.

use std::convert::Infallible;

use annulus::instances::InstanceActors;
use annulus::testing::{Cluster, RING};
use anyhow::{Context as _, Result};

use super::ask::{Echo, NAME, Worker, cluster, count_asks, ring};

pub(super) fn local_asks(count: u32) -> Result<()> {
    let (cluster, actors) = start_instance()?;
    ask_instance(&cluster, &actors, count)
}

pub(super) fn remote_asks(count: u32) -> Result<()> {
    let (mut cluster, _) = start_instance()?;
    let number = cluster.add();
    cluster.complete();
    let ring = ring(&cluster, number)?;
    let gateway = cluster.run(async { InstanceActors::builder(&ring, NAME).start_gateway() })?;
    ask_instance(&cluster, &gateway, count)
}

fn start_instance() -> Result<(Cluster, InstanceActors)> {
    let cluster =
        cluster(0).build_with(|number, node| if number == 0 { node.instance_actor(RING, NAME) } else { node });
    let mut cluster = cluster.start();
    let number = cluster.add();
    let actor =
        InstanceActors::builder(&ring(&cluster, number)?, NAME).actor(|_| async { Ok::<_, Infallible>(Worker) });
    let actors = cluster.run(actor.handle::<Echo>().start())?;
    cluster.complete();
    Ok((cluster, actors))
}

fn ask_instance(cluster: &Cluster, actors: &InstanceActors, count: u32) -> Result<()> {
    let snapshot = ring(cluster, 0)?.snapshot();
    let instance = snapshot.instances().first().context("the ring is empty")?;
    count_asks(cluster, count, |echo| actors.ask(instance, echo))
}
