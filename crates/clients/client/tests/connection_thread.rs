//! Tests a connection that runs on a chosen thread.

use bytes::BytesMut;
use klamm_client::{Connection, ConnectionConfig};
use klamm_io::{Io, ListenOptions, Part, TaskKind, block_on};
use klamm_protocol::messages::ApiVersionsRequest;

#[test]
fn a_shared_connection_works_while_the_thread_that_opened_it_is_blocked() {
    let test = async {
        let io = Io::real(1).unwrap();
        let listener = io
            .net
            .bind("127.0.0.1:0".parse().unwrap(), &ListenOptions::default())
            .unwrap();
        let port = listener.local_addr().unwrap().port();
        io.tasks.spawn(TaskKind::Workload, async move {
            let mut stream = listener.accept().await.unwrap().into_stream().unwrap();
            for correlation_id in 0..2 {
                stream.read_buf(&mut BytesMut::with_capacity(4096)).await.unwrap();
                // An ApiVersions response without APIs.
                let response = [0, 0, 0, 12, 0, 0, 0, correlation_id, 0, 0, 1, 0, 0, 0, 0, 0];
                stream.send(&[Part::Bytes(&response)]).await.unwrap();
            }
        });
        let threads = io.network_threads("test", 2, io.tasks.clone()).unwrap();
        let config = ConnectionConfig {
            thread: Some(threads.thread(1)),
            ..ConnectionConfig::default()
        };
        let client_io = io.clone();
        let open = Box::pin(async move { Connection::open(&client_io, "127.0.0.1", port, config).await.unwrap() });
        let connection = threads.thread(0).run(TaskKind::Workload, open).await.unwrap();
        let _blocked = threads.thread(0).suspend();
        let response = connection.send_version(&ApiVersionsRequest::default(), 4).await;
        assert_eq!(response.unwrap().error_code, 0);
    };
    block_on(test).unwrap();
}
