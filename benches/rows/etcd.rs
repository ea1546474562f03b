//! A client of etcd's gRPC API. The messages have only the fields that it uses.

use std::net::SocketAddr;

use annulus_testkit::measure::fleet::WAIT_TIMEOUT;
use anyhow::Result;
use prost::Message;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::fleet::Pair;
use crate::load::Client;

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    request_put: Option<PutRequest>,
}

/// Without the field `serializable`, a read is linearizable.
#[derive(Message)]
struct RangeRequest {
    #[prost(string, tag = "1")]
    key: String,
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "5")]
    value: String,
}

/// Clones share one connection.
#[derive(Clone)]
pub(crate) struct EtcdClient(Grpc<Channel>);

impl EtcdClient {
    pub(crate) async fn connect(server: SocketAddr) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{server}"))?.timeout(WAIT_TIMEOUT);
        Ok(Self(Grpc::new(endpoint.connect().await?)))
    }
}

impl Client for EtcdClient {
    async fn write(&mut self, key: String, value: String) -> Result<()> {
        let request = Request::new(PutRequest { key, value });
        let path = "/etcdserverpb.KV/Put".parse()?;
        self.0.ready().await?;
        self.0.unary(request, path, ProstCodec::<PutRequest, ()>::default()).await?;
        Ok(())
    }

    async fn write_all(&mut self, pairs: Vec<Pair>) -> Result<()> {
        let put = |Pair { key, value }| RequestOp { request_put: Some(PutRequest { key, value }) };
        let request = Request::new(TxnRequest { success: pairs.into_iter().map(put).collect() });
        let path = "/etcdserverpb.KV/Txn".parse()?;
        self.0.ready().await?;
        self.0.unary(request, path, ProstCodec::<TxnRequest, ()>::default()).await?;
        Ok(())
    }

    async fn read(&mut self, key: String) -> Result<Option<String>> {
        let request = Request::new(RangeRequest { key });
        let path = "/etcdserverpb.KV/Range".parse()?;
        self.0.ready().await?;
        let response = self.0.unary(request, path, ProstCodec::<RangeRequest, RangeResponse>::default()).await?;
        Ok(response.into_inner().kvs.pop().map(|found| found.value))
    }
}
