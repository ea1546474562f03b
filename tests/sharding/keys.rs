//! The gossip keys protect a table's message port.

use annulus::config::{Secret, StoreKind};
use annulus::sharding::MessageErrorKind::Refused;
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus::wire::Key;
use annulus::{Config, Node};

use super::counters::SECOND;
use super::journal::{Append, Do, actors, builder, keys_on, problem, start};

const KEY: &str = "AAECAwQFBgcICQoLDA0ODw==";
const OTHER: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

#[test]
fn a_port_beyond_loopback_needs_a_key_or_an_explicit_choice() {
    actix::System::new().block_on(async {
        for choice in ["none", "loopback", "key", "gossip_verify_incoming", "allow_unauthenticated"] {
            let config = Config::builder("a").store(StoreKind::InMemory).address("127.0.0.1:1").ring(RING);
            let config = config.with(|config| {
                config.memberlist.encryption_keys.extend((choice == "key").then(|| Secret::new(KEY)));
                config.memberlist.gossip_verify_incoming = choice != "gossip_verify_incoming";
            });
            let node = Node::builder(config.build().unwrap()).start().await.unwrap();
            let host = if choice == "loopback" { [127, 0, 0, 1] } else { [0; 4] };
            let table = builder(&node).listen((host, 0).into());
            let table = if choice == "allow_unauthenticated" { table.allow_unauthenticated() } else { table };

            let error = actors(table).start().await.err().map(|error| error.to_string());
            assert_eq!(error.is_some(), choice == "none", "{choice}: {error:?}");
            for setting in ["encryption_keys", "tls_enabled", "gossip_verify_incoming", "allow_unauthenticated"] {
                assert!(error.as_ref().is_none_or(|error| error.contains(setting)), "{error:?}");
            }
            node.stop().await;
        }
    });
}

#[test]
fn a_router_with_another_key_or_none_is_refused() {
    let cluster = Cluster::builder(4).backend("central", MemoryBackend::default()).configure(|number, config| {
        config.memberlist.encryption_keys.extend([Some(KEY), Some(KEY), Some(OTHER), None][number].map(Secret::new));
    });
    let cluster = cluster.start();
    let routers = [1, 2, 3].map(|number| cluster.run(builder(cluster.node(number)).start_router()).unwrap());
    let [table] = start(&cluster, |table| table);
    let results = routers.map(|router| cluster.run(router.ask(0, Append(0))).map_err(|error| error.kind()));
    assert_eq!(results, [Ok(1), Err(Refused), Err(Refused)]);
    assert_eq!(cluster.run(table.ask(0, Do::List)).unwrap(), "[0]");
}

#[test]
fn a_node_with_another_key_is_reported() {
    for (last_key, is_reported) in [(KEY, false), (OTHER, true)] {
        let cluster = Cluster::builder(3).backend("central", MemoryBackend::default());
        let cluster = cluster.configure(move |number, config| {
            config.memberlist.encryption_keys = vec![Secret::new(if number == 2 { last_key } else { KEY })];
        });
        let cluster = cluster.start();
        let _tables: [_; 3] = start(&cluster, |table| table);
        cluster.advance(60 * SECOND);
        let text = cluster.run(async { problem(cluster.node(2), "sharding_degraded") });
        assert_eq!(text.is_some(), is_reported, "{text:?}");
    }
}

#[test]
fn a_state_moves_whole_after_a_rotation() {
    let cluster = Cluster::builder(2).configure(|_, config| config.memberlist.encryption_keys = vec![Secret::new(KEY)]);
    let mut cluster = cluster.start();
    let [table, _] = start(&cluster, |table| table);
    let key = keys_on(&table, 1)[0];
    assert_eq!(cluster.run(table.ask(key, Append(1))), Ok(1));

    let [old, new] = [KEY, OTHER].map(|text| Key::from_base64(text).unwrap());
    cluster.nodes().for_each(|node| cluster.run(node.install_key(new.clone())).unwrap());
    cluster.nodes().for_each(|node| cluster.run(node.use_key(&new.id())).unwrap());
    cluster.nodes().for_each(|node| cluster.run(node.remove_key(&old.id())).unwrap());
    assert_eq!(cluster.run(table.ask(key, Append(2))), Ok(2));
    cluster.leave(1);
    assert_eq!(cluster.run(table.ask(key, Do::List)).unwrap(), "[1, 2]");
}
