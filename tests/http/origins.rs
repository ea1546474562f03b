//! The checks of a request's origin: for a `GET` that has an effect, and for an API that an application has mounted.

use std::net::SocketAddr;

use actix_web::http::Version;
use actix_web::test::{TestRequest, call_service, init_service};
use actix_web::{App, web};
use annulus::config::StoreKind;
use annulus::http::{Api, Method, in_process};
use annulus::testing::Cluster;
use annulus::{Config, Node};
use annulus_testkit::metric_value;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use reqwest::header::HeaderName;

type Headers = &'static [(&'static str, &'static str)];

const OTHER_ORIGINS: [Headers; 4] = [
    &[("sec-fetch-site", "cross-site")],
    &[("sec-fetch-site", "same-site")],
    &[("origin", "https://other.example")],
    &[("origin", "null")],
];

/// The headers of a browser that requests another host over plain HTTP.
const UNKNOWN_PAGE: Headers = &[("user-agent", "Mozilla/5.0 (X11; Linux x86_64)"), ("accept-language", "en")];

fn status(cluster: &Cluster, method: Method, target: &str, headers: Headers) -> u16 {
    let mut request = in_process(method, target, "").unwrap();
    for (name, value) in headers {
        request.headers_mut().insert(HeaderName::from_static(name), value.parse().unwrap());
    }
    cluster.run(async { Api::new(cluster.node(0).clone()).handle(request).await.status().as_u16() })
}

#[test]
fn another_origins_page_cannot_record_a_backup() {
    let cluster = Cluster::new(3);
    let target = "/api/v1/export?saved=true";
    let last_export = || {
        let metrics = cluster.run(async { cluster.node(0).metrics() });
        metric_value(&metrics, "annulus_values_last_export_timestamp_seconds")
    };
    for headers in OTHER_ORIGINS.into_iter().chain([UNKNOWN_PAGE]) {
        assert_eq!(status(&cluster, Method::GET, target, headers), 403, "{headers:?}");
        assert_eq!(status(&cluster, Method::HEAD, target, headers), 403, "{headers:?}");
    }
    cluster.advance(std::time::Duration::from_secs(5));
    assert_eq!(last_export(), 0.0);

    // PowerShell has a browser's name.
    assert_eq!(status(&cluster, Method::GET, target, &[("user-agent", "Mozilla/5.0 PowerShell/7.5")]), 200);
    cluster.until("the export is recorded", || last_export() > 0.0);
}

#[test]
fn another_origins_page_cannot_start_work_on_stores_or_members() {
    let two_stores = |_, config: &mut Config| config.kv.set_multi(StoreKind::Memberlist, StoreKind::InMemory);
    let cluster = Cluster::builder(3).configure(two_stores).start();
    let own_origin: Headers = &[("origin", "http://localhost"), ("sec-fetch-site", "same-origin")];
    for target in ["/api/v1/migration/parity", "/api/v1/migration/inventory", "/api/v1/label/plan?to=other"] {
        for headers in OTHER_ORIGINS {
            assert_eq!(status(&cluster, Method::GET, target, headers), 403, "{target} {headers:?}");
        }
        for headers in [&[], own_origin, UNKNOWN_PAGE] {
            assert_eq!(status(&cluster, Method::GET, target, headers), 200, "{target} {headers:?}");
        }
    }
}

async fn node() -> Node {
    Node::builder(Config::builder("a").store(StoreKind::InMemory).build().unwrap()).start().await.unwrap()
}

#[tokio::test]
async fn actix_web_keeps_the_version_and_the_host_of_the_target() {
    let node = node().await;
    let app =
        init_service(App::new().service(web::scope("/annulus").service(annulus::http::actix::scope(&node)))).await;
    let delete = async |version: Version, origin: &str, host: Option<&str>| {
        let request = TestRequest::delete().uri(&format!("{origin}/annulus/api/v1/kv/annulus/kv/a"));
        let mut request = request.version(version).peer_addr(SocketAddr::from(([127, 0, 0, 1], 1)));
        if let Some(host) = host {
            request = request.insert_header(("host", host));
        }
        call_service(&app, request.to_request()).await.status().as_u16()
    };
    assert_eq!(delete(Version::HTTP_11, "", Some("localhost")).await, 200);

    // The signs of a proxy.
    assert_eq!(delete(Version::HTTP_10, "", Some("localhost")).await, 403);
    assert_eq!(delete(Version::HTTP_11, "http://localhost", Some("localhost")).await, 403);
    assert_eq!(delete(Version::HTTP_11, "http://other.example", Some("localhost")).await, 421);

    assert_eq!(delete(Version::HTTP_2, "http://localhost", None).await, 200);
    assert_eq!(delete(Version::HTTP_2, "http://other.example", Some("localhost")).await, 421);
    node.stop().await;
}

#[tokio::test]
async fn axum_keeps_the_version_and_the_host_of_the_target() {
    let node = node().await;
    let router = axum::Router::new().nest_service("/annulus", annulus::http::axum::router(&node));
    let app = TowerToHyperService::new(router);
    let get = async |version: hyper::Version, origin: &str, host: Option<&str>| {
        let mut request = hyper::Request::get(format!("{origin}/annulus/api/v1/rings")).version(version);
        if let Some(host) = host {
            request = request.header("host", host);
        }
        app.call(request.body(axum::body::Body::empty()).unwrap()).await.unwrap().status().as_u16()
    };
    assert_eq!(get(hyper::Version::HTTP_11, "", Some("localhost")).await, 200);
    assert_eq!(get(hyper::Version::HTTP_11, "http://other.example", Some("localhost")).await, 421);
    assert_eq!(get(hyper::Version::HTTP_2, "http://localhost", None).await, 200);
    assert_eq!(get(hyper::Version::HTTP_2, "http://other.example", Some("localhost")).await, 421);
    node.stop().await;
}
