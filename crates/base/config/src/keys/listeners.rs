//! Listeners, connections and sockets of the network layer.

use crate::definition::{high, keys, low, medium};

keys! {
    /// Addresses to bind, as NAME://host:port; an empty host binds every interface.
    LISTENERS: Vec<String> = high("listeners", "PLAINTEXT://:9092").non_empty_set_of(&[]).per_broker();
    /// Addresses advertised to clients and brokers; defaults to the bound listeners.
    ADVERTISED_LISTENERS: Option<Vec<String>> = high("advertised.listeners", "").non_empty_set_of(&[]);
    /// Security protocol of each listener name, as NAME:PROTOCOL pairs.
    LISTENER_SECURITY_PROTOCOL_MAP: String = low(
        "listener.security.protocol.map",
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
    ).per_broker();
    /// Listener used between brokers; cannot be set together with security.inter.broker.protocol.
    INTER_BROKER_LISTENER_NAME: Option<String> = medium("inter.broker.listener.name", "");
    /// Security protocol between brokers, when no inter-broker listener is named.
    SECURITY_INTER_BROKER_PROTOCOL: String = medium("security.inter.broker.protocol", "PLAINTEXT")
        .one_of(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]);
    /// Listeners that start before the authorizer has finished loading; defaults to the controller listeners.
    EARLY_START_LISTENERS: Option<Vec<String>> = high("early.start.listeners", "").set_of(&[]);
    /// Number of threads that read requests from the sockets and write responses to them.
    NUM_NETWORK_THREADS: i32 = high("num.network.threads", "3").at_least(1).cluster_wide();
    /// Number of threads that process requests, including disk I/O.
    NUM_IO_THREADS: i32 = high("num.io.threads", "8").at_least(1).cluster_wide();
    /// Maximum number of queued requests before the node stops reading from sockets.
    QUEUED_MAX_REQUESTS: i32 = high("queued.max.requests", "500").at_least(1);
    /// Maximum bytes of queued requests before the node stops reading from sockets; -1 for no limit.
    QUEUED_MAX_REQUEST_BYTES: i64 = medium("queued.max.request.bytes", "-1");
    /// Maximum bytes of unsent responses before the node delays requests with large responses; -1 for no limit.
    KLAMM_QUEUED_MAX_RESPONSE_BYTES: i64 = medium("klamm.queued.max.response.bytes", "-1").internal();
    /// Socket send buffer size (SO_SNDBUF) of each connection; -1 uses the OS default.
    SOCKET_SEND_BUFFER_BYTES: i32 = high("socket.send.buffer.bytes", "102400");
    /// Socket receive buffer size (SO_RCVBUF) of each connection; the OS default is used if this is -1 or not set
    /// explicitly.
    SOCKET_RECEIVE_BUFFER_BYTES: i32 = high("socket.receive.buffer.bytes", "102400");
    /// Maximum size of a request.
    SOCKET_REQUEST_MAX_BYTES: i32 = high("socket.request.max.bytes", "104857600").at_least(1);
    /// Maximum number of pending connections on a listener (the listen backlog).
    SOCKET_LISTEN_BACKLOG_SIZE: i32 = medium("socket.listen.backlog.size", "50").at_least(1);
    /// Maximum number of open connections on this node.
    MAX_CONNECTIONS: i32 = medium("max.connections", "2147483647").at_least(0).cluster_wide();
    /// Maximum number of open connections from one IP address.
    MAX_CONNECTIONS_PER_IP: i32 = medium("max.connections.per.ip", "2147483647").at_least(0).cluster_wide();
    /// Overrides of max.connections.per.ip for individual addresses or host names, as host:count pairs.
    MAX_CONNECTIONS_PER_IP_OVERRIDES: String = medium("max.connections.per.ip.overrides", "").cluster_wide();
    /// Maximum number of new connections per second on this node.
    MAX_CONNECTION_CREATION_RATE: i32 = medium("max.connection.creation.rate", "2147483647").at_least(0).cluster_wide();
    /// Time after which an idle connection is closed.
    CONNECTIONS_MAX_IDLE_MS: i64 = medium("connections.max.idle.ms", "600000");
    /// Delay before closing a connection that failed to authenticate.
    CONNECTION_FAILED_AUTHENTICATION_DELAY_MS: i32 =
        low("connection.failed.authentication.delay.ms", "100").at_least(0);
    /// Initial timeout for connecting to another node.
    SOCKET_CONNECTION_SETUP_TIMEOUT_MS: i64 = medium("socket.connection.setup.timeout.ms", "10000");
    /// Maximum timeout for connecting to another node; the timeout grows with each failure.
    SOCKET_CONNECTION_SETUP_TIMEOUT_MAX_MS: i64 = medium("socket.connection.setup.timeout.max.ms", "30000");
    /// Time to wait for the response to a request sent to another node.
    REQUEST_TIMEOUT_MS: i32 = high("request.timeout.ms", "30000");
}
