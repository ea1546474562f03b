//! Carries the requests and responses of value transfers on streams.

use annulus_core::kv::gossip::transfer::{Envelope, Outgoing, Response};
use annulus_core::swim::Trailer;
use annulus_core::wire::compact::is_compact;
use annulus_core::wire::message::{NodeName, PushNode, PushPull};
use annulus_core::wire::{Compression, Label, PacketOptions, StreamMessage, encode_reply, encode_request};
use bytes::Bytes;

use super::TransportShared;
use crate::actors::membership::shared::MembershipShared;
use crate::actors::protocol::{OpenStream, TransferRequest};

/// Sends a request to a member, and returns its response or the reason for the failure.
pub(crate) async fn send(membership: &MembershipShared, request: Outgoing) -> Result<Envelope<Response>, String> {
    let members = membership.members.load_full();
    let member = |name: &NodeName| members.list.iter().find(|member| member.name == *name);
    let to = member(&request.to).and_then(|member| member.socket_addr()).ok_or("its address is unknown")?;

    let message = match &request.message {
        Some(message) => StreamMessage::User(message.encode()),
        None => {
            let local = member(&membership.local.name).ok_or("this node is not a member yet")?;
            // A joining node that lists only itself is recognized as an Annulus node, and gets all value types.
            let nodes = vec![local.to_push_node()];
            StreamMessage::PushPull(PushPull { join: true, nodes, ..PushPull::default() })
        }
    };
    let options = for_pages(&membership.wire.options());
    let bytes = encode_request(&message, &options, &mut membership.env.rng());
    let stream = OpenStream { to, bytes, expect_reply: true, timeout: membership.config.stream_timeout };
    let reply = membership.streams.send(stream).await.map_err(|error| error.to_string())?;

    let check_label = |label: &Label| match options.accepts(label) {
        true => Ok(()),
        false => Err(format!("the peer has a different label, {label}")),
    };
    match reply.map_err(|error| error.to_string())? {
        Some(StreamMessage::User(bytes)) if request.message.is_some() => {
            let response = Envelope::<Response>::decode(bytes).map_err(|error| error.to_string())?;
            check_label(&Label::new(&response.header.label).map_err(|error| error.to_string())?)?;
            Ok(response)
        }
        Some(StreamMessage::PushPull(state)) if request.message.is_none() => {
            state.label.as_ref().map_or(Ok(()), check_label)?;
            check_state(&state, &request)?;
            Ok(Envelope { header: Response::default(), pairs: state.user_state })
        }
        Some(StreamMessage::Error(error)) => Err(format!("the peer rejected the request: {error}")),
        _ => Err("the response has the wrong type".to_owned()),
    }
}

/// Checks that a push/pull came from an older member that was able to send its state.
fn check_state(state: &PushPull, request: &Outgoing) -> Result<(), &'static str> {
    let is_older = |node: &PushNode| !Trailer::of(&node.meta).is_some_and(|trailer| trailer.pages);
    if !state.nodes.iter().any(|node| node.name == request.to && is_older(node)) {
        return Err("the member has been replaced");
    }
    if is_compact(&state.user_state) { Err("the member is busy with too many joins") } else { Ok(()) }
}

/// Passes a peer's request to the store, and returns the encoded response. `label` is the request's.
pub(super) async fn respond(shared: &TransportShared, label: &Label, request: Bytes) -> Option<Bytes> {
    let request = Envelope::decode(request).inspect_err(|_| shared.streams.refuse("transfer_invalid")).ok()?;
    let mut response = shared.transfers.send(TransferRequest(request)).await.ok()??;

    let options = for_pages(&shared.wire.options());
    response.header.label = options.label.as_bytes().to_vec();
    Some(encode_reply(&StreamMessage::User(response.encode()), &options, label, &mut shared.env.rng()))
}

/// Replaces LZW, which is too slow for pages. Every Annulus node reads Snappy.
fn for_pages(options: &PacketOptions) -> PacketOptions {
    match options.compression {
        Compression::Lzw => PacketOptions { compression: Compression::Snappy, ..options.clone() },
        _ => options.clone(),
    }
}
