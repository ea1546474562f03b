//! Reads a node's stream of server-sent events.

use annulus::internal::KEEP_ALIVE;
use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{Download, MAX_LINE, envelope};
use crate::output::escape;

/// The number of missing keep-alives after which a node counts as gone.
const MAX_MISSED: u32 = 3;

/// The items of a stream of server-sent events.
pub(crate) struct Events<'a> {
    body: Download<'a>,
    buffer: Vec<u8>,
}

impl<'a> Events<'a> {
    pub(super) const fn new(body: Download<'a>) -> Self {
        Self { body, buffer: Vec::new() }
    }

    /// Waits for the next event. Fails if the node ends the stream or stops sending keep-alives.
    pub(crate) async fn next<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.buffer.get(searched..).and_then(|new| new.iter().position(|byte| *byte == b'\n')) {
                let line: Vec<u8> = self.buffer.drain(..=searched + end).collect();
                searched = 0;
                // Comments and empty lines are only keep-alives.
                if let Some(data) = line.strip_prefix(b"data: ") {
                    return envelope::parse(data)
                        .and_then(T::deserialize)
                        .context("cannot parse an event from the node");
                }
                continue;
            }
            searched = self.buffer.len();
            if searched > MAX_LINE {
                bail!("the node sent an event larger than 128 MiB");
            }
            let chunk = self.chunk().await?;
            self.buffer.extend_from_slice(&chunk);
        }
    }

    async fn chunk(&mut self) -> Result<Bytes> {
        let Download { client, response } = &mut self.body;
        // A single, longer timeout would also expire while this process is suspended.
        for _ in 0..MAX_MISSED {
            if let Ok(chunk) = timeout(KEEP_ALIVE, response.chunk()).await {
                let chunk = chunk.map_err(|error| client.explain(&error.into()))?;
                return chunk.context("the node ended the stream; it is shutting down");
            }
        }
        bail!(
            "the node at {} has been silent for {}, so changes may be missing. Check the node and the network, or use \
             another node",
            escape(client.url()),
            humantime::format_duration(KEEP_ALIVE * MAX_MISSED)
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::client::{Client, Endpoint};

    #[tokio::test]
    async fn a_stream_lasts_while_keep_alives_arrive_and_fails_without_them() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let client = Client { endpoint: Endpoint::new("--node", &url, None).unwrap(), url, token: None, header: None };
        let accept = async {
            let mut socket = listener.accept().await.unwrap().0;
            socket.set_nodelay(true).unwrap();
            BufReader::new(&mut socket).read_line(&mut String::new()).await.unwrap();
            socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            socket
        };
        let (events, mut socket) = tokio::join!(client.stream("/"), accept);
        let mut events = events.unwrap();

        tokio::time::pause();
        let send = async {
            for _ in 0..10 {
                socket.write_all(b": still here\n\n").await.unwrap();
                tokio::time::sleep(KEEP_ALIVE).await;
            }
            socket.write_all(b"data: 7\n\n").await.unwrap();
        };
        let (event, ()) = tokio::join!(events.next::<u8>(), send);
        assert_eq!(event.unwrap(), 7);

        let error = timeout(KEEP_ALIVE * 4, events.next::<u8>()).await.unwrap().unwrap_err();
        assert!(error.to_string().contains("silent for 45s"), "{error}");
    }
}
