//! Serves a node's pages and API from an application's actix-web server.
//!
//! Requires the feature `actix-web`.

use std::io;
use std::net::IpAddr;

use ::http::{Request, Version};
use actix_web::body::{BodyStream, EitherBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::middleware::Next;
use actix_web::{HttpRequest, HttpResponse, Scope, web};
use futures_util::StreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Frame};

use super::api::Api;
use super::auth::caller::{Caller, OverTls};
use super::call::wants_page;
use super::error::ApiError;
use super::response::redirect_to_directory;
use crate::actors::diagnostics::disclosure::Disclosure;
use crate::node::Node;

/// Returns a scope with the node's pages and API. It can be mounted under any path.
///
/// ```no_run
/// # async fn example(node: annulus::Node) -> std::io::Result<()> {
/// use actix_web::{App, HttpServer, web};
///
/// let app = move || App::new().service(web::scope("/annulus").service(annulus::http::actix::scope(&node)));
/// HttpServer::new(app).bind("127.0.0.1:3000")?.run().await
/// # }
/// ```
#[must_use]
pub fn scope(node: &Node) -> Scope {
    let api = Api::new(node.clone());
    let answer = move |request: HttpRequest, payload: web::Payload| handle_request(api.clone(), request, payload);
    web::scope("").default_service(web::to(answer))
}

async fn handle_request(api: Api, request: HttpRequest, payload: web::Payload) -> HttpResponse {
    let response = match convert_request(&request, payload) {
        Ok(translated) if path_below_scopes(&request).is_none() && wants_page(translated.headers()) => {
            redirect_to_directory(request.uri().path())
        }
        Ok(translated) => api.handle(translated).await,
        Err(error) => ApiError::bad_request(error.to_string()).into(),
    };
    let (head, body) = response.into_parts();
    // actix-web uses a different version of the `http` crate, so the types must be converted.
    let status = StatusCode::from_u16(head.status.as_u16()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = HttpResponse::build(status);
    for (name, value) in &head.headers {
        response.append_header((name.as_str(), value.as_bytes()));
    }
    match body.size_hint().exact() {
        Some(_) => response.body(body.collect().await.map(|body| body.to_bytes()).unwrap_or_default()),
        None => response.body(BodyStream::new(body.into_data_stream())),
    }
}

type ConvertedRequest =
    Request<StreamBody<futures_util::stream::LocalBoxStream<'static, io::Result<Frame<bytes::Bytes>>>>>;

/// Returns the percent-encoded path that remains after the enclosing scopes' prefix. Returns `None` for the mount point
/// itself without a trailing slash.
fn path_below_scopes(request: &HttpRequest) -> Option<&str> {
    // actix reports the matched prefix only for the decoded path. Both forms of the path have the same number of
    // slashes, so count slashes to find where the prefix ends in the encoded path.
    let matched = request.match_info();
    let raw = request.uri().path();
    let taken = matched.as_str().len() - matched.unprocessed().len();
    let scopes = matched.as_str().get(..taken).unwrap_or_default().matches('/').count();
    raw.match_indices('/').nth(scopes).map(|(at, _)| &raw[at..])
}

/// Converts the request for [`Api`], with the path made relative to the scope.
fn convert_request(request: &HttpRequest, payload: web::Payload) -> Result<ConvertedRequest, ::http::Error> {
    let path = path_below_scopes(request).unwrap_or("/");
    let uri = request.uri();
    // HTTP/2 has the host in the target. In earlier versions, a host there is a sign of a proxy.
    let origin = uri.authority().map(|authority| format!("{}://{authority}", uri.scheme_str().unwrap_or("http")));
    let query = uri.query().map(|query| format!("?{query}"));
    let target = format!("{}{path}{}", origin.unwrap_or_default(), query.unwrap_or_default());
    let version = convert_version(request.version());
    let mut translated = Request::builder().method(request.method().as_str()).uri(target).version(version);
    for (name, value) in request.headers() {
        translated = translated.header(name.as_str(), value.as_bytes());
    }
    if let Some(peer) = request.peer_addr() {
        let listener: IpAddr = request.app_config().local_addr().ip();
        translated = translated.extension(Caller { peer: peer.ip(), listener });
    }
    if request.app_config().secure() {
        translated = translated.extension(OverTls);
    }
    let frames = payload.map(|part| part.map(Frame::data).map_err(io::Error::other));
    translated.body(StreamBody::new(frames.boxed_local()))
}

fn convert_version(version: actix_web::http::Version) -> Version {
    match version {
        actix_web::http::Version::HTTP_3 => Version::HTTP_3,
        actix_web::http::Version::HTTP_2 => Version::HTTP_2,
        actix_web::http::Version::HTTP_11 => Version::HTTP_11,
        actix_web::http::Version::HTTP_10 => Version::HTTP_10,
        _ => Version::HTTP_09,
    }
}

/// Middleware that responds with 503 until the node is ready, and again once it starts leaving.
///
/// ```no_run
/// # async fn example(node: annulus::Node) -> std::io::Result<()> {
/// use actix_web::{App, HttpServer, middleware::from_fn, web};
///
/// let node = web::Data::new(node);
/// let app = move || App::new().app_data(node.clone()).wrap(from_fn(annulus::http::actix::until_ready));
/// HttpServer::new(app).bind("127.0.0.1:3000")?.run().await
/// # }
/// ```
///
/// # Errors
/// Returns the errors of the wrapped service.
pub async fn until_ready<B: MessageBody + 'static>(
    node: web::Data<Node>,
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<EitherBody<B>>, actix_web::Error> {
    match node.ready() {
        Ok(()) => Ok(next.call(request).await?.map_into_left_body()),
        Err(reasons) => {
            let reasons = Disclosure::without_token(&node.config().http).describe_not_ready(reasons);
            let refused = HttpResponse::ServiceUnavailable().body(reasons.join("\n"));
            Ok(request.into_response(refused).map_into_right_body())
        }
    }
}
