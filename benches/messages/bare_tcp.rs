//! Echoes of length-delimited frames, with no ring, serialisation, deadline or actor. Queued frames share a write.

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

use crate::load;

const BUFFER_BYTES: usize = 16 << 10;

/// Returns the bytes of one connection to their sender.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn serve() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", json!(listener.local_addr()?));
    let (mut socket, _) = listener.accept().await?;
    socket.set_nodelay(true)?;
    let (reader, mut writer) = socket.split();
    tokio::io::copy_buf(&mut BufReader::with_capacity(BUFFER_BYTES, reader), &mut writer).await?;
    Ok(())
}

/// Sends each message to all servers, and waits for all replies.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn call(addresses: &[&str]) -> Result<()> {
    let mut clients = Vec::new();
    for address in addresses {
        clients.push(Client::connect(address).await?);
    }
    let measured = load::measure(clients, |clients, text| async move {
        let replies = clients.iter().map(|client| client.send(text.clone())).collect::<Result<Vec<_>>>()?;
        for reply in replies {
            ensure!(reply.await? == text.as_bytes(), "the reply differs from the message");
        }
        Ok(text)
    });
    println!("{}", measured.await?);
    Ok(())
}

type Caller = oneshot::Sender<Vec<u8>>;

struct Client {
    messages: mpsc::UnboundedSender<String>,
    callers: mpsc::UnboundedSender<Caller>,
}

impl Client {
    async fn connect(address: &str) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (reader, writer) = socket.into_split();
        let (messages, unsent) = mpsc::unbounded_channel();
        let (callers, waiting) = mpsc::unbounded_channel();
        tokio::spawn(write_frames(writer, unsent));
        tokio::spawn(read_frames(reader, waiting));
        Ok(Self { messages, callers })
    }

    fn send(&self, message: String) -> Result<oneshot::Receiver<Vec<u8>>> {
        let (caller, reply) = oneshot::channel();
        self.callers.send(caller)?;
        self.messages.send(message)?;
        Ok(reply)
    }
}

async fn write_frames(mut writer: OwnedWriteHalf, mut unsent: mpsc::UnboundedReceiver<String>) -> Result<()> {
    let mut messages = Vec::new();
    let mut frames = Vec::new();
    while unsent.recv_many(&mut messages, usize::MAX).await > 0 {
        for message in messages.drain(..) {
            frames.extend((message.len() as u32).to_be_bytes());
            frames.extend(message.as_bytes());
        }
        writer.write_all(&frames).await?;
        frames.clear();
    }
    Ok(())
}

async fn read_frames(reader: OwnedReadHalf, mut waiting: mpsc::UnboundedReceiver<Caller>) -> Result<()> {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    loop {
        let mut reply = vec![0; reader.read_u32().await? as usize];
        reader.read_exact(&mut reply).await?;
        waiting.try_recv()?.send(reply).ok().context("the caller has gone")?;
    }
}
