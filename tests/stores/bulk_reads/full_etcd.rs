//! A proxy that makes etcd behave like an old version that is over its space quota.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use annulus_testkit::servers::etcd::Etcd;
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::net::TcpListener;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::transport::Channel;

/// Rejects all transactions, and forwards other requests. Ends with the runtime.
pub(super) struct FullEtcd {
    pub(super) host: String,
    requests: Arc<AtomicUsize>,
}

impl FullEtcd {
    pub(super) async fn start(etcd: &Etcd) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Self { host: listener.local_addr().unwrap().to_string(), requests: Arc::default() };
        let upstream = Channel::from_shared(format!("http://{}", etcd.host())).unwrap().connect_lazy();
        let requests = proxy.requests.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            requests.fetch_add(1, Ordering::Relaxed);
            let mut upstream = upstream.clone();
            async move {
                if request.uri().path().ends_with("/Txn") {
                    return Ok(Status::resource_exhausted("etcdserver: mvcc: database space exceeded").into_http());
                }
                poll_fn(|context| upstream.poll_ready(context)).await?;
                upstream.call(request.map(Body::new)).await
            }
        });

        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                let server = auto::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(socket), service.clone()).into_owned());
            }
        });
        proxy
    }

    pub(super) fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }
}
