//! The membership actor's request handlers.

use actix::{Context, Handler};
use annulus_core::swim::MAX_APPLICATION_META;
use annulus_core::swim::{ExchangeId, Input, UnconfirmedLeave};
use annulus_core::wire::StreamMessage;

use super::{INBOUND, Membership};
use crate::actors::protocol::keys::{KeyChangeError, LabelCheck};
use crate::actors::protocol::metadata::MetaError;
use crate::actors::protocol::{
    ChangeKeys, CheckLabel, CheckLeave, DropTransferred, GossipNow, JoinOutcome, JoinSeeds, LeaveCluster, Reconnect,
    SetMeta, SetSeeds, StreamRequest,
};
use crate::actors::supervision::ask::{Deferred, deferred};

/// Maximum concurrent label checks. Each one pings every member.
const MAX_CHECKS: usize = 4;

impl Handler<StreamRequest> for Membership {
    type Result = Deferred<Option<bytes::Bytes>>;

    fn handle(&mut self, request: StreamRequest, ctx: &mut Context<Self>) -> Self::Result {
        let (id, answer) = self.inbound.register();
        let exchange = ExchangeId(INBOUND | id);
        let StreamRequest { from, label, message, is_for_another } = request;
        let input = match message {
            StreamMessage::Ping(ping) if is_for_another => Input::PingForAnother { exchange, label, ping },
            message => Input::StreamRequest { exchange, from, label, message },
        };
        self.input(input, ctx);
        // Drop pending requests whose streams have stopped waiting.
        self.inbound.remove_abandoned();
        answer
    }
}

impl Handler<JoinSeeds> for Membership {
    type Result = Deferred<JoinOutcome>;

    fn handle(&mut self, JoinSeeds { seeds, enough }: JoinSeeds, ctx: &mut Context<Self>) -> Self::Result {
        let (id, outcome) = self.joins.register();
        let join = match enough {
            Some(enough) => Input::FirstJoin { id, seeds, enough },
            None => Input::Join { id, seeds },
        };
        self.input(join, ctx);
        outcome
    }
}

impl Handler<Reconnect> for Membership {
    type Result = Deferred<JoinOutcome>;

    fn handle(&mut self, _: Reconnect, ctx: &mut Context<Self>) -> Self::Result {
        let (id, outcome) = self.joins.register();
        self.input(Input::Reconnect { id }, ctx);
        outcome
    }
}

impl Handler<SetSeeds> for Membership {
    type Result = ();

    fn handle(&mut self, SetSeeds(seeds): SetSeeds, ctx: &mut Context<Self>) {
        self.shared.seeds.lock().clone_from(&seeds);
        self.input(Input::SetSeeds(seeds), ctx);
        self.report_members();
    }
}

impl Handler<LeaveCluster> for Membership {
    type Result = Deferred<bool>;

    fn handle(&mut self, _: LeaveCluster, ctx: &mut Context<Self>) -> Self::Result {
        let (left, answer) = deferred();
        self.leaving.push(left);
        self.shared.leaving.cancel();
        self.input(Input::Leave, ctx);
        answer
    }
}

impl Handler<CheckLeave> for Membership {
    type Result = Deferred<Result<(), UnconfirmedLeave>>;

    fn handle(&mut self, CheckLeave(terms): CheckLeave, ctx: &mut Context<Self>) -> Self::Result {
        let (checked, answer) = deferred();
        self.leave_check = Some(checked);
        self.input(Input::CheckLeave(Box::new(terms)), ctx);
        answer
    }
}

impl Handler<GossipNow> for Membership {
    type Result = usize;

    fn handle(&mut self, _: GossipNow, ctx: &mut Context<Self>) -> usize {
        self.input(Input::GossipBeforeLeave, ctx);
        self.swim.queued_own_broadcasts()
    }
}

impl Handler<DropTransferred> for Membership {
    type Result = ();

    fn handle(&mut self, DropTransferred(is_transferred): DropTransferred, _: &mut Context<Self>) {
        self.swim.drop_transferred(is_transferred);
    }
}

impl Handler<ChangeKeys> for Membership {
    type Result = Result<(), KeyChangeError>;

    fn handle(&mut self, change: ChangeKeys, ctx: &mut Context<Self>) -> Self::Result {
        let keyring = self.shared.wire.change_keys(&change)?;
        self.input(Input::SetKeyring(keyring), ctx);
        Ok(())
    }
}

impl Handler<CheckLabel> for Membership {
    type Result = Deferred<Result<LabelCheck, String>>;

    fn handle(&mut self, CheckLabel(label): CheckLabel, ctx: &mut Context<Self>) -> Self::Result {
        if self.checks.len() >= MAX_CHECKS {
            return Deferred::ready(Err(format!("{MAX_CHECKS} label checks are already running; try again later")));
        }
        let (id, answer) = self.checks.register();
        self.input(Input::CheckLabel { id, label }, ctx);
        answer
    }
}

impl Handler<SetMeta> for Membership {
    type Result = Result<(), MetaError>;

    fn handle(&mut self, change: SetMeta, ctx: &mut Context<Self>) -> Self::Result {
        if let SetMeta::Application(meta) = &change
            && meta.len() > MAX_APPLICATION_META
        {
            return Err(MetaError::TooLong { len: meta.len() });
        }
        if self.swim.has_left() {
            return Err(MetaError::Closed);
        }
        if matches!(change, SetMeta::CentralPrimary(true)) {
            self.shared.seed_tracker.reads_other_store();
            self.shared.report_seeds();
        }
        let meta = {
            let mut local_meta = self.shared.local_meta.lock();
            match change {
                SetMeta::Application(meta) => local_meta.application = meta,
                SetMeta::Durable(durable) => local_meta.trailer.durable = Some(durable),
                SetMeta::Api(api) => local_meta.trailer.api = api,
                SetMeta::Mirroring(mirroring) => local_meta.trailer.mirroring = Some(mirroring),
                SetMeta::MayLackValues(may_lack) => local_meta.trailer.may_lack_values = may_lack,
                SetMeta::CentralPrimary(is_central) => {
                    local_meta.trailer.removals.iter_mut().for_each(|window| window.central_primary = is_central);
                }
                SetMeta::DeleteHorizon(horizon) => {
                    local_meta.trailer.removals.iter_mut().for_each(|window| window.delete_horizon = horizon);
                }
            }
            local_meta.trailer.around(&local_meta.application)
        };
        // This call also publishes the metadata, so that a core restored after a crash announces the new metadata too.
        self.input(Input::UpdateMeta(meta), ctx);
        Ok(())
    }
}
