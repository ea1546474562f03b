//! Starts the actor of this node's instance, or a gateway to the actors of a ring.

use std::fmt::{self, Display};
use std::sync::Arc;

use actix::{Actor, Context};
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;

use super::host::Supervisor;
use super::identity::{RingKey, actor_number};
use super::links::{Links, Route};
use super::own::OpenPort;
use super::port::Port;
use super::registration::Registration;
use super::rows_request::{self, RowsRequest};
use super::{Exchange, InstanceActorError, InstanceActors};
use crate::actors::diagnostics::exit::Exit;
use crate::actors::messages::access::Access;
use crate::actors::messages::mailbox::Mailbox;
use crate::actors::messages::server::Server;
use crate::actors::messages::sockets::Sockets;
use crate::actors::messages::{InvalidSetting, Limits, Settings, Tasks};
use crate::actors::ring::watcher::shared::RingShared;
use crate::task::{self, watch};
use crate::transport::ports::port_of;

/// The application's settings, and the parts of the node that an actor uses.
pub(crate) struct Setup {
    pub(crate) name: String,
    pub(crate) settings: Settings,
    pub(crate) port: Option<u16>,
    pub(crate) ring: Arc<RingShared>,
    /// `None` if the node only reads the ring.
    pub(crate) instance: Option<Registration>,
    pub(crate) sockets: Arc<Sockets>,
    pub(crate) exit: watch::Receiver<Option<Exit>>,
}

impl Setup {
    pub(crate) fn start_gateway(self) -> Result<InstanceActors, InstanceActorError> {
        self.validate().map_err(|setting| self.invalid(setting))?;
        if self.exit.borrow().is_some() {
            return Err(InstanceActorError::Closed);
        }
        Ok(self.into_handle(Tasks::start(false)))
    }

    /// Must run inside a `LocalSet`. If this fails or is dropped, the actor can be started again.
    pub(crate) async fn start_actor<A, E, F>(
        self,
        load: impl Fn(InstanceActors) -> F + 'static,
    ) -> Result<InstanceActors, InstanceActorError>
    where
        A: Actor<Context = Context<A>>,
        E: Display + 'static,
        F: Future<Output = Result<A, E>> + 'static,
    {
        let name = self.name.clone();
        let instance = self.instance.clone();
        let declared = instance.as_ref().and_then(|instance| Some((instance, instance.actors.slot(&name)?)));
        let Some((instance, slot)) = declared else {
            let reason = format!(
                "is not declared for ring {:?}; call NodeBuilder::instance_actor, or use start_gateway",
                self.ring.name
            );
            return Err(self.invalid(("name", reason)));
        };
        let actors = &instance.actors;
        let _starting = slot.starting.lock().await;
        if slot.handle.get().is_some() {
            return Err(InstanceActorError::AlreadyStarted(name));
        }
        if actors.stopping.is_cancelled() {
            return Err(InstanceActorError::Closed);
        }

        let tasks = Tasks::start(true);
        self.open_port(instance, &tasks).await.map_err(|setting| self.invalid(setting))?;
        let handle = self.into_handle(tasks);
        let loaded = load(handle.clone()).await;
        let actor = loaded.map_err(|error| InstanceActorError::Load { actor: name, reason: error.to_string() })?;
        if actors.stopping.is_cancelled() {
            return Err(InstanceActorError::Closed);
        }

        let supervisor = Supervisor::open(handle.clone(), actors.stopping.clone());
        task::spawn_local(actors.hosts.track_future(supervisor.run(actor, load)));
        slot.handle.get_or_init(|| handle.clone());
        actors.started.send_replace(());
        Ok(handle)
    }

    fn validate(&self) -> Result<(), InvalidSetting> {
        if self.port == Some(0) {
            return Err(("port", "must not be 0, because peers must know it".to_owned()));
        }
        self.settings.validate()
    }

    /// Opens the instance's port, unless another of its actors has.
    async fn open_port(&self, instance: &Registration, tasks: &Tasks) -> Result<(), InvalidSetting> {
        self.validate()?;
        let actors = &instance.actors;
        let number = actor_number(&self.name);
        if let Some(other) = actors.slots.iter().find(|slot| slot.number == number && slot.name != self.name) {
            return Err(("name", format!("has the same hash as {:?}; choose another", other.name)));
        }
        let port = self.port.or_else(|| port_of(&instance.addr));
        let port = port.ok_or_else(|| ("port", "is not set, and node.address has none".to_owned()))?;

        let opened = actors.open_port.get_or_try_init(|| self.serve(instance, port, tasks)).await?;
        let differs = "differs from that of another actor of this ring, with which it shares a listener";
        if opened.number != port {
            return Err(("port", differs.to_owned()));
        }
        let access = self.access();
        if opened.requires_key != access.requires_key() {
            return Err(("allow_unauthenticated", differs.to_owned()));
        }
        access.check_port(opened.is_loopback)
    }

    async fn serve(&self, instance: &Registration, port: u16, tasks: &Tasks) -> Result<OpenPort, InvalidSetting> {
        let listener = self.sockets.listen(None, Some(port)).await.map_err(|failure| {
            let advice = "If another server uses that port, set port to one that is free on all instances. The host of \
                          node.address must be an address of this machine";
            ("port", format!("{failure}. {advice}"))
        })?;
        let access = self.access();
        access.check_port(listener.is_loopback)?;
        let opened = OpenPort { number: port, is_loopback: listener.is_loopback, requires_key: access.requires_key() };
        let server = Server {
            service: Port {
                instance: instance.clone(),
                ring: self.ring.clone(),
                key: self.key(),
                limits: self.limits(),
            },
            access,
            tasks: tasks.clone(),
        };
        let actors = instance.actors.clone();
        let stopped = async move {
            actors.stopping.cancelled().await;
            actors.hosts.wait().await;
        };
        tasks.spawn(instance.actors.port.track_future(server.run(listener, stopped)));
        Ok(opened)
    }

    fn into_handle(self, tasks: Tasks) -> InstanceActors {
        let closed = CancellationToken::new();
        let access = self.access();
        let limits = self.limits();
        let route = Route { key: self.key(), ring: self.ring.clone(), port: self.port, exit: self.exit };
        let links = Links::start(&self.name, route, access, tasks, closed.clone());
        InstanceActors(Arc::new(Exchange {
            mailbox: Arc::new(Mailbox::with_limits(actor_number(&self.name), limits)),
            traffic: self.ring.asks.of(&self.name),
            name: self.name,
            ring: self.ring,
            settings: self.settings,
            links,
            disk: RwLock::default(),
            _closes_links: closed.drop_guard(),
        }))
    }

    fn limits(&self) -> Limits {
        match self.settings.handlers.by_type::<RowsRequest>() {
            Some(_) => rows_request::LIMITS,
            None => self.settings.limits(),
        }
    }

    fn access(&self) -> Access {
        Access::new(self.sockets.clone(), &self.settings)
    }

    fn key(&self) -> RingKey {
        RingKey::new(&self.sockets.config.kv.root, &self.ring.key)
    }

    fn invalid(&self, (setting, reason): InvalidSetting) -> InstanceActorError {
        InstanceActorError::Invalid { actor: self.name.clone(), setting, reason }
    }
}

impl fmt::Debug for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Setup")
            .field("ring", &self.ring.name)
            .field("name", &self.name)
            .field("port", &self.port)
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}
