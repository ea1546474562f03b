// src/testing/actix_web.md
fn snippet_1() {
    let _ = || {
        use crate::wordcount::Count;
        use actix_http::HttpService;
        use actix_service::{Service, ServiceFactory, map_config};
        use actix_web::{App, dev::AppConfig, web};
        use annulus::sharding::ShardRouter;
        use annulus::testing::{Cluster, Host, RING};
        use annulus::{Node, key_hash};

        async fn count(words: web::Data<ShardRouter>, word: String) -> String {
            words.ask(key_hash(&word), Count(word)).await.unwrap().to_string()
        }

        async fn serve(node: Node, host: Host) {
            let mut listener = host.listen();
            let words = crate::wordcount::start(node.ring(RING).unwrap()).await.unwrap();
            let app = App::new().app_data(web::Data::new(words)).route("/count", web::post().to(count));
            let app = map_config(app, |()| AppConfig::default());
            let server = HttpService::build().h1(app).new_service(()).await.unwrap();
            loop {
                let (connection, peer) = listener.accept().await;
                actix::spawn(server.call((connection, Some(peer))));
            }
        }

        let cluster = Cluster::builder(3).service(serve).start();
    };
}
