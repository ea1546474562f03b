//! Opens watches. All watches of one key or prefix share a feed, and therefore its requests and its connection.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use annulus_core::kv::{Codecs, Watch};
use futures_util::{StreamExt as _, future, stream};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::feed::Feed;
use super::mailbox::{Receiver, Sender, Watches};
use super::store::{Remote, Settings};
use super::view::WatchView;
use crate::env::Env;
use crate::stores::target::Target;
use crate::task::Spawner;

/// The feeds of one store.
pub(super) struct SharedFeeds {
    env: Env,
    backend: Arc<dyn Remote>,
    settings: Settings,
    codecs: Arc<Codecs>,
    /// Spawns the feeds' tasks. Without it, a task runs on the runtime of its first reader.
    home: Option<Spawner>,
    pub(super) watches: Watches,
    running: Mutex<BTreeMap<Target, Weak<Running>>>,
}

/// A feed and its task, which ends with the last reader.
struct Running {
    feed: Weak<Feed>,
    _task: AbortOnDropHandle<()>,
}

impl SharedFeeds {
    pub(super) fn new(
        env: Env,
        backend: Arc<dyn Remote>,
        settings: Settings,
        codecs: Arc<Codecs>,
        home: Option<Spawner>,
    ) -> Self {
        Self { env, backend, settings, codecs, home, watches: Watches::default(), running: Mutex::default() }
    }

    /// Returns a watch that starts when it is first polled.
    pub(super) fn watch(self: Arc<Self>, target: Target) -> Watch {
        let creator = Handle::try_current().ok();
        Box::pin(stream::once(async move { self.start(target, creator) }).flatten())
    }

    fn start(self: Arc<Self>, target: Target, creator: Option<Handle>) -> Watch {
        let (sender, receiver) = self.watches.open(self.env.now());
        let backend = self.backend.clone();
        let idle_timeout = self.settings.watch_idle_timeout;
        let Some(max_silence) = backend.max_silence(idle_timeout) else {
            let feed = self.feed(target, sender);
            return receiver.fed_inline(async move { backend.follow(&feed, idle_timeout).await });
        };

        let mut all = self.running.lock();
        if let Some(running) = all.get(&target).and_then(Weak::upgrade)
            && let Some(feed) = running.feed.upgrade()
        {
            drop(all);
            feed.add_reader(sender);
            // The feed ends if the runtime of its first reader stops. This reader then starts it again.
            return Box::pin(running.stream(receiver).chain(self.watch(target)));
        }

        // The reader may poll from a thread without a runtime.
        let spawner = self.home.clone().or_else(Spawner::current);
        let spawner = spawner.unwrap_or_else(|| Spawner::on(creator.unwrap_or_else(Handle::current)));
        let feed = Arc::new(self.feed(target.clone(), sender));
        let running = Arc::new(Running {
            feed: Arc::downgrade(&feed),
            _task: AbortOnDropHandle::new(spawner.spawn(async move {
                future::join(backend.follow(&feed, idle_timeout), feed.expire_after(max_silence)).await;
            })),
        });
        // A scan for every new watch would take quadratic time.
        if all.len().is_power_of_two() {
            all.retain(|_, running| running.strong_count() > 0);
        }
        all.insert(target, Arc::downgrade(&running));
        running.stream(receiver)
    }

    fn feed(&self, target: Target, reader: Sender) -> Feed {
        let Settings { name, tombstones, .. } = self.settings;
        let view = WatchView::new(name, target.clone(), self.codecs.clone(), tombstones.lifetime);
        Feed::new(self.env.clone(), name, target, view, reader)
    }
}

impl Running {
    fn stream(self: Arc<Self>, receiver: Receiver) -> Watch {
        Box::pin(receiver.map(move |change| {
            let _ends_with_the_stream = &self;
            change
        }))
    }
}
