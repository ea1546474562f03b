//! An echo actor in `ractor_cluster`, without TLS.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::Result;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, pg};
use ractor_cluster::{NodeServer, NodeServerMessage, RactorClusterMessage, client_connect};
use serde_json::Value;

const GROUP: &str = "echo";

struct Echo;

#[derive(RactorClusterMessage)]
enum Request {
    #[rpc]
    Say(String, RpcReplyPort<String>),
}

impl Actor for Echo {
    type Msg = Request;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Request>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(&self, _: ActorRef<Request>, request: Request, (): &mut ()) -> Result<(), ActorProcessingErr> {
        let Request::Say(text, reply) = request;
        Ok(reply.send(text)?)
    }
}

async fn node(name: &str) -> Result<(ActorRef<NodeServerMessage>, SocketAddr)> {
    let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
    let server = NodeServer::new(address.port(), "bench".into(), name.into(), "localhost".into(), None, None);
    Ok((Actor::spawn(None, server.with_listen_addr(address.ip()), ()).await?.0, address))
}

pub(crate) async fn serve() -> Result<String> {
    let (_, address) = node("server").await?;
    pg::join(GROUP.into(), vec![Actor::spawn(None, Echo, ()).await?.0.get_cell()]);
    Ok(address.to_string())
}

pub(crate) async fn call(address: &str) -> Result<Value> {
    client_connect(&node("client").await?.0, address).await?;
    let echo: ActorRef<Request> = loop {
        match pg::get_members(&GROUP.to_owned()).pop() {
            Some(member) => break member.into(),
            None => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    crate::load::measure(echo, |echo, text| async move {
        ractor::call!(echo, Request::Say, text).map_err(|error| anyhow::anyhow!("{error}"))
    })
    .await
}
