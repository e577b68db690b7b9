//! Tests single sign-on with valid and invalid tokens. The browser tests log in at a real OpenID Connect provider.

use klamm_testkit::IdentityProvider;
use serde_json::{Value, json};

use super::console_node::{ConsoleNode, HttpResponse, eventually, http_request, now};
use super::login::set_password;
use super::roles;

fn start(issuer: &str, extra: &str) -> ConsoleNode {
    roles::start(&format!(
        "klamm.console.url=https://tools.example.com\nklamm.console.oidc.issuer={issuer}\nklamm.console.oidc.client.id=console\n\
         klamm.console.oidc.client.secret={}\n{extra}",
        IdentityProvider::secret("console")
    ))
}

fn cookie_of(response: &HttpResponse) -> String {
    format!(
        "Cookie: {}\r\n",
        response.header("set-cookie").split(';').next().unwrap()
    )
}

/// Starts a login, and returns its cookie and the request line of its callback. `overrides` replace claims of a valid token.
fn authorize(console: &ConsoleNode, signer: &IdentityProvider, overrides: &Value) -> (String, String) {
    let started = console.get("/login/oidc?next=%2Ftopics%3Fq%3Da%3Bb");
    started.check(303, &[]);
    let (issuer, query) = started.header("location").split_once("/login?").unwrap();
    let parameter = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)).unwrap();
    let mut claims = json!({"iss": issuer, "aud": "console", "sub": "alice", "nonce": parameter("nonce="), "iat": 1, "exp": now() / 1000 + 600});
    claims
        .as_object_mut()
        .unwrap()
        .extend(overrides.as_object().unwrap().clone());
    let code = signer.authorization_code(&claims);
    (
        cookie_of(&started),
        format!("GET /login/oidc/callback?code={code}&state={}", parameter("state=")),
    )
}

fn log_in(console: &ConsoleNode, signer: &IdentityProvider, overrides: &Value) -> HttpResponse {
    let (cookie, callback) = authorize(console, signer, overrides);
    http_request(console.port, &callback, &cookie, "")
}

#[test]
fn a_visitor_has_only_the_rights_of_the_principal_in_every_role() {
    let provider = IdentityProvider::start(600);
    let console = start(
        provider.url(),
        "klamm.console.oidc.users=alice\nklamm.console.oidc.read.only.users=bob",
    );
    console.run("acls --add --allow-principal User:* --operation All --topic t");
    for (user, produce_status) in [("alice", 200), ("bob", 403)] {
        let response = log_in(&console, &provider, &json!({"sub": user}));
        assert_eq!(response.header("location"), "/topics?q=a;b");
        assert!(
            response
                .header("set-cookie")
                .contains("; HttpOnly; SameSite=Lax; Secure;")
        );
        let status = |line| http_request(console.port, line, &cookie_of(&response), "").status;
        eventually("the ACL applies", || (status("GET /topics/t") == 200).then_some(()));
        assert_eq!(status("GET /topics/t/produce"), produce_status);
        assert_eq!(
            ["GET /topics/hidden-topic", "GET /metrics", "POST /acls/new"].map(status),
            [403; 3]
        );
    }
    log_in(&console, &provider, &json!({"sub": "eve"})).check(403, &["User:eve is not a console user"]);
    console.wait_for_audit_event(&["oidc", "User:alice", "CONSOLE"]);
    console.wait_for_audit_event(&["oidc", "User:eve is not"]);
}

#[test]
fn an_invalid_token_or_state_starts_no_session() {
    let provider = IdentityProvider::start(600);
    let console = start(provider.url(), "klamm.console.oidc.users=alice");
    for (overrides, expected) in [
        (json!({"iss": "https://other"}), "'iss'"),
        (json!({"aud": "other"}), "'aud'"),
        (json!({"aud": ["console", "other"]}), "'azp'"),
        (json!({"azp": "other"}), "'azp'"),
        (json!({"exp": 2}), "in the past"),
        (json!({"nonce": "other"}), "'nonce'"),
        (json!({"nonce": null}), "'nonce'"),
        (json!({"sub": ""}), "'sub'"),
        (json!({"sub": "ANONYMOUS"}), "reserved"),
        (json!({"sub": "*"}), "reserved"),
        (json!({"sub": "alice "}), "whitespace"),
        (json!({"sub": "a".repeat(256)}), "too long"),
    ] {
        log_in(&console, &provider, &overrides).check(503, &[expected]);
    }
    log_in(&console, &IdentityProvider::start(600), &json!({})).check(503, &["signature is invalid"]);
    let (cookie, callback) = authorize(&console, &provider, &json!({}));
    let (other_cookie, _) = authorize(&console, &provider, &json!({}));
    for cookie in ["", &other_cookie] {
        http_request(console.port, &callback, cookie, "").check(400, &["was not started in this browser"]);
    }
    http_request(console.port, &format!("{callback}&error=access_denied"), &cookie, "").check(403, &["access_denied"]);
    assert!(console.metrics().contains("\nklamm_console_sessions 0\n"));
    http_request(console.port, &callback, &cookie, "").check(303, &[]);
}

#[test]
fn the_trust_store_claim_prefix_lifetime_and_password_settings_apply() {
    let (provider, certificate) = IdentityProvider::start_with_tls(600);
    let settings = [
        "ssl.truststore.location=DIR/ca.pem",
        "ssl.truststore.type=PEM",
        "user.claim=email",
        "user.prefix=sso-",
        "session.ms=3000",
        "required=true",
    ];
    let settings = settings
        .map(|setting| format!("klamm.console.oidc.{setting}\n"))
        .concat();
    let console = start(
        provider.url(),
        &format!("{settings}klamm.console.oidc.users=*\nklamm.console.acl.users=*"),
    );
    let log = &console.cluster.nodes[0].process.as_ref().unwrap().startup_log;
    assert!(log.contains("cannot load the provider's trust store"), "{log}");
    console
        .get("/login/oidc")
        .check(503, &["Single sign-on failed", "ca.pem"]);
    std::fs::write(console.dir.path().join("ca.pem"), certificate).unwrap();
    log_in(&console, &provider, &json!({"email": "a@example.com"})).check(503, &["email_verified"]);
    let cookie = cookie_of(&log_in(
        &console,
        &provider,
        &json!({"email": "a@example.com", "email_verified": true}),
    ));
    let page = || http_request(console.port, "GET /time-zone", &cookie, "");
    page().check(200, &["Log out sso-a@example.com"]);
    eventually("the session expires", || (page().status == 303).then_some(()));
    set_password(&console, "bob", "secret");
    console
        .post("/login", "", "user=bob&password=secret")
        .check(403, &["accepts only single sign-on"]);
}
