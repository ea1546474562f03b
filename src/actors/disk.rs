//! The disk actor, which runs the gossip store's reads and writes of `values.redb` off the node's thread.

pub(crate) mod backend;
mod failed_sync;
pub(crate) mod file;
mod identity;
pub(crate) mod opening;
mod tables;
pub(crate) mod trace;

use std::sync::Arc;

use actix::{Actor, Context, Handler, Supervised};
use parking_lot::Mutex;

use self::file::ValueFile;
use super::protocol::{DiskTask, drillable};
use crate::env::Env;

pub(crate) struct DiskActor {
    env: Env,
    /// Survives restarts. A task that is in progress finishes even if the actor crashes.
    file: Arc<Mutex<ValueFile>>,
}

impl DiskActor {
    pub(crate) fn new(env: Env, file: ValueFile) -> Self {
        Self { env, file: Arc::new(Mutex::new(file)) }
    }
}

impl Actor for DiskActor {
    type Context = Context<Self>;
}

impl Supervised for DiskActor {}

drillable!(DiskActor);

impl Handler<DiskTask> for DiskActor {
    type Result = ();

    fn handle(&mut self, DiskTask { task, outcome }: DiskTask, _: &mut Self::Context) {
        let file = Arc::downgrade(&self.file);
        let now = self.env.now();
        self.env.spawn_blocking(move || {
            if let Some(result) = file.upgrade().map(|file| file.lock().run(now, &task)) {
                let _ = outcome.send(result);
            }
        });
    }
}
