//! A conditional write is refused wherever it could succeed on two nodes, unless the client marks it as local.

use std::time::Duration;

use annulus::Config;
use annulus::config::StoreName;
use annulus::http::{Api, Method, in_process};
use annulus::testing::{Cluster, MemoryBackend};
use annulus_testkit::cluster::fleet::{MIRROR, RuntimeFile};
use http_body_util::BodyExt as _;

type Header = (&'static str, &'static str);

const LOCAL: Option<Header> = Some(("annulus-condition", "local"));
const MINUTE: Duration = Duration::from_secs(60);

fn send(cluster: &Cluster, number: usize, method: Method, target: &str, header: Option<Header>, body: &str) -> Reply {
    let mut request = in_process(method, target, body.to_owned()).unwrap();
    if let Some((name, value)) = header {
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    cluster.run(async {
        let response = Api::new(cluster.node(number).clone()).handle(request).await;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        Reply { status, text: String::from_utf8(body.to_vec()).unwrap() }
    })
}

#[derive(Debug)]
struct Reply {
    status: u16,
    text: String,
}

/// Creates the key `name` on the condition that it does not exist.
fn claim(cluster: &Cluster, number: usize, name: &str, header: Option<Header>) -> Reply {
    send(cluster, number, Method::PUT, &format!("/api/v1/kv/annulus/kv/{name}?version=0"), header, r#"{"owner": 1}"#)
}

#[test]
fn a_condition_in_gossip_is_refused_unless_it_is_local() {
    let cluster = Cluster::builder(2).start();
    let refused = claim(&cluster, 0, "a", None);
    assert!(refused.status == 422 && refused.text.contains("Annulus-Condition: local"), "{refused:?}");
    assert_eq!(claim(&cluster, 0, "a", Some(("annulus-condition", "yes"))).status, 400);
    assert_eq!(claim(&cluster, 0, "a", LOCAL).status, 200);
    assert_eq!(claim(&cluster, 0, "a", LOCAL).status, 409);
}

#[test]
fn a_condition_in_a_central_store_has_one_winner() {
    let cluster = Cluster::builder(2).backend("central", MemoryBackend::default()).start();
    assert_eq!([0, 1].map(|number| claim(&cluster, number, "a", None).status), [200, 409]);
}

#[test]
fn the_form_marks_its_condition_as_local_in_gossip() {
    let cluster = Cluster::builder(1).start();
    claim(&cluster, 0, "a", LOCAL);
    let target = "/store/annulus/kv/a";
    let page = send(&cluster, 0, Method::GET, target, Some(("accept", "text/html")), "").text;
    assert!(page.contains(r#"name="condition" value="local""#) && page.contains("both writes succeed"), "{page}");

    let version = page.split(r#"name="version" value=""#).nth(1).unwrap().split('"').next().unwrap();
    let submit = |fields: &str| {
        send(&cluster, 0, Method::POST, target, None, &format!("version={version}&entry=b{fields}")).status
    };
    // A page from before a flip has promised more than gossip can check.
    assert_eq!(submit("&value=2"), 422);
    assert_eq!(submit("&value=2&condition=local"), 303);
    assert_eq!(submit("&value=3&condition=local"), 409);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_condition_is_refused_while_another_node_uses_the_other_store() {
        for (new, after_flip) in [("memberlist", 422), ("new", 200)] {
            let files = [(); 2].map(|()| RuntimeFile::new(MIRROR));
            let paths = files.each_ref().map(RuntimeFile::path);
            let configure = move |number: usize, config: &mut Config| {
                config.kv.set_multi("old".parse::<StoreName>().unwrap(), new.parse::<StoreName>().unwrap());
                config.rings[0].replication_factor = 1;
                config.runtime_config.file = vec![paths[number].clone()];
            };
            let builder = Cluster::builder(2).backend("new", MemoryBackend::default());
            let cluster = builder.backend("old", MemoryBackend::default()).configure(configure).start();
            let flip = |number: usize| {
                files[number].write(&format!("multi_kv_config: {{ primary: {new}, mirror_enabled: true }}\n"));
                cluster.advance(3 * MINUTE);
                assert_eq!(cluster.node(number).primary_store().as_str(), new);
            };
            cluster.advance(3 * MINUTE);
            assert_eq!([0, 1].map(|number| claim(&cluster, number, "before", None).status), [200, 409]);

            flip(1);
            let refused = claim(&cluster, 0, "split", None);
            assert!(refused.status == 503 && refused.text.contains("another store than old"), "{refused:?}");
            assert!([422, 503].contains(&claim(&cluster, 1, "split", None).status));
            assert_eq!(claim(&cluster, 0, "split", LOCAL).status, 200);

            flip(0);
            assert_eq!(claim(&cluster, 0, "after", None).status, after_flip);
        }
    }
}
