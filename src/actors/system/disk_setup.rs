//! Starts the disk actor of a node with `memberlist.durable`.

use std::path::Path;

use actix::Addr;
use annulus_core::kv::gossip::durability::{Owner, Primary};
use parking_lot::Mutex;

use super::spawner::Spawner;
use crate::actors::disk::DiskActor;
use crate::actors::disk::backend::device_of;
use crate::actors::disk::file::ValueFile;
use crate::actors::disk::trace::Trace;
use crate::actors::gossip::Gossip;
use crate::actors::gossip::disk::DiskLink;
use crate::actors::supervision::batch::Outbox;
use crate::config::{Config, StoreKind, VALUES_FILE};
use crate::env::Env;

pub(super) fn start_disk(spawner: &Spawner, config: &Config, env: &Env, gossip: &Addr<Gossip>) -> DiskLink {
    let path = Path::new(&config.node.data_dir).join(VALUES_FILE);
    let file = ValueFile::new(&path, device_of(env));
    let primary = if config.kv.store_name() == StoreKind::Memberlist { Primary::Gossip } else { Primary::Central };
    DiskLink {
        unsaved: Trace::of(&path).read(env.now()),
        path,
        size: file.size.clone(),
        tasks: spawner.spawn("disk", DiskActor::new(env.clone(), file)).recipient(),
        saves: Outbox::new(gossip.clone().recipient()),
        owner: Owner { node: config.node.id.clone(), root: config.kv.root.clone(), ..Owner::default() },
        primary: Mutex::new((!config.kv.is_multi()).then_some(primary)),
    }
}
