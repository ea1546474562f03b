//! Tests specific to real sockets.

use super::*;

const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

#[tokio::test]
async fn a_port_in_use_is_named_with_its_protocol() {
    let tcp = std::net::TcpListener::bind((LOCAL, 0)).unwrap();
    let port = tcp.local_addr().unwrap().port();
    let error = NetTransport::bind(&[LOCAL], port, Limits::default()).unwrap_err();
    assert_eq!((error.addr, error.port, error.kind), (LOCAL, port, BindErrorKind::PortInUse));
    assert_eq!(
        error.to_string(),
        format!(
            "cannot listen on 127.0.0.1:{port}: TCP port {port} is in use; \
             stop the process that has it, or choose another port (memberlist.bind_port)"
        )
    );
    // Find a port that is also free for TCP.
    let free = |port| std::net::TcpListener::bind((LOCAL, port)).is_ok();
    let (_udp, port) = std::iter::repeat_with(|| std::net::UdpSocket::bind((LOCAL, 0)).unwrap())
        .map(|udp| (udp.local_addr().unwrap().port(), udp))
        .find_map(|(port, udp)| free(port).then_some((udp, port)))
        .unwrap();
    let error = NetTransport::bind(&[LOCAL], port, Limits::default()).unwrap_err();
    assert!(error.hint.starts_with("UDP port"), "{error}");
    // The failed bind must have released its TCP socket, so the port can be bound again.
    std::net::TcpListener::bind((LOCAL, port)).unwrap();
}

#[test]
fn a_missing_permission_is_a_typed_error_that_says_what_to_do() {
    let denied = std::io::Error::from(ErrorKind::PermissionDenied);
    let error = BindError::from_io(Ipv6Addr::LOCALHOST.into(), 79, Protocol::Udp, denied);
    assert_eq!(error.kind, BindErrorKind::PermissionDenied);
    assert!(error.to_string().starts_with("cannot listen on [::1]:79: no permission to bind UDP port 79"), "{error}");
    assert!(error.hint.contains("CAP_NET_BIND_SERVICE"));
    assert_eq!(error.source.kind(), ErrorKind::PermissionDenied);
}

#[tokio::test]
async fn an_address_of_another_host_is_a_typed_error() {
    // 192.0.2.0/24 is reserved for documentation: no host has it.
    let error = NetTransport::bind(&["192.0.2.1".parse().unwrap()], 0, Limits::default()).unwrap_err();
    assert_eq!(error.kind, BindErrorKind::AddressNotAvailable);
    assert!(error.to_string().contains("192.0.2.1 is not an address of this host"), "{error}");
}

#[tokio::test]
async fn an_empty_list_of_addresses_is_a_typed_error() {
    assert_eq!(NetTransport::bind(&[], 0, Limits::default()).unwrap_err().kind, BindErrorKind::InvalidUse);
}

#[tokio::test]
async fn several_addresses_share_one_port_and_each_family_sends_from_its_own() {
    if !has_ipv6() {
        return;
    }
    let ips = [LOCAL, Ipv6Addr::LOCALHOST.into(), LOCAL];
    let both = Arc::new(NetTransport::bind(&ips, 0, Limits::default()).unwrap());
    let port = both.local_addr().port();
    let addrs: Vec<SocketAddr> = ips[..2].iter().map(|ip| SocketAddr::new(*ip, port)).collect();
    assert_eq!(both.local_addrs(), addrs);
    for (ip, at) in ips.iter().zip(&addrs) {
        let other = NetTransport::bind(&[*ip], 0, Limits::default()).unwrap();
        other.try_send_packet(*at, b"in").unwrap();
        assert_eq!(receive(&*both, 1).await[0].from, other.local_addr());
        both.try_send_packet(other.local_addr(), b"out").unwrap();
        assert_eq!(receive(&other, 1).await[0].from, *at);
        let _ours = other.connect(*at, test_deadline()).await.unwrap();
        assert_eq!(with_timeout(both.accept()).await.unwrap().1.ip(), *ip);
    }
}

#[tokio::test]
async fn a_family_that_is_not_bound_cannot_be_sent_to_and_a_mapped_address_is_ipv4() {
    let transport = NetTransport::bind(&[LOCAL], 0, Limits::default()).unwrap();
    let error = transport.try_send_packet("[::1]:9".parse().unwrap(), b"x").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AddrNotAvailable);
    assert_eq!(transport.counters().snapshot().packet_errors, 1);
    let mapped = SocketAddr::new("::ffff:127.0.0.1".parse().unwrap(), transport.local_addr().port());
    transport.try_send_packet(mapped, b"y").unwrap();
    assert_eq!(receive(&transport, 1).await[0].from, transport.local_addr());
    let _ours = transport.connect(mapped, test_deadline()).await.unwrap();
    with_timeout(transport.accept()).await.unwrap();
}

#[tokio::test]
async fn receive_buffer_size_is_configurable_and_reported() {
    let small = Limits { receive_buffer: 64 * 1024, ..Limits::default() };
    let small = NetTransport::bind(&[LOCAL], 0, small).unwrap();
    let large = NetTransport::bind(&[LOCAL], 0, Limits::default()).unwrap();
    assert!(small.receive_buffer() >= 64 * 1024);
    assert!(large.receive_buffer() > small.receive_buffer());
    large.close();
    assert_eq!(large.receive_buffer(), 0);
}

#[test]
fn back_pressure_on_sending_counts_as_dropped_and_not_as_an_error() {
    let counters = Counters::default();
    let full = counters.sent(10, Err(ErrorKind::WouldBlock.into()));
    assert_eq!(full.unwrap_err().kind(), ErrorKind::WouldBlock);
    let values = counters.snapshot();
    assert_eq!((values.packets_dropped, values.packet_errors, values.packets_out), (1, 0, 0));
}
