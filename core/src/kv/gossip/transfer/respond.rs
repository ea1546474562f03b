//! Responds to the requests of peers.

use bytes::Bytes;

use super::Transfers;
use super::message::{Delivered, Envelope, MAX_SCOPES, Page, Receipt, Request, Response};
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::report::{Report, Standing, Summary, Unloaded};

impl Transfers {
    /// Responds to a peer's request, whose pairs have been merged.
    pub fn respond(&mut self, now: Now, store: &mut GossipStore, request: &Request) -> Envelope<Response> {
        store.repair().update_digests();
        let reports = request.scopes.iter().take(MAX_SCOPES).map(|scope| self.report(now, store, scope)).collect();
        if let Some(delivered) = &request.delivered {
            self.delivered(store, delivered);
        }
        let receipts = request.deliveries.iter().take(MAX_SCOPES).map(|one| self.delivered(store, one)).collect();

        let standing = |scope: &Scope| match scope.local(&store.codecs) {
            Some(local) => self.replicas.get(&local).map_or(Standing::CatchingUp, |replica| replica.local.standing),
            None => Standing::Unregistered,
        };
        let process = Some(self.started);
        let summary = |scope| Summary {
            standing: standing(scope).into(),
            leaving: self.leaving,
            process,
            ..store.summary(scope)
        };

        let summaries = request.scopes.iter().take(MAX_SCOPES).map(summary).collect();
        let mut response =
            Envelope { header: Response { summaries, reports, receipts, ..Response::default() }, pairs: Bytes::new() };
        response.header.doubts = request.share_doubts(store);
        response.header.uncovered =
            request.coverage.as_ref().and_then(|coverage| coverage.first_uncovered(&store.codecs, &store.contents));
        let (scope, page, has_more) = match (&request.page, &request.outlines) {
            (Some(request), _) => {
                let page = store.page(request);
                let has_more = page.header.last.is_some() || !page.header.deferred.is_empty();
                (&request.scope, page, has_more)
            }
            (None, Some(request)) => {
                let page = store.page_of_entries(now.mono, request);
                let finished = page.header.compared.iter().filter(|wanted| wanted.symbols.is_none()).count();
                (&request.scope, page, request.has_more || finished < request.outlines.len())
            }
            (None, None) => return response,
        };
        response.header.page = Some(Page { standing: standing(scope).into(), process, ..page.header });
        response.pairs = page.pairs;
        if let Some(replica) = scope.local(&store.codecs).and_then(|scope| self.replicas.get_mut(&scope)) {
            replica.served_at = has_more.then_some(now.mono);
        }
        response
    }

    /// Returns the report on a peer's scope.
    fn report(&mut self, now: Now, store: &GossipStore, scope: &Scope) -> Report {
        let Some(local) = scope.local(&store.codecs) else { return Report::default() };
        match self.replicas.get_mut(&local) {
            Some(replica) => replica.local.report(now, store, scope, self.disk.as_ref()),
            None => Report { unloaded: self.disk.as_ref().map(|_| Unloaded::default()), ..Report::default() },
        }
    }

    fn delivered(&mut self, store: &GossipStore, delivered: &Delivered) -> Receipt {
        // A node that is catching up has restarted since it had the keys.
        let Some(replica) = self.replicas.get_mut(&delivered.scope).filter(|replica| replica.local.is_served()) else {
            return Receipt::default();
        };
        self.has_input = true;
        if delivered.rejected != store.contents.rejected() {
            replica.local.missed_round();
            return Receipt::default();
        }
        replica.local.received_all(&delivered.lineage);
        if delivered.is_checked {
            replica.local.adopt_check(&delivered.lineage, &self.name, self.disk.as_ref());
        }
        Receipt { is_accepted: true, roster: replica.local.lineage.roster_version() }
    }
}
