//! Checks the forwarding of gRPC, HTTP/2, trailers and TLS between real servers.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use annulus::config::{Config, RingConfig, StoreKind};
use annulus::routing::{ClientTls, RouteLayer};
use annulus::stores::memory::Memory;
use annulus::{Node, key_hash};
use annulus_testkit::certificates::{Authority, MemberFiles, in_days};
use axum::Router;
use axum::http::request::Parts;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{HandshakeKind, RootCertStore, ServerConfig};
use tonic::codegen::Service;
use tonic::server::{NamedService, StreamingService};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;

pub(super) type Layer = RouteLayer<fn(&Parts) -> Option<u32>>;

/// Starts an instance at `address` and a gateway that owns no keys. Returns the nodes and the gateway's layer.
pub(super) async fn owner_and_gateway(address: &str) -> ([Node; 2], Layer) {
    let memory = Memory::new();
    let start = async |id: &str, join: bool| {
        let ring = RingConfig::named("users").with(|ring| {
            ring.join = join;
            ring.replication_factor = 1;
        });
        let config = Config::builder(id).store(StoreKind::InMemory).address(address).ring_with(ring).build().unwrap();
        let node = Node::builder(config).memory_store(memory.clone()).start().await.unwrap();
        node.ring("users").unwrap().wait_for_instances(1).await.unwrap();
        node
    };
    let nodes = [start("owner", true).await, start("gateway", false).await];
    let layer = layer_of(&nodes[1]);
    (nodes, layer)
}

fn layer_of(node: &Node) -> Layer {
    Layer::new(node.ring("users").unwrap(), |request| Some(key_hash(request.uri.path())))
}

pub(super) async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[derive(Clone, PartialEq, prost::Message)]
struct Text {
    #[prost(string, tag = "1")]
    text: String,
}

fn text(text: &str) -> Text {
    Text { text: text.to_owned() }
}

/// A gRPC service that returns each message, prefixed with its own name. The message `fail` ends the call with an error.
#[derive(Clone)]
struct Echo(&'static str);

impl NamedService for Echo {
    const NAME: &'static str = "test.Echo";
}

impl Service<Request<tonic::body::Body>> for Echo {
    type Response = Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let replies = Replies(self.0);
        let mut grpc = tonic::server::Grpc::new(ProstCodec::<Text, Text>::default());
        Box::pin(async move { Ok(grpc.streaming(replies, request).await) })
    }
}

struct Replies(&'static str);

impl StreamingService<Text> for Replies {
    type Response = Text;
    type ResponseStream = BoxStream<'static, Result<Text, Status>>;
    type Future = Ready<Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Text>>) -> Self::Future {
        let name = self.0;
        let replies = request.into_inner().map(move |message| match message {
            Ok(message) if message.text == "fail" => Err(Status::aborted(name)),
            message => message.map(|message| text(&format!("{name}: {}", message.text))),
        });
        ready(Ok(tonic::Response::new(replies.boxed())))
    }
}

async fn unary(channel: &Channel, path: &'static str, message: &str) -> Result<String, (Code, String)> {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let path = PathAndQuery::from_static(path);
    let codec = ProstCodec::<Text, Text>::default();
    let response = client.unary(tonic::Request::new(text(message)), path, codec).await;
    response.map(|response| response.into_inner().text).map_err(|status| (status.code(), status.message().to_owned()))
}

#[tokio::test]
async fn tonic_service_works_behind_the_layer() {
    const SAY: &str = "/test.Echo/Say";
    let (owner_listener, owner_address) = listen().await;
    let (gateway_listener, gateway_address) = listen().await;
    let (nodes, gateway_layer) = owner_and_gateway(&owner_address).await;
    let serve = |layer: Layer, name: &'static str, listener: TcpListener| {
        let (stop, stopped) = oneshot::channel::<()>();
        let server = Server::builder().layer(layer).add_service(Echo(name));
        let stopped = async move { stopped.await.unwrap_or_default() };
        (stop, tokio::spawn(server.serve_with_incoming_shutdown(TcpIncoming::from(listener), stopped)))
    };
    let (stop_owner, owner) = serve(layer_of(&nodes[0]), "owner", owner_listener);
    let _gateway = serve(gateway_layer, "gateway", gateway_listener);
    let channel = Endpoint::from_shared(format!("http://{gateway_address}")).unwrap().connect().await.unwrap();

    assert_eq!(unary(&channel, SAY, "hello").await, Ok("owner: hello".to_owned()));
    let large = "x".repeat(1 << 20);
    assert!(unary(&channel, SAY, &large).await == Ok(format!("owner: {large}")));
    // The first status travels in the trailers, and the second in a response that consists only of headers.
    assert_eq!(unary(&channel, SAY, "fail").await, Err((Code::Aborted, "owner".to_owned())));
    assert_eq!(unary(&channel, "/test.Other/Say", "hello").await.unwrap_err().0, Code::Unimplemented);

    // Each reply arrives before the next message is sent, so neither direction is buffered.
    let (messages, mut queue) = mpsc::unbounded_channel::<Text>();
    let request = tonic::Request::new(stream::poll_fn(move |context| queue.poll_recv(context)));
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let call = client.streaming(request, PathAndQuery::from_static(SAY), ProstCodec::<Text, Text>::default());
    let mut replies = call.await.unwrap().into_inner();
    for message in ["one", "two"] {
        messages.send(text(message)).unwrap();
        assert_eq!(replies.message().await.unwrap(), Some(text(&format!("owner: {message}"))));
    }
    drop(messages);
    assert_eq!(replies.message().await.unwrap(), None);
    drop(replies);

    drop(stop_owner);
    owner.await.unwrap().unwrap();
    let (code, message) = unary(&channel, SAY, "hello").await.unwrap_err();
    assert!(code == Code::Unavailable && message.contains(&owner_address), "{code:?}: {message}");

    let _restarted = serve(layer_of(&nodes[0]), "restarted", TcpListener::bind(&owner_address).await.unwrap());
    assert_eq!(unary(&channel, SAY, "hello").await, Ok("restarted: hello".to_owned()));
}

/// Serves HTTP/1.1 and HTTP/2 over mutual TLS. Responses repeat the request's body and trailers. Returns the kind
/// of each handshake.
fn serve_mutual_tls(listener: TcpListener, authority: &Authority) -> mpsc::UnboundedReceiver<HandshakeKind> {
    let provider = Arc::new(annulus::internal::crypto_provider());
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build().unwrap();
    let (certificate, key) = authority.certificate(&["shop.internal"], in_days(1));
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let mut config = config.with_client_cert_verifier(clients).with_single_cert(chain, key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let app: Router = Router::new().fallback(|request: axum::extract::Request| async {
        let host = request.uri().host().or_else(|| request.headers().get("host")?.to_str().ok());
        let seen = format!("{:?} {}", request.version(), host.unwrap());
        Response::builder().header("x-seen", seen).header("trailer", "x-sum").body(request.into_body()).unwrap()
    });
    let (report, handshakes) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            let _ = report.send(stream.get_ref().1.handshake_kind().unwrap());
            let builder = auto::Builder::new(TokioExecutor::new());
            let service = TowerToHyperService::new(app.clone());
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service).into_owned());
        }
    });
    handshakes
}

/// Sends a request with a trailer through `layer`. Returns the response's status, `x-seen`, body and trailer.
async fn post(layer: Layer) -> (u16, String, String, String) {
    let mut trailers = HeaderMap::new();
    trailers.insert("x-sum", "42".parse().unwrap());
    let frames = [Frame::data(Bytes::from("data")), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
    let request = Request::post("/upload").header("host", "shop.example").header("te", "trailers");
    let request = request.header("trailer", "x-sum").body(StreamBody::new(stream::iter(frames))).unwrap();
    let mut app: Router = Router::new().fallback(|| async { "served by the gateway" }).layer(layer);
    let (head, body) = Service::call(&mut app, request).await.unwrap().into_parts();
    let body = body.collect().await.unwrap();
    let field =
        |fields: &HeaderMap, name: &str| fields.get(name).map_or("", |value| value.to_str().unwrap()).to_owned();
    let sum = body.trailers().map(|trailers| field(trailers, "x-sum")).unwrap_or_default();
    (head.status.as_u16(), field(&head.headers, "x-seen"), String::from_utf8(body.to_bytes().to_vec()).unwrap(), sum)
}

#[tokio::test]
async fn host_and_trailers_are_forwarded_over_mutual_tls_in_both_http_versions() {
    let (listener, address) = listen().await;
    let (_nodes, layer) = owner_and_gateway(&address).await;
    let authority = Authority::new("shop");
    let folder = tempfile::tempdir().unwrap();
    serve_mutual_tls(listener, &authority);
    let file = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name)
    };
    let (certificate, key) = authority.certificate(&["gateway"], in_days(1));
    let anonymous = ClientTls::new().ca_file(file("ca.pem", &authority.pem())).server_name("shop.internal");
    let tls = anonymous.clone().identity(file("own.pem", &certificate), file("own.key", &key));

    for (layer, version) in [(layer.clone(), "HTTP/1.1"), (layer.http2(), "HTTP/2.0")] {
        let with = |tls: &ClientTls| post(layer.clone().tls(tls).unwrap());
        assert_eq!(with(&tls).await, (200, format!("{version} shop.example"), "data".to_owned(), "42".to_owned()));

        let other_ca = tls.clone().ca_file(file("other.pem", &Authority::new("other").pem()));
        for wrong in [other_ca, tls.clone().server_name("bank.internal")] {
            let (status, _, reason, _) = with(&wrong).await;
            assert!(status == 502 && reason.contains("TLS handshake with"), "{status} {reason}");
        }
        assert_eq!(with(&anonymous).await.0, 502);
        assert_eq!(post(layer.clone()).await.0, 502, "the server rejects plaintext");

        let error = layer.tls(&tls.clone().ca_file(folder.path().join("missing.pem"))).unwrap_err();
        assert!(error.to_string().contains("missing.pem"), "{error}");
    }
}

#[tokio::test]
async fn a_renewed_connection_verifies_the_certificates_again() {
    let (listener, address) = listen().await;
    let (_nodes, layer) = owner_and_gateway(&address).await;
    let authority = Authority::new("shop");
    let mut handshakes = serve_mutual_tls(listener, &authority);
    let files = MemberFiles::of(&authority);
    let tls = ClientTls::new().ca_file(files.path("ca")).server_name("shop.internal");
    let layer = layer.http2().tls(&tls.identity(files.path("cert"), files.path("key"))).unwrap();
    let await_renewal = async || {
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_secs(15 * 60)).await;
        tokio::time::resume();
    };
    assert_eq!(post(layer.clone()).await.0, 200);
    assert_eq!(handshakes.try_recv(), Ok(HandshakeKind::Full));
    await_renewal().await;
    assert_eq!(post(layer.clone()).await.0, 200);
    assert_eq!(handshakes.try_recv(), Ok(HandshakeKind::Full));

    files.trust(&[&Authority::new("other")]);
    assert_eq!(post(layer.clone()).await.0, 200, "the connection is reused");
    await_renewal().await;
    let (status, _, reason, _) = post(layer).await;
    assert!(status == 502 && reason.contains("TLS handshake with"), "{status} {reason}");
}
