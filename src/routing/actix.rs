//! Implements actix-web's middleware traits for [`RouteLayer`] and [`ShardLayer`].

use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use ::http::header::{CONTENT_LENGTH, TRAILER, TRANSFER_ENCODING};
use ::http::request::Parts;
use ::http::{HeaderMap, Request, Response, Version};
use actix_web::body::{BodyStream, BoxBody, EitherBody, MessageBody, SizedStream};
use actix_web::dev::{Payload, Service, ServiceRequest, ServiceResponse, Transform};
use actix_web::error::ErrorBadRequest;
use actix_web::http::StatusCode;
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::mpsc;

use super::forward::{ForwardedBody, erase};
use super::shards::{Admission, TableRouter};
use super::{RouteLayer, Routed, Router, ShardLayer, ShardRouted};
use crate::sharding::{Location, ShardGuard};

/// The number of body chunks buffered between the server and the client, which may run on different threads.
const BUFFERED_CHUNKS: usize = 4;

impl<S, K, B> Transform<S, ServiceRequest> for RouteLayer<K>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = actix_web::Error>,
    S::Future: 'static,
    K: Fn(&Parts) -> Option<u32> + Clone,
    B: MessageBody + 'static,
{
    type Response = ServiceResponse<EitherBody<B>>;
    type Error = actix_web::Error;
    type Transform = Routed<S, K>;
    type InitError = ();
    type Future = Ready<Result<Self::Transform, ()>>;

    fn new_transform(&self, inner: S) -> Self::Future {
        // Each worker gets its own connection pool, so a blocking handler cannot stall other workers' connections.
        let router = Router { forwarder: self.router.forwarder.with_own_pool(), ..Router::clone(&self.router) };
        ready(Ok(Routed { inner, router: Arc::new(router), key: self.key.clone() }))
    }
}

impl<S, K, B> Service<ServiceRequest> for Routed<S, K>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = actix_web::Error>,
    S::Future: 'static,
    K: Fn(&Parts) -> Option<u32>,
    B: MessageBody + 'static,
{
    type Response = ServiceResponse<EitherBody<B>>;
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&self, mut request: ServiceRequest) -> Self::Future {
        let mut head = match head(request.request()) {
            Ok(head) => head,
            Err(error) => return Box::pin(ready(Err(ErrorBadRequest(error)))),
        };
        match self.router.destination((self.key)(&head), &mut head) {
            None => {
                let answer = self.inner.call(request);
                Box::pin(async move { Ok(answer.await?.map_into_left_body()) })
            }
            Some(away) => {
                let router = self.router.clone();
                let body = erase(PipedBody::from(request.take_payload(), &head));
                Box::pin(async move {
                    let answer = convert_response(router.respond(away, head, body).await);
                    Ok(request.into_response(answer).map_into_right_body())
                })
            }
        }
    }
}

impl<S, K, B> Transform<S, ServiceRequest> for ShardLayer<K>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = actix_web::Error> + 'static,
    K: Fn(&Parts) -> Option<u32> + Clone,
    B: MessageBody + 'static,
{
    type Response = ServiceResponse<EitherBody<B>>;
    type Error = actix_web::Error;
    type Transform = ShardRouted<Rc<S>, K>;
    type InitError = ();
    type Future = Ready<Result<Self::Transform, ()>>;

    fn new_transform(&self, inner: S) -> Self::Future {
        let mut router = TableRouter::clone(&self.router);
        router.forwarder = router.forwarder.with_own_pool();
        ready(Ok(ShardRouted { inner: Rc::new(inner), router: Arc::new(router), key: self.key.clone() }))
    }
}

impl<S, K, B> Service<ServiceRequest> for ShardRouted<Rc<S>, K>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = actix_web::Error> + 'static,
    K: Fn(&Parts) -> Option<u32>,
    B: MessageBody + 'static,
{
    type Response = ServiceResponse<EitherBody<B>>;
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        S::poll_ready(&self.inner, context)
    }

    fn call(&self, mut request: ServiceRequest) -> Self::Future {
        let mut head = match head(request.request()) {
            Ok(head) => head,
            Err(error) => return Box::pin(ready(Err(ErrorBadRequest(error)))),
        };
        let key = match self.router.admit((self.key)(&head), &mut head) {
            Admission::Refused(refusal) => {
                let response = convert_response(self.router.refuse(refusal, &head));
                return Box::pin(ready(Ok(request.into_response(response).map_into_right_body())));
            }
            Admission::Local(guard) => return serve(&*self.inner, guard, request),
            Admission::Elsewhere(key) => key,
        };
        let router = self.router.clone();
        let inner = self.inner.clone();
        Box::pin(async move {
            let response = match router.locate(key, &mut head).await {
                Ok(Location::Local(guard)) => return serve(&*inner, Some(guard), request).await,
                Ok(Location::Remote(owner)) => {
                    let body = erase(PipedBody::from(request.take_payload(), &head));
                    router.respond(key, owner, head, body).await
                }
                Err(refusal) => router.refuse(refusal, &head),
            };
            Ok(request.into_response(convert_response(response)).map_into_right_body())
        })
    }
}

/// Calls the inner service. Holds `guard`, which keeps the shard running, until the service has responded.
fn serve<S, B>(
    inner: &S,
    guard: Option<ShardGuard>,
    request: ServiceRequest,
) -> LocalBoxFuture<'static, Result<ServiceResponse<EitherBody<B>>, actix_web::Error>>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = actix_web::Error>,
    S::Future: 'static,
    B: MessageBody + 'static,
{
    if let Some(guard) = &guard {
        request.extensions_mut().insert(guard.clone());
    }
    let response = inner.call(request);
    Box::pin(async move {
        let response = response.await?;
        // Remove the request's copy of the guard too. The response keeps the request alive, and a streamed response
        // could otherwise hold the shard for a long time.
        response.request().extensions_mut().remove::<ShardGuard>();
        drop(guard);
        Ok(response.map_into_left_body())
    })
}

/// Converts a request head. actix-web and hyper use incompatible versions of the `http` crate.
fn head(request: &HttpRequest) -> Result<Parts, ::http::Error> {
    let mut head = Request::builder().method(request.method().as_str()).uri(request.uri().to_string());
    if request.version() == actix_web::http::Version::HTTP_2 {
        head = head.version(Version::HTTP_2);
    }
    for (name, value) in request.headers() {
        head = head.header(name.as_str(), value.as_bytes());
    }
    Ok(head.body(())?.into_parts().0)
}

fn convert_response(answer: Response<ForwardedBody>) -> HttpResponse<BoxBody> {
    let (head, body) = answer.into_parts();
    let status = StatusCode::from_u16(head.status.as_u16()).unwrap_or(StatusCode::BAD_GATEWAY);
    let mut response = HttpResponse::build(status);
    // Drop the `Trailer` header, which announces trailers, because actix-web cannot send them.
    for (name, value) in head.headers.iter().filter(|(name, _)| **name != TRAILER) {
        response.append_header((name.as_str(), value.as_bytes()));
    }
    // Prefer `Content-Length` to the body's size hint: a HEAD response has no body, but reports the length that a GET
    // would return.
    let length = length(&head.headers).or(body.size_hint().exact().filter(|length| *length > 0));
    let parts = body.into_data_stream().map(|part| part.map_err(io::Error::other));
    match length {
        Some(length) => response.body(SizedStream::new(length, parts)),
        None => response.body(BodyStream::new(parts)),
    }
}

/// A request body that is read on its connection's thread and passed through a channel to a client on any thread.
struct PipedBody {
    parts: mpsc::Receiver<io::Result<Bytes>>,
    length: Option<u64>,
}

impl PipedBody {
    fn from(mut payload: Payload, head: &Parts) -> Self {
        let (sender, parts) = mpsc::channel(BUFFERED_CHUNKS);
        // An HTTP/1 request has a body only if it has `Content-Length` or `Transfer-Encoding` (RFC 9112 §6.3). An
        // HTTP/2 request can have a body without either header.
        let may_have = match head.version {
            Version::HTTP_2 => !head.method.is_safe(),
            _ => head.headers.contains_key(TRANSFER_ENCODING),
        };
        let length = length(&head.headers).or((!may_have).then_some(0));
        if length != Some(0) {
            actix_web::rt::spawn(async move {
                while let Some(part) = payload.next().await {
                    let is_broken = part.is_err();
                    if sender.send(part.map_err(io::Error::other)).await.is_err() || is_broken {
                        break;
                    }
                }
            });
        }
        Self { parts, length }
    }
}

fn length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

impl Body for PipedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.parts.poll_recv(context).map(|part| Some(part?.map(Frame::data)))
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
