//! Requests the announced updates that this node lacks.
//!
//! An update has one open request at a time. If that fails, the next request goes to another member that has announced
//! the update. Small updates are requested in a packet. Large or many are requested on a stream, which also carries the
//! response, so a request is never repeated while its response is arriving.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::MAX_UNANNOUNCED;
use super::respond::{MAX_IN_PACKETS, MAX_ON_STREAM};
use crate::swim::api::ExchangeId;
use crate::swim::gossip::direct::{fits_packet, send_user};
use crate::swim::shared::Shared;
use crate::swim::timers::Timer;
use crate::wire::compact::{Announcement, CompactMessage, MAX_FETCHED};
use crate::wire::message::{NodeName, StreamMessage};
use crate::wire::stream::MAX_USER_MESSAGE;

/// Maximum number of announced updates that wait to be fetched.
const MAX_WANTED: usize = 65_536;

/// Maximum number of announcers remembered for an update.
const MAX_ANNOUNCERS: usize = 4;

/// Maximum number of requests for an update, unless it is announced again afterwards.
const MAX_ATTEMPTS: u32 = 16;

/// The least time after which a request in a packet is repeated. On slow links, it is two round trips.
const MIN_RETRY: Duration = Duration::from_millis(25);

/// The least time between two sets of requests, so that the updates of a burst are requested together.
const BATCH_INTERVAL: Duration = Duration::from_millis(2);

/// Maximum number of open streams. Each goes to another member.
const MAX_STREAMS: usize = 8;

/// The time for a stream's round trips.
const STREAM_SETUP: Duration = Duration::from_secs(2);

/// The least speed of a stream, in bytes per second.
const STREAM_SPEED: u64 = 64 << 10;

/// An update that was announced, and has not arrived.
#[derive(Debug)]
struct Wanted {
    size: usize,
    /// The members to request it from, in that order.
    announcers: VecDeque<NodeName>,
    attempts: u32,
}

/// A request for one or more updates.
#[derive(Debug, Default)]
struct Request {
    ids: Vec<u64>,
    /// The total size of the updates.
    size: usize,
    largest: usize,
}

#[derive(Debug)]
struct OpenRequest {
    exchange: ExchangeId,
    to: NodeName,
    ids: Vec<u64>,
}

/// The wanted updates. Each is listed in exactly one place: `due`, `blocked`, `streams` or a [`Timer::RetryFetch`].
#[derive(Debug, Default)]
pub(crate) struct Fetches {
    wanted: BTreeMap<u64, Wanted>,
    /// The updates to request next.
    due: Vec<u64>,
    /// The updates that wait for a stream to end.
    blocked: Vec<u64>,
    streams: Vec<OpenRequest>,
    /// The earliest time for further requests.
    next_at: Option<Instant>,
    has_timer: bool,
}

impl Fetches {
    /// Handles a member's announcements.
    pub(crate) fn announced(
        &mut self,
        now: Instant,
        from: &NodeName,
        announcements: &[Announcement],
        shared: &mut Shared,
    ) {
        if !shared.admits_announcer(from) {
            return;
        }
        for Announcement { id, size } in announcements.iter().filter(|announced| !shared.seen.has(announced.id)) {
            let size = *size as usize;
            let is_full = self.wanted.len() >= MAX_WANTED;
            match self.wanted.entry(*id) {
                Entry::Occupied(wanted) => wanted.into_mut().add_announcer(from),
                Entry::Vacant(_) if is_full => shared.effects.stats.refuse_message("too_many_announcements"),
                Entry::Vacant(_) if size <= MAX_UNANNOUNCED || size > MAX_USER_MESSAGE => {
                    shared.effects.stats.refuse_message("announcement_invalid");
                }
                Entry::Vacant(vacant) => {
                    vacant.insert(Wanted { size, announcers: [from.clone()].into(), attempts: 0 });
                    self.due.push(*id);
                }
            }
        }
        self.request_soon(now, shared);
    }

    /// Handles [`Timer::RetryFetch`].
    pub(crate) fn retry_due(&mut self, now: Instant, ids: Vec<u64>, shared: &mut Shared) {
        self.due.extend(ids);
        self.request_soon(now, shared);
    }

    /// Handles [`Timer::Fetch`].
    pub(crate) fn batch_due(&mut self, now: Instant, shared: &mut Shared) {
        self.has_timer = false;
        self.request_soon(now, shared);
    }

    pub(crate) fn has_stream(&self, exchange: ExchangeId) -> bool {
        self.streams.iter().any(|open| open.exchange == exchange)
    }

    /// Ends a stream, after its updates have been recorded as seen. The other announcers are asked for the rest.
    pub(crate) fn stream_ended(&mut self, now: Instant, exchange: ExchangeId, shared: &mut Shared) {
        let Some(index) = self.streams.iter().position(|open| open.exchange == exchange) else { return };
        let OpenRequest { to, ids, .. } = self.streams.swap_remove(index);
        for id in &ids {
            if let Some(wanted) = self.wanted.get_mut(id) {
                wanted.announcers.retain(|announcer| *announcer != to);
            }
        }
        self.due.extend(ids);
        self.due.append(&mut self.blocked);
        self.request_soon(now, shared);
    }

    fn request_soon(&mut self, now: Instant, shared: &mut Shared) {
        if self.due.is_empty() || self.has_timer {
            return;
        }
        if self.next_at.is_none_or(|at| at <= now) {
            for (to, request) in self.group_due(shared) {
                self.next_at = Some(now + BATCH_INTERVAL);
                self.send(now, to, request, shared);
            }
        }
        if let Some(at) = self.next_at.filter(|_| !self.due.is_empty()) {
            shared.effects.timers.schedule(at, Timer::Fetch);
            self.has_timer = true;
        }
    }

    /// Assigns the due updates to their announcers. Forgets those that have arrived or cannot be fetched. Those that
    /// exceed a request stay due.
    fn group_due(&mut self, shared: &Shared) -> BTreeMap<NodeName, Request> {
        let mut requests = BTreeMap::<NodeName, Request>::new();
        for id in std::mem::take(&mut self.due) {
            let Some(wanted) = self.wanted.get(&id).filter(|wanted| wanted.is_fetchable() && !shared.seen.has(id))
            else {
                self.wanted.remove(&id);
                continue;
            };
            let is_free = |name: &&NodeName| self.streams.iter().all(|open| open.to != **name);
            let Some(announcer) = wanted.announcers.iter().find(is_free) else {
                self.blocked.push(id);
                continue;
            };
            let request = requests.entry(announcer.clone()).or_default();
            match request.has_room(wanted.size) {
                true => request.add(id, wanted.size),
                false => self.due.push(id),
            }
        }
        requests
    }

    fn send(&mut self, now: Instant, to: NodeName, request: Request, shared: &mut Shared) {
        let message = shared.compact(CompactMessage::Fetch(request.ids.clone()));
        let needs_stream = request.size > MAX_IN_PACKETS
            || shared.packets_use_connections
            || !fits_packet(request.largest.max(message.len()), shared);
        if needs_stream && self.streams.len() >= MAX_STREAMS {
            return self.blocked.extend(request.ids);
        }

        for id in &request.ids {
            if let Some(wanted) = self.wanted.get_mut(id) {
                wanted.record_request(&to);
            }
        }
        let exchange = if needs_stream { request.open_stream(&to, message.clone(), shared) } else { None };
        match exchange {
            Some(exchange) => self.streams.push(OpenRequest { exchange, to, ids: request.ids }),
            None => {
                send_user(&to, vec![message], shared);
                let retry = MIN_RETRY.max(shared.round_trip * 2);
                shared.effects.timers.schedule(now + retry, Timer::RetryFetch(request.ids));
            }
        }
    }
}

impl Wanted {
    /// Puts a new announcer first, because it has not been tried and is known to be running.
    fn add_announcer(&mut self, name: &NodeName) {
        if !self.announcers.contains(name) {
            self.announcers.truncate(MAX_ANNOUNCERS - 1);
            self.announcers.push_front(name.clone());
        }
    }

    fn record_request(&mut self, to: &NodeName) {
        self.attempts += 1;
        self.announcers.retain(|announcer| announcer != to);
        self.announcers.push_back(to.clone());
    }

    fn is_fetchable(&self) -> bool {
        self.attempts < MAX_ATTEMPTS && !self.announcers.is_empty()
    }
}

impl Request {
    fn has_room(&self, size: usize) -> bool {
        self.ids.is_empty() || (self.ids.len() < MAX_FETCHED && self.size + size <= MAX_ON_STREAM)
    }

    fn add(&mut self, id: u64, size: usize) {
        self.ids.push(id);
        self.size += size;
        self.largest = self.largest.max(size);
    }

    /// Sends the request on a stream. Returns `None` if the member is no longer known.
    fn open_stream(&self, to: &NodeName, message: Bytes, shared: &mut Shared) -> Option<ExchangeId> {
        let to = shared.members.get(to)?.destination()?;
        let transfer = Duration::from_millis(self.size as u64 * 1000 / STREAM_SPEED);
        let timeout = shared.config.stream_timeout.min(STREAM_SETUP + transfer);
        Some(shared.stream_request(to, &StreamMessage::User(message), timeout))
    }
}
