//! Tests that TLS connections over real and simulated sockets deliver the same bytes as plaintext connections.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::BytesMut;
use klamm_io::sim::{DiskOp, Fault, FaultKind, SimDisk};
use klamm_io::{
    ConnectOptions, Disk, FileHandle, FileReadError, Io, ListenOptions, OpenMode, Part, Stream, block_on, sim,
};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

struct Configs {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

fn configs(version: &'static rustls::SupportedProtocolVersion) -> Configs {
    let certified = rcgen::generate_simple_self_signed(vec!["server".to_owned()]).unwrap();
    let certificate = certified.cert.der().clone();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key.into())
        .unwrap();
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    Configs {
        server: Arc::new(server),
        client: Arc::new(client),
    }
}

async fn plain_pair(io: &Io) -> (Stream, Stream) {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let listener = io.net.bind(any, &ListenOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    let options = ConnectOptions::default();
    let (client, accepted) = tokio::join!(biased; io.net.connect(address, &options), listener.accept());
    (client.unwrap(), accepted.unwrap().into_stream().unwrap())
}

async fn pair(io: &Io, configs: &Configs) -> (Stream, Stream) {
    let (client, server) = plain_pair(io).await;
    let client = client.connect_tls(configs.client.clone(), "server");
    let (client, server) = tokio::join!(biased; client, server.accept_tls(configs.server.clone()));
    (client.unwrap(), server.unwrap())
}

async fn read(stream: &mut Stream, len: usize) -> std::io::Result<Vec<u8>> {
    let mut bytes = BytesMut::new();
    while bytes.len() < len {
        bytes.reserve((len - bytes.len()).min(100_000));
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes.to_vec())
}

/// Returns a byte pattern in which neighboring positions differ.
fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i % 251) as u8 ^ (i >> 12) as u8).collect()
}

/// Sends parts of various sizes in one direction and plain bytes in the other.
async fn exchange(io: Io, configs: Configs, path: &std::path::Path) {
    let content = pattern(3_000_000);
    let file = io.disk.open(path, OpenMode::CreateNew).unwrap();
    file.write_all_at(&content, 0).unwrap();
    let (mut client, mut server) = pair(&io, &configs).await;
    assert!(client.peer_certificate().is_some());
    assert_eq!(server.peer_certificate(), None);
    assert_eq!(client.tls_parameters(), server.tls_parameters());
    let cases: &[&[(usize, usize)]] = &[
        &[],
        &[(7, 1)],
        &[(0, 16 * 1024), (5, 16 * 1024 - 4)],
        &[(3, 2_900_000)],
        &[(100, 30_000); 40],
        &[(5, 3); 1_000],
    ];
    for regions in cases {
        let head = pattern(20_000);
        let mut parts = vec![Part::Bytes(&head)];
        let mut expected = head.clone();
        for (position, len) in *regions {
            parts.extend([
                Part::Bytes(&head[..4]),
                Part::File {
                    file: &file,
                    position: *position as u64,
                    len: *len as u64,
                },
            ]);
            expected.extend_from_slice(&head[..4]);
            expected.extend_from_slice(&content[*position..*position + *len]);
        }
        let (sent, received) = tokio::join!(biased; server.send(&parts), read(&mut client, expected.len()));
        sent.unwrap();
        assert!(received.unwrap() == expected, "{regions:?}");
    }
    // Split the client's stream, so that it reads and writes concurrently.
    let (mut from_server, mut to_server) = client.into_split();
    let echo = async {
        for _ in 0..20 {
            let bytes = read(&mut server, 100_000).await.unwrap();
            server.send(&[Part::Bytes(&bytes)]).await.unwrap();
        }
    };
    let send_request = async {
        for _ in 0..20 {
            to_server.send(&[Part::Bytes(&content[..100_000])]).await.unwrap();
        }
    };
    let receive = async {
        let mut received = BytesMut::new();
        while received.len() < 2_000_000 {
            received.reserve(50_000);
            assert!(from_server.read_buf(&mut received).await.unwrap() > 0);
        }
        assert!(received.chunks(100_000).all(|chunk| chunk == &content[..100_000]));
    };
    tokio::join!(biased; echo, send_request, receive);
    drop((from_server, to_server));
    // A close is reported as EOF, with or without `close_notify`.
    assert_eq!(server.read_buf(&mut BytesMut::with_capacity(9)).await.unwrap(), 0);
}

#[test]
fn bytes_and_files_arrive_as_without_tls() {
    for version in [&rustls::version::TLS13, &rustls::version::TLS12] {
        let dir = tempfile::tempdir().unwrap();
        let io = Io::real(1).unwrap();
        block_on(exchange(io, configs(version), &dir.path().join("segment"))).unwrap();
    }
}

#[test]
fn large_in_memory_parts_arrive_in_order_over_tls() {
    let io = Io::real(1).unwrap();
    let content = pattern(250_001);
    block_on(async {
        let (mut client, mut server) = pair(&io, &configs(&rustls::version::TLS13)).await;
        // In-memory parts that fill the gather buffer partly, exactly and more than once.
        let parts = [
            0..9,
            9..20,
            20..65_536,
            65_536..65_540,
            65_540..250_000,
            250_000..250_001,
        ];
        let parts = parts.map(|range| Part::Bytes(&content[range]));
        let (sent, received) = tokio::join!(biased; server.send(&parts), read(&mut client, 250_001));
        sent.unwrap();
        assert!(received.unwrap() == content);
    })
    .unwrap();
}

#[test]
fn tls_works_on_the_simulated_network() {
    sim::run(1, |simulation| async move {
        let host = simulation.host("server");
        exchange(
            host.io(),
            configs(&rustls::version::TLS13),
            std::path::Path::new("/segment"),
        )
        .await;
    });
}

#[test]
fn a_peer_that_does_not_use_tls_is_rejected() {
    let io = Io::real(1).unwrap();
    let check = async |sent: &[u8], expected: ErrorKind| {
        let configs = configs(&rustls::version::TLS13);
        let (mut client, server) = plain_pair(&io).await;
        client.send(&[Part::Bytes(sent)]).await.unwrap();
        let halves = client.into_split();
        drop(halves.1);
        let error = server.accept_tls(configs.server.clone()).await.unwrap_err();
        assert_eq!(error.kind(), expected, "{sent:?}: {error}");
    };
    let checks = async {
        check(b"", ErrorKind::UnexpectedEof).await;
        check(b"\x16\x03\x01", ErrorKind::UnexpectedEof).await;
        // The invalid inputs are a plaintext ApiVersions request, an HTTP request, and a malformed `ClientHello`.
        check(
            b"\x00\x00\x00\x14\x00\x12\x00\x00\x00\x00\x00\x01\x00\x01a\x00\x00",
            ErrorKind::InvalidData,
        )
        .await;
        check(b"GET / HTTP/1.1\r\n\r\n", ErrorKind::InvalidData).await;
        check(b"\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00", ErrorKind::InvalidData).await;
        // This input is a handshake message that declares an excessive length.
        check(
            &[b"\x16\x03\x01\x40\x00\x01\xff\xff\xff".as_slice(), &[0; 20_000]].concat(),
            ErrorKind::InvalidData,
        )
        .await;
    };
    block_on(checks).unwrap();
}

/// Forwards a stream, corrupting the byte at position `corrupt_at`.
async fn relay(mut from: klamm_io::net::ReadHalf, mut to: klamm_io::net::WriteHalf, corrupt_at: Option<usize>) {
    let mut passed = 0;
    let mut bytes = BytesMut::with_capacity(4096);
    while let Ok(1..) = from.read_buf(&mut bytes).await {
        if let Some(at) = corrupt_at
            .and_then(|at| at.checked_sub(passed))
            .filter(|at| *at < bytes.len())
        {
            bytes[at] ^= 0x11;
        }
        passed += bytes.len();
        if to.send(&[Part::Bytes(&bytes)]).await.is_err() {
            return;
        }
        bytes.clear();
        bytes.reserve(4096);
    }
}

/// Sends one request through a relay and returns the response.
async fn request_through_relay(
    io: &Io,
    configs: &Configs,
    request: &[u8],
    [to_server, to_client]: [Option<usize>; 2],
) -> Option<Vec<u8>> {
    let (client, outer) = plain_pair(io).await;
    let (inner, server) = plain_pair(io).await;
    let outer = outer.into_split();
    let inner = inner.into_split();
    let relays = async {
        tokio::join!(relay(outer.0, inner.1, to_server), relay(inner.0, outer.1, to_client));
    };
    let send_request = async {
        let mut client = client.connect_tls(configs.client.clone(), "server").await?;
        client.send(&[Part::Bytes(request)]).await?;
        read(&mut client, 500).await
    };
    let respond = async {
        let mut server = server.accept_tls(configs.server.clone()).await?;
        let bytes = read(&mut server, 500).await?;
        server.send(&[Part::Bytes(&bytes)]).await?;
        // Keep the connection open until the client has the response.
        read(&mut server, 1).await
    };
    let (response, _, ()) = tokio::join!(send_request, respond, relays);
    response.ok()
}

#[test]
fn a_corrupted_byte_is_never_delivered() {
    let io = Io::real(1).unwrap();
    let configs = configs(&rustls::version::TLS13);
    let test = async {
        let request = pattern(500);
        let intact = request_through_relay(&io, &configs, &request, [None, None]).await;
        assert_eq!(intact.as_ref(), Some(&request));
        let mut completed = 0;
        for at in (0..1_100).step_by(11) {
            for corrupt_at in [[Some(at), None], [None, Some(at)]] {
                let exchange = request_through_relay(&io, &configs, &request, corrupt_at);
                // Apply a timeout, because a corrupt record length can make the reader wait for bytes that never arrive.
                if let Ok(response) = klamm_io::time::timeout(std::time::Duration::from_millis(200), exchange).await {
                    completed += 1;
                    assert!(
                        response.is_none() || response.as_ref() == Some(&request),
                        "{corrupt_at:?}"
                    );
                }
            }
        }
        assert!(completed > 150, "only {completed} of 200 connections completed");
    };
    block_on(test).unwrap();
}

/// Sends a region of `file` and closes the connection. Returns the error of the send and the bytes that arrived.
async fn send_unreadable(streams: (Stream, Stream), file: &FileHandle, len: u64) -> (std::io::Error, Vec<u8>) {
    let (mut client, mut server) = streams;
    let send = async move {
        let parts = [Part::File { file, position: 0, len }];
        server.send(&parts).await
    };
    let receive = async {
        let mut bytes = BytesMut::new();
        loop {
            bytes.reserve(100_000);
            if !matches!(client.read_buf(&mut bytes).await, Ok(1..)) {
                return bytes.to_vec();
            }
        }
    };
    let (sent, received) = tokio::join!(biased; send, receive);
    (sent.expect_err("the send ignored a read error"), received)
}

/// Covers the scenario of Apache Kafka's pull requests 23832 and 23928.
#[test]
fn a_read_error_in_the_middle_of_a_region_names_the_file_and_sends_no_stale_bytes() {
    let io = Io::real(1).unwrap();
    let content = pattern(3_000_000);
    let disk = SimDisk::new(1);
    let file = disk.open("/segment".as_ref(), OpenMode::CreateNew).unwrap();
    file.write_all_at(&content, 0).unwrap();
    block_on(async {
        let with_tls = pair(&io, &configs(&rustls::version::TLS13)).await;
        for streams in [with_tls, plain_pair(&io).await] {
            disk.inject(Fault {
                after: 10,
                ..Fault::once(DiskOp::Read, FaultKind::Io)
            });
            let (error, received) = send_unreadable(streams, &file, content.len() as u64).await;
            assert!(!received.is_empty() && content.starts_with(&received));
            assert!(
                FileReadError::from_io_error(&error).is_some_and(|error| error.is_for_file(&file)),
                "{error}"
            );
        }
    })
    .unwrap();
}

/// Covers the scenario of Apache Kafka's pull request 23445. A directory stands in for a file that the kernel cannot read.
#[test]
fn a_read_error_is_distinguished_from_a_truncated_file() {
    let io = Io::real(1).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let unreadable = io.disk.open(dir.path(), OpenMode::Read).unwrap();
    let truncated = io.disk.open(&dir.path().join("segment"), OpenMode::CreateNew).unwrap();
    let configs = configs(&rustls::version::TLS13);
    block_on(async {
        // Without TLS the large region is sent with `sendfile`, and the small one is copied.
        for len in [1_000_000, 100] {
            for (file, is_read_error) in [(&unreadable, true), (&truncated, false)] {
                for streams in [plain_pair(&io).await, pair(&io, &configs).await] {
                    let (error, _) = send_unreadable(streams, file, len).await;
                    assert_eq!(
                        FileReadError::from_io_error(&error).is_some(),
                        is_read_error,
                        "{len}: {error}"
                    );
                }
            }
        }
    })
    .unwrap();
}
