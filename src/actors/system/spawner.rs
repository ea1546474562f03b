//! Starts supervised actors and registers them for fault injection.

use std::sync::Arc;

use actix::{Actor, Addr, Context, Handler, Supervised};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::actors::protocol::{Drill, Fault};
use crate::actors::supervision::guard::{self, ChildEvent, ChildStatus, RestartPolicy};
use crate::actors::supervision::supervisor::{Supervisor, Tree};
use crate::env::Env;
use crate::task;

/// A fault injector for each actor, by name.
pub(crate) type Drills = Arc<Mutex<Vec<(String, Box<dyn Fn(Fault) + Send + Sync>)>>>;

/// Spawns actors under the node's supervision tree.
#[derive(Clone)]
pub(super) struct Spawner {
    env: Env,
    pub(super) tree: Arc<Tree>,
    pub(super) drills: Drills,
}

impl Spawner {
    pub(super) fn new(env: Env, tree: Arc<Tree>) -> Self {
        Self { env, tree, drills: Drills::default() }
    }

    /// Runs `work` on the node's thread until the node ends.
    pub(super) fn spawn_task(&self, work: impl Future<Output = ()> + 'static) {
        let mut exit = self.tree.exit();
        task::spawn_local(async move {
            tokio::select! {
                biased;
                _ = exit.wait_for(Option::is_some) => {}
                () = work => {}
            }
        });
    }

    pub(super) fn spawn<A>(&self, name: impl Into<String>, actor: A) -> Addr<A>
    where
        A: Actor<Context = Context<A>> + Supervised + Handler<Drill>,
    {
        self.spawn_in(Context::new(), name, actor)
    }

    /// Spawns an actor in a context that was created in advance. A context has an address before its actor exists, so
    /// actors that send to each other are fully wired before any of them starts.
    pub(super) fn spawn_in<A>(&self, context: Context<A>, name: impl Into<String>, actor: A) -> Addr<A>
    where
        A: Actor<Context = Context<A>> + Supervised + Handler<Drill>,
    {
        self.spawn_reporting(context, name.into(), actor, self.tree.reports())
    }

    /// Starts the supervisor, the root of the supervision tree. Its guard has no parent to escalate to, so an
    /// escalation ends the node.
    pub(super) fn spawn_supervisor(&self) {
        let (reports, mut reported) = mpsc::unbounded_channel();
        let tree = self.tree.clone();
        self.spawn_reporting(Context::new(), "supervisor".to_owned(), Supervisor::new(tree.clone()), reports);
        self.tree.depend_on("supervisor", async move {
            while let Some(event) = reported.recv().await {
                tree.handle_supervisor_event(event);
            }
        });
    }

    fn spawn_reporting<A>(
        &self,
        context: Context<A>,
        name: String,
        actor: A,
        reports: mpsc::UnboundedSender<ChildEvent>,
    ) -> Addr<A>
    where
        A: Actor<Context = Context<A>> + Supervised + Handler<Drill>,
    {
        let status = ChildStatus::new(name.clone());
        let (address, guarded) = guard::spawn(&self.env, status, RestartPolicy::default(), reports, context, actor);
        self.tree.adopt(guarded);
        let target = address.clone();
        self.drills.lock().push((name, Box::new(move |fault| target.do_send(Drill(fault)))));
        address
    }
}
