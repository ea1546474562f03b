// src/routing.rs
fn snippet_1() {
    let _ = || {
        use annulus::routing::RouteLayer;
        use annulus::{RingHandle, key_hash};
        use http::request::Parts;

        fn example(ring: RingHandle) {
            // The key of `/users/7/cart` is 7. Requests without a key are served locally.
            let key = |request: &Parts| request.uri.path().strip_prefix("/users/")?.split('/').next().map(key_hash);
            let layer = RouteLayer::new(ring, key);
        }
        // axum: Router::new().route("/users/{id}/cart", get(cart)).layer(layer)
        // actix-web: App::new().service(cart).wrap(layer)
    };
}
