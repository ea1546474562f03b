//! Carries the requests and responses of value transfers on streams.

use annulus_core::kv::gossip::transfer::{Envelope, Outgoing, Response};
use annulus_core::wire::{
    Compression, Label, PacketOptions, StreamMessage, encode_reply, encode_request, tagged_request,
};
use bytes::Bytes;

use super::TransportShared;
use crate::actors::membership::shared::MembershipShared;
use crate::actors::protocol::{OpenStream, TransferRequest};

/// Sends a request to a member, and returns its response or the reason for the failure.
pub(crate) async fn send(membership: &MembershipShared, request: Outgoing) -> Result<Envelope<Response>, String> {
    let members = membership.members.load_full();
    let member = members.list.iter().find(|member| member.name == request.to);
    let to = member.and_then(|member| member.socket_addr()).ok_or("its address is unknown")?;
    let tag = member.and_then(|member| member.tag());

    let message = StreamMessage::User(request.message.encode());
    let options = for_pages(&membership.wire.options());
    let bytes = tagged_request(encode_request(&message, &options, &mut membership.env.rng()), tag);
    let stream = OpenStream { to, bytes, expect_reply: true, timeout: membership.config.stream_timeout };
    let reply = membership.streams.send(stream).await.map_err(|error| error.to_string())?;

    match reply.map_err(|error| error.to_string())? {
        Some(StreamMessage::User(bytes)) => {
            let response = Envelope::<Response>::decode(bytes).map_err(|error| error.to_string())?;
            let label = Label::new(&response.header.label).map_err(|error| error.to_string())?;
            if options.accepts(&label) { Ok(response) } else { Err(format!("the peer has a different label, {label}")) }
        }
        Some(StreamMessage::Error(error)) => Err(format!("the peer rejected the request: {error}")),
        _ => Err("the response has the wrong type".to_owned()),
    }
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
