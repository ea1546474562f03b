//! Length-delimited frames on one connection, with no serialisation and no actor. Queued frames share a write.

use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio_util::bytes::{Bytes, BytesMut};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

pub(crate) async fn serve() -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        let (reader, writer) = socket.split();
        let frames = FramedRead::new(reader, LengthDelimitedCodec::new()).map_ok(BytesMut::freeze);
        frames.forward(FramedWrite::new(writer, LengthDelimitedCodec::new())).await
    });
    Ok(address)
}

pub(crate) async fn call(address: &str) -> Result<Value> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let (reader, writer) = socket.into_split();
    let (messages, mut unsent) = mpsc::unbounded_channel::<Bytes>();
    let (callers, mut waiting) = mpsc::unbounded_channel::<oneshot::Sender<BytesMut>>();
    let unsent = stream::poll_fn(move |context| unsent.poll_recv(context)).map(Ok);
    tokio::spawn(unsent.forward(FramedWrite::new(writer, LengthDelimitedCodec::new())));
    tokio::spawn(async move {
        let mut replies = FramedRead::new(reader, LengthDelimitedCodec::new());
        while let Some(reply) = replies.try_next().await? {
            waiting.try_recv()?.send(reply).ok().context("the caller has gone")?;
        }
        anyhow::Ok(())
    });
    crate::load::measure((callers, messages), |(callers, messages), message| async move {
        let (caller, reply) = oneshot::channel();
        callers.send(caller)?;
        messages.send(message.into())?;
        Ok(String::from_utf8(reply.await?.to_vec())?)
    })
    .await
}
