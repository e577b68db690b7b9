//! Tests that the console requires a login if users are configured, and that it rejects cross-site requests.

use std::net::TcpStream;
use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::console_node::{ConsoleNode, eventually, http_request, http_request_over};
use crate::process::reserve_port_pair;

pub(super) fn set_password(console: &ConsoleNode, user: &str, password: &str) {
    console.run(&format!(
        "configs --entity-type users --entity-name {user} --alter --add-config SCRAM-SHA-512=[password={password}]"
    ));
}

/// Logs in and returns the `Cookie` header.
pub(super) fn log_in(console: &ConsoleNode, form: &str) -> String {
    let response = eventually("the password is known", || {
        Some(console.post("/login", "", form)).filter(|response| response.status == 303)
    });
    format!(
        "Cookie: other=1; {}\r\n",
        response.header("set-cookie").split(';').next().unwrap()
    )
}

#[test]
fn only_listed_users_with_a_current_password_can_log_in() {
    let console = ConsoleNode::start("klamm.console.users=alice,carol\nklamm.audit.file=DIR/audit.jsonl");
    set_password(&console, "bob", "second-canary");
    set_password(&console, "alice", "first-canary");
    let status = |cookie: &str, path: &str| http_request(console.port, &format!("GET {path}"), cookie, "").status;
    for path in [
        "/",
        "/topics",
        "/changes",
        "/topics/t/messages/0/0/value",
        "/assets",
        "/nothing",
    ] {
        assert_eq!(status("", path), 303, "{path}");
    }
    assert_eq!(status("", "/metrics"), 401);
    assert_eq!(console.post("/new-topic", "", "name=t").header("location"), "/login");
    assert_eq!([status("", "/health/ready"), status("", "/login")], [200; 2]);

    let cookie = log_in(&console, "user=alice&password=first-canary");
    for form in [
        "user=alice&password=second-canary",
        "user=bob&password=second-canary",
        "user=carol&password=",
        "user=first-canary&password=alice",
    ] {
        let denied = console.post("/login", "", form);
        assert_eq!((denied.status, denied.header("set-cookie")), (403, ""), "{form}");
    }
    assert_eq!([status(&cookie, "/"), status(&cookie, "/metrics")], [200; 2]);
    assert_eq!(
        console.post("/new-topic", &cookie, "name=hers").header("location"),
        "/topics/hers?done=created"
    );
    assert_eq!(console.run("topics --list"), "hers\n");
    eventually("the change is attributed to its user", || {
        let changes = http_request(console.port, "GET /changes", &cookie, "").rows();
        changes
            .iter()
            .any(|row| row[1] == "topic hers" && row[3].contains("klamm-console/alice"))
            .then_some(())
    });

    console.post("/logout", &cookie, "");
    assert_eq!(status(&cookie, "/"), 303);
    let cookie = log_in(&console, "user=alice&password=first-canary");
    set_password(&console, "alice", "third-canary");
    eventually("the password change ends the session", || {
        (status(&cookie, "/") == 303).then_some(())
    });

    let events = || std::fs::read_to_string(console.dir.path().join("audit.jsonl")).unwrap();
    eventually("the denied login is audited", || {
        events().contains("not among klamm.console.users").then_some(())
    });
    eventually("the unknown user is audited", || {
        events().contains("User:unknown").then_some(())
    });
    assert!(events().contains("User:bob") && !events().contains("canary"));
}

#[test]
fn cross_site_requests_are_rejected() {
    let console = ConsoleNode::start("");
    for foreign in [
        "Origin: http://example.com\r\n",
        "Sec-Fetch-Site: cross-site\r\n",
        "Host: example.com\r\n",
    ] {
        assert_eq!(
            console.post("/new-topic", foreign, "name=theirs").status,
            403,
            "{foreign}"
        );
    }
    assert_eq!(
        http_request(console.port, "GET /topics", "Host: example.com\r\n", "").status,
        403
    );
    assert_eq!(console.get("/new-topic?name=theirs").status, 200);
    assert_eq!(
        console
            .post("/new-topic", "Origin: http://localhost\r\n", "name=ours")
            .status,
        303
    );
    assert_eq!(console.run("topics --list"), "ours\n");
    assert!(
        console
            .get("/")
            .header("content-security-policy")
            .contains("frame-ancestors 'none'")
    );
}

#[test]
fn the_console_serves_tls_with_its_own_key_store() {
    let certificate = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let store = tempfile::NamedTempFile::new().unwrap();
    let port = reserve_port_pair();
    std::fs::write(
        &store,
        certificate.signing_key.serialize_pem() + &certificate.cert.pem(),
    )
    .unwrap();
    let console = ConsoleNode::start(&format!(
        "klamm.console.listeners=https://:{port}\nklamm.console.users=alice\nlistener.name.console.ssl.keystore.type=PEM\n\
         listener.name.console.ssl.keystore.location={}",
        store.path().display()
    ));
    set_password(&console, "alice", "secret");
    let mut trusted = RootCertStore::empty();
    trusted.add(certificate.cert.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let config = Arc::new(
        config
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(trusted)
            .with_no_client_auth(),
    );
    let response = eventually("the password is known", || {
        let session = ClientConnection::new(config.clone(), "localhost".try_into().unwrap()).unwrap();
        let stream = StreamOwned::new(session, TcpStream::connect(("127.0.0.1", port)).unwrap());
        Some(http_request_over(
            stream,
            "POST /login",
            "",
            "user=alice&password=secret",
        ))
        .filter(|response| response.status == 303)
    });
    assert!(
        response
            .header("set-cookie")
            .contains("; HttpOnly; SameSite=Lax; Secure;"),
        "{}",
        response.head
    );
}
