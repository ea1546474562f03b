//! Tests gossip over TLS on loopback sockets. Members with certificates from one CA connect and reject all others.
//! Certificates can be replaced at runtime, and an unusable one is reported and ignored. `tests/interop/tls.rs` covers
//! the same with dskit.
//!
//! Takes about 15 s: enabling TLS restarts each of three nodes three times, and files are read once a second.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use annulus::config::{Config, TlsMode, TransportKind};
use annulus::internal::ConsulStore;
use annulus::internal::transport::MemoryNetwork;
use annulus::kv::Store as _;
use annulus::stores::consul::{ConsulOptions, ConsulTls};
use annulus::{Node, NodeEvent};
use annulus_testkit::certificates::{Authority, MemberFiles, days_ago, in_days};
use annulus_testkit::checks::problems::{problem, wait_for_problem, wait_until_cleared};
use annulus_testkit::checks::store_scenarios::codecs;
use annulus_testkit::cluster::fleet::{Fleet, id, live_members, ring_ids, until_with_state};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio_rustls::{TlsConnector, rustls};

/// Sets long timeouts so that no node is declared dead on a busy machine. A probe takes two handshakes, which are slow
/// in an unoptimised build.
fn patient(config: &mut Config) {
    let memberlist = &mut config.memberlist;
    memberlist.gossip_interval = Some(Duration::from_millis(100));
    memberlist.probe_interval = Some(Duration::from_secs(1));
    memberlist.probe_timeout = Some(Duration::from_millis(500));
    memberlist.suspicion_mult = Some(12);
}

/// Starts a node that the fleet must reject.
async fn stranger(fleet: &Fleet, number: usize, customise: impl Fn(&mut Config)) -> Node {
    let mut config = fleet.config(number);
    config.memberlist.join_members.clear();
    customise(&mut config);
    Node::builder(config).start().await.unwrap()
}

/// A change that breaks a node's files or settings.
type Change<'a> = &'a dyn Fn(&MemberFiles, &mut Config);

/// Returns a metric's value by name and labels, or 0 if it is absent.
fn metric_value(node: &Node, name: &str) -> f64 {
    annulus_testkit::metric_value(&node.metrics(), name)
}

/// Waits until a node has counted a failed handshake.
async fn failed(node: &Node, direction: &str, reason: &str) {
    let name = format!("annulus_tls_handshake_failures_total{{direction=\"{direction}\",reason=\"{reason}\"}}");
    until_with_state(
        &format!("{} counts {name}", node.id()),
        || node.metrics(),
        async || metric_value(node, &name) > 0.0,
    )
    .await;
}

fn addresses(fleet: &Fleet) -> Vec<std::net::SocketAddr> {
    fleet.nodes.iter().filter_map(Node::gossip_addr).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_version_or_cipher_mismatch_is_rejected_and_names_the_settings() {
    let files = Arc::new(MemberFiles::of(&Authority::new("ours")));
    let fleet = Fleet::start(1, move |_, config| files.apply(config)).await;
    let tls12 = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    let offers = async |suite_name: &str, to: &Node| {
        let mut provider = annulus::internal::crypto_provider();
        provider.cipher_suites.retain(|suite| suite.suite().as_str() == Some(suite_name));
        let client = rustls::ClientConfig::builder_with_provider(provider.into());
        let client = client.with_protocol_versions(&[&rustls::version::TLS12]).unwrap();
        let client = client.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
        let stream = tokio::net::TcpStream::connect(to.gossip_addr().unwrap()).await.unwrap();
        TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), stream).await.unwrap_err()
    };
    // The client trusts no CA, so every handshake fails. An error about the certificate shows that the version and
    // cipher suite were accepted.
    let certificate = offers(tls12, &fleet.nodes[0]).await.to_string();
    assert!(certificate.contains("UnknownIssuer"), "{certificate}");

    let newest = stranger(&fleet, 2, |config| config.memberlist.tls_min_version = "VersionTLS13".to_owned()).await;
    let other = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384".to_owned();
    let picky = stranger(&fleet, 3, |config| config.memberlist.tls_cipher_suites = vec![other.clone()]).await;
    for node in [newest, picky] {
        let refused = offers(tls12, &node).await.to_string();
        assert!(refused.contains("fatal alert"), "{refused}");
        failed(&node, "in", "nothing_in_common").await;
        let said = wait_for_problem(&node, "tls_failed").await;
        assert!(said.text.contains("memberlist.tls_min_version and tls_cipher_suites"), "{said}");
        node.stop().await;
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_close_to_expiry_is_reported() {
    let authority = Authority::new("ours");
    let files = MemberFiles::of(&authority);
    files.set_certificate(authority.certificate(&["127.0.0.1"], in_days(5)));
    let fleet = Fleet::start(1, move |_, config| files.apply(config)).await;
    let said = wait_for_problem(&fleet.nodes[0], "certificate_expires").await;
    assert!(said.subject == "own" && said.text.contains("expires within 5days"), "{said}");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_tls_files_or_settings_fail_startup() {
    let authority = Authority::new("ours");
    let fleet = Fleet::empty(|_, _| {});
    let refused = async |change: Change<'_>| {
        let files = MemberFiles::of(&authority);
        let mut config = fleet.config(1);
        files.apply(&mut config);
        change(&files, &mut config);
        let Err(error) = Node::builder(config).start().await else { panic!("startup should fail") };
        error.to_string()
    };
    let show = |files: &MemberFiles, name: &str, end| files.set_certificate(authority.certificate(&[name], end));
    let cases: [(Change<'_>, &str); 6] = [
        (&|files, _| std::fs::remove_file(files.path("key")).unwrap(), "cannot read"),
        (&|files, _| files.trust(&[&Authority::new("theirs")]), "is not signed by the authorities in"),
        (&|files, _| show(files, "127.0.0.1", days_ago(1)), "is not valid now"),
        (&|files, _| show(files, "members", in_days(90)), "or set memberlist.tls_server_name on every node"),
        (&|_, config| config.memberlist.tls_server_name = "others".to_owned(), "is not valid for others, only for"),
        (&|_, config| config.memberlist.tls_server_name = "no name".to_owned(), "is not a valid TLS server name"),
    ];
    for (change, says) in cases {
        let text = refused(change).await;
        assert!(text.contains("memberlist.tls_enabled: ") && text.contains(says), "{says}: {text}");
    }
    // A custom transport has no TLS, so the node must not appear to use it.
    let files = MemberFiles::of(&authority);
    let mut config = fleet.config(1);
    files.apply(&mut config);
    let endpoint = MemoryNetwork::new().endpoint("10.0.0.1:7946".parse().unwrap());
    config.memberlist.advertise_addr = "127.0.0.1".to_owned();
    let text = Node::builder(config).transport(Arc::new(endpoint)).start().await.err().unwrap().to_string();
    assert!(text.contains("NodeBuilder::transport"), "{text}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn members_with_the_same_ca_share_a_ring_and_others_are_rejected() {
        let ours = Authority::new("ours");
        let theirs = Authority::new("theirs");
        let files = MemberFiles::of(&ours);
        let foreign = MemberFiles::of(&theirs);
        let own = files.path("ca");
        let fleet = Fleet::start(3, move |_, config| {
            patient(config);
            files.apply(config);
        })
        .await;
        let first = &fleet.nodes[0];
        for direction in ["in", "out"] {
            let resumed = format!("annulus_tls_handshakes_total{{direction=\"{direction}\",kind=\"resumed\"}}");
            until_with_state(
                "handshakes are resumed",
                || first.metrics(),
                async || metric_value(first, &resumed) > 10.0,
            )
            .await;
        }
        let shows = metric_value(first, "annulus_tls_certificate_expiry_timestamp_seconds{certificate=\"own\"}");
        assert!(shows > 1.7e9, "{}", first.metrics());
        assert!(fleet.nodes.iter().all(|node| problem(node, "tls_failed").is_none()));

        // With different CAs, each side rejects the other and reports why.
        let other = stranger(&fleet, 4, |config| foreign.apply(config)).await;
        let refused = other.join(addresses(&fleet)).await.unwrap_err().to_string();
        assert!(refused.contains("the peer's certificate is not signed by the authorities in"), "{refused}");
        failed(first, "in", "refused").await;
        let said = wait_for_problem(first, "tls_failed").await;
        assert!(said.subject == "127.0.0.1" && said.text.contains("rejected this node's certificate"), "{said}");
        let refused = first.join(vec![other.gossip_addr().unwrap()]).await.unwrap_err().to_string();
        assert!(refused.contains("check that memberlist.tls_ca_path on this node"), "{refused}");

        // A node that skips verification is still rejected, because TLS is mutual.
        let lenient = stranger(&fleet, 5, |config| {
            foreign.apply(config);
            config.memberlist.tls_insecure_skip_verify = true;
        })
        .await;
        let refused = lenient.join(addresses(&fleet)).await.unwrap_err().to_string();
        assert!(refused.contains("the peer rejected this node's certificate"), "{refused}");
        failed(first, "in", "untrusted").await;

        // Try a node without TLS, and an HTTP client without a certificate.
        let plain = stranger(&fleet, 6, |config| {
            config.memberlist = Config::default().memberlist.with(|m| {
                m.transport = TransportKind::Tcp;
                m.bind_addr = vec![[127, 0, 0, 1].into()];
                m.bind_port = 0;
            });
        })
        .await;
        let refused = plain.join(addresses(&fleet)).await.unwrap_err().to_string();
        assert!(refused.contains("closed the connection without an answer"), "{refused}");
        failed(first, "in", "no_tls").await;
        let refused = first.join(vec![plain.gossip_addr().unwrap()]).await.unwrap_err().to_string();
        assert!(refused.contains("it may not have TLS enabled"), "{refused}");
        let tls = ConsulTls { ca_path: Some(own), ..ConsulTls::default() };
        let client =
            ConsulOptions { host: addresses(&fleet)[0].to_string(), tls: Some(tls), ..ConsulOptions::default() };
        ConsulStore::new(client, codecs()).unwrap().get("key").await.unwrap_err();
        failed(first, "in", "no_certificate").await;

        for stranger in [other, lenient, plain] {
            assert_eq!(live_members(&stranger), [stranger.id()]);
            assert_eq!(ring_ids(&stranger), [stranger.id()]);
            stranger.stop().await;
        }
        fleet.complete().await;
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn stalled_handshakes_do_not_block_joins() {
        let files = MemberFiles::of(&Authority::new("ours"));
        let mut fleet = Fleet::start(2, move |_, config| {
            patient(config);
            files.apply(config);
        })
        .await;
        // Send an incomplete handshake, and bytes that are not a handshake.
        let begin = |bytes: &[u8]| {
            let mut stream = std::net::TcpStream::connect(addresses(&fleet)[0]).unwrap();
            stream.write_all(bytes).unwrap();
            stream
        };
        let hanging: Vec<_> = (0..200).map(|_| begin(&[22, 3, 1])).collect();
        let nonsense = begin(&[22; 100]);
        failed(&fleet.nodes[0], "in", "no_tls").await;
        fleet.add(3).await;
        fleet.complete().await;
        failed(&fleet.nodes[0], "in", "timeout").await;
        drop((hanging, nonsense));
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn certificates_rotate_without_restart_and_invalid_ones_are_ignored() {
        let (old, new) = (Authority::new("old"), Authority::new("new"));
        let files = Arc::new([(); 3].map(|()| MemberFiles::of(&old)));
        let mut fleet = Fleet::start(2, {
            let files = files.clone();
            move |number, config| {
                patient(config);
                files[(number - 1) % 3].apply(config);
                config.memberlist.tls_server_name = "members".to_owned();
            }
        })
        .await;
        let mut events: Vec<_> = fleet.nodes.iter().map(Node::events).collect();

        // Unusable files are reported with the reason, and the last good ones stay in use.
        let first = fleet.nodes[0].clone();
        let mine = &files[0];
        let good = old.certificate(&["members"], in_days(200));
        let half = (good.0[..good.0.len() / 2].to_owned(), good.1.clone());
        for (wrong, says) in [
            (half, "in the middle of a certificate"),
            (old.certificate(&["members"], days_ago(1)), "is not valid now"),
            (new.certificate(&["members"], in_days(200)), "is not signed by the authorities in"),
            (old.certificate(&["127.0.0.1"], in_days(200)), "is not valid for members"),
            ((good.0.clone(), old.certificate(&["members"], in_days(200)).1), "cannot be used"),
        ] {
            mine.set_certificate(wrong);
            let seen = || problem(&first, "certificate_not_used");
            let told = async || seen().is_some_and(|it| it.text.contains(says));
            until_with_state(&format!("the node reports: {says}"), seen, told).await;
        }
        fleet.add(3).await;
        fleet.complete().await;
        mine.set_certificate(good);
        wait_until_cleared(&first, "certificate_not_used").await;

        // Rotate the CA: all nodes trust both, then all present new certificates, then all drop the old CA.
        let ends = |node: &Node, what: &str| {
            metric_value(node, &format!("annulus_tls_certificate_expiry_timestamp_seconds{{certificate=\"{what}\"}}"))
        };
        let in_force = async |what: &str, replace: &dyn Fn(&MemberFiles)| {
            let before: Vec<f64> = fleet.nodes.iter().map(|node| ends(node, what)).collect();
            files.iter().for_each(replace);
            let changed = || fleet.nodes.iter().map(|node| ends(node, what)).collect::<Vec<_>>();
            let all = async || changed().iter().zip(&before).all(|(now, before)| now != before);
            until_with_state(&format!("the new {what} is in force"), changed, all).await;
        };
        let longer = old.until(in_days(1100));
        in_force("authority", &|files| files.trust(&[&longer, &new])).await;
        in_force("own", &|files| files.set_certificate(new.certificate(&["members"], in_days(300)))).await;
        let newer = new.until(in_days(1200));
        in_force("authority", &|files| files.trust(&[&newer])).await;
        fleet.take(&id(3)).leave().await;
        fleet.add(3).await;
        fleet.complete().await;
        let late = MemberFiles::of(&old);
        let late = stranger(&fleet, 4, |config| {
            late.apply(config);
            config.memberlist.tls_server_name = "members".to_owned();
        })
        .await;
        assert!(late.join(addresses(&fleet)).await.is_err(), "the old CA is no longer trusted");
        late.stop().await;
        for events in &mut events {
            while let Some(event) = events.next().now_or_never().flatten() {
                assert!(!matches!(event, NodeEvent::MemberFailed { .. }), "{event:?}");
            }
        }
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rolling_switch_to_tls_marks_no_member_failed() {
        let files = MemberFiles::of(&Authority::new("ours"));
        let step = Arc::new(AtomicUsize::new(0));
        let mut fleet = Fleet::start(3, {
            let step = step.clone();
            move |_, config| {
                config.memberlist.transport = TransportKind::Tcp;
                patient(config);
                let modes = [None, Some(TlsMode::Allow), Some(TlsMode::Prefer), Some(TlsMode::Require)];
                if let Some(mode) = modes[step.load(Ordering::SeqCst)] {
                    files.apply(config);
                    config.memberlist.tls_mode = mode;
                }
            }
        })
        .await;
        let plain = |node: &Node| metric_value(node, "annulus_tls_handshakes_total{direction=\"in\",kind=\"plain\"}");
        for next in 1..=3 {
            step.store(next, Ordering::SeqCst);
            for number in 1..=3 {
                let leaving = fleet.take(&id(number));
                let mut events: Vec<_> = fleet.nodes.iter().map(Node::events).collect();
                leaving.leave().await;
                fleet.add(number).await;
                fleet.complete().await;
                for events in &mut events {
                    while let Some(event) = events.next().now_or_never().flatten() {
                        assert!(!matches!(event, NodeEvent::MemberFailed { .. }), "step {next}: {event:?}");
                    }
                }
            }
            for node in &fleet.nodes {
                let told =
                    node.problems().iter().any(|it| it.code == "configuration" && it.subject == "memberlist.tls_mode");
                assert_eq!(told, next < 3, "intermediate TLS modes are reported");
            }
            if next == 2 {
                // No node may receive plaintext any more. An operator checks this metric before the last step.
                let before: Vec<f64> = fleet.nodes.iter().map(plain).collect();
                fleet.wait_for_heartbeats().await;
                assert_eq!(fleet.nodes.iter().map(plain).collect::<Vec<_>>(), before);
            }
        }
        fleet.stop().await;
    }
}
