//! Open message connections while the certificate authority is replaced.

use std::sync::Arc;
use std::time::Duration;

use annulus::sharding::MessageErrorKind::Refused;
use annulus::testing::{Cluster, MemoryBackend};
use annulus_testkit::certificates::{Authority, MemberFiles, in_days};
use futures_util::future::join_all;

use super::replica::{Do, Fleet, Push, SECOND, failure};

const MINUTE: Duration = Duration::from_secs(60);

/// Starts a node for each set of files.
fn start(files: &Arc<Vec<MemberFiles>>) -> (Cluster, Fleet) {
    let files = files.clone();
    let cluster = Cluster::builder(files.len()).backend("central", MemoryBackend::default());
    Fleet::start(cluster.configure(move |number, config| {
        files[number].apply(config);
        config.memberlist.tls_server_name = "members".to_owned();
    }))
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn open_connections_with_a_peer_of_a_removed_authority_end_within_an_hour() {
        let old = Authority::new("old");
        let new = Authority::new("new");
        let files = Arc::new(vec![MemberFiles::of(&old), MemberFiles::of(&old)]);
        files[1].trust(&[&old, &new]);
        let (cluster, fleet) = start(&files);
        let directions = [(0, 1), (1, 0)];
        for (from, to) in directions {
            cluster.run(fleet.ask(from, to, Push(vec![1]))).unwrap();
        }
        files[0].set_certificate(new.certificate(&["members"], in_days(365)));
        files[0].trust(&[&new]);
        // The servers end the connections. A client that cannot renew its own gives up a few seconds later.
        cluster.advance(30 * MINUTE + SECOND);
        for (from, to) in directions {
            assert_eq!(failure(&cluster, fleet.ask(from, to, Push(vec![2]))).0, Refused);
            assert_eq!(fleet.handled(to), [1]);
        }
    }

    #[test]
    fn no_ask_fails_or_overtakes_another_while_connections_are_renewed() {
        let old = Authority::new("old");
        let new = Authority::new("new");
        let files = Arc::new(vec![MemberFiles::of(&old), MemberFiles::of(&old)]);
        let (cluster, fleet) = start(&files);
        cluster.run(fleet.ask(0, 1, Do::List)).unwrap();
        for member in files.iter() {
            member.set_certificate(new.certificate(&["members"], in_days(365)));
            member.trust(&[&new]);
        }
        // Several asks are in progress at any time, through two renewals and past the server's limit.
        let count = 35 * 60;
        let asks = (0..count).map(|number| {
            let fleet = &fleet;
            async move {
                tokio::time::sleep(SECOND * number).await;
                fleet.ask(0, 1, Do::PushAndSleep(number.into(), 3 * SECOND)).await.unwrap();
            }
        });
        cluster.run(join_all(asks));
        assert_eq!(fleet.handled(1), Vec::from_iter(0..u64::from(count)));
    }
}
