//! Follows the manual's recipes for single sign-on against mocks, which behave as the providers' documentation describes.
//! The compatibility case `keycloak` logs in at a real provider.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use klamm_testkit::{OidcProfile, OidcProvider};
use serde_json::json;

use super::console_node::{ConsoleNode, HttpResponse, eventually, http_request, now};
use super::login::set_password;
use super::roles::{self, User};

/// A mock provider, and the manual's settings with the mock's address in place of the provider's.
pub(crate) struct Recipe {
    pub(crate) provider: OidcProvider,
    pub(crate) properties: String,
    /// The first user that the recipe lists, who owns the mock's account.
    user: String,
}

/// A browser with its cookies for the console, oldest first.
struct Browser<'a> {
    console: &'a ConsoleNode,
    cookies: Vec<(String, String)>,
}

impl Recipe {
    pub(crate) fn start(heading: &str) -> Self {
        let manual = include_str!("../../../../docs/operating/single-sign-on.md");
        let (_, section) = manual.split_once(&format!("\n## {heading}\n")).unwrap();
        let (_, block) = section.split_once("```properties\n").unwrap();
        let (block, _) = block.split_once("```").unwrap();
        let settings: BTreeMap<&str, &str> = block.lines().filter_map(|line| line.split_once('=')).collect();
        let setting = |key: &str| settings[&*format!("klamm.console.{key}")];
        let issuer = setting("oidc.issuer");
        let origin = issuer.split('/').take(3).collect::<Vec<_>>().join("/");
        let provider = OidcProvider::start(OidcProfile {
            issuer_path: issuer[origin.len()..].to_owned(),
            client_id: setting("oidc.client.id").to_owned(),
            client_secret: setting("oidc.client.secret").to_owned(),
            redirect_uri: format!("{}/login/oidc/callback", setting("url")),
            ..profile_of(heading)
        });
        Self {
            properties: block.replace(&origin, provider.url()),
            user: setting("oidc.users").split(',').next().unwrap().to_owned(),
            provider,
        }
    }

    fn start_console(&self, extra: &str) -> ConsoleNode {
        roles::start(&format!("{}{extra}", self.properties))
    }
}

/// Returns the metadata and the claims of a provider with its default settings.
fn profile_of(provider: &str) -> OidcProfile {
    const EMAIL: &str = "alice@example.com";
    let (metadata, id_token, user_info) = match provider {
        "Entra ID" => (
            json!({
                "token_endpoint_auth_methods_supported": ["client_secret_post", "private_key_jwt"],
                "claims_supported": ["sub", "iss", "aud", "exp", "iat", "nonce", "preferred_username", "name", "tid", "email"],
                "msgraph_host": "graph.microsoft.com",
            }),
            json!({"sub": "pairwise", "oid": "aaaaaaaa-0000-1111-2222-bbbbbbbbbbbb", "preferred_username": EMAIL, "email": EMAIL, "ver": "2.0"}),
            json!({"sub": "pairwise", "name": "Alice", "email": EMAIL}),
        ),
        "Okta" => (
            json!({"claims_supported": ["sub", "preferred_username", "email", "email_verified"]}),
            json!({"sub": "00u1", "preferred_username": EMAIL, "email": EMAIL, "ver": 1}),
            json!({"sub": "00u1", "preferred_username": EMAIL, "email": EMAIL, "email_verified": true}),
        ),
        "Google" => (
            json!({
                "token_endpoint_auth_methods_supported": ["client_secret_post", "client_secret_basic"],
                "claims_supported": ["aud", "email", "email_verified", "exp", "iat", "iss", "name", "sub"],
            }),
            json!({"sub": "1076", "azp": "1234-example.apps.googleusercontent.com", "hd": "example.com", "email": EMAIL, "email_verified": true}),
            json!({"sub": "1076", "hd": "example.com", "email": EMAIL, "email_verified": true}),
        ),
        "Keycloak" | "authentik" => {
            let claims = json!({"sub": "f3a1", "preferred_username": "alice", "email": EMAIL, "email_verified": false});
            let mut supported = vec!["sub", "preferred_username", "email"];
            supported.extend((provider == "authentik").then_some("email_verified"));
            (json!({"claims_supported": supported}), claims.clone(), claims)
        }
        _ => panic!("{provider} has no mock"),
    };
    OidcProfile {
        metadata,
        id_token,
        user_info,
        expects_secret_in_form: provider == "Entra ID",
        ..OidcProfile::default()
    }
}

impl<'a> Browser<'a> {
    fn new(console: &'a ConsoleNode) -> Self {
        let cookies = Vec::new();
        Self { console, cookies }
    }

    fn get(&mut self, path: &str) -> HttpResponse {
        let header = format!("Cookie: {}\r\n", self.cookie_header());
        let response = http_request(self.console.port, &format!("GET {path}"), &header, "");
        for line in response
            .head
            .lines()
            .filter_map(|line| line.strip_prefix("set-cookie: "))
        {
            let (name, value) = line.split(';').next().unwrap().split_once('=').unwrap();
            self.cookies.retain(|(other, _)| other != name);
            if !line.ends_with("Max-Age=0") {
                self.cookies.push((name.to_owned(), value.to_owned()));
            }
        }
        response
    }

    fn cookie_header(&self) -> String {
        let pairs = self.cookies.iter().map(|(name, value)| format!("{name}={value}"));
        pairs.collect::<Vec<_>>().join("; ")
    }

    /// Starts a login that leads to the page `next`, and returns the path to which the provider redirects.
    fn authorize(&mut self, next: &str) -> String {
        let started = self.get(&format!("/login/oidc?next={next}"));
        started.check(303, &[]);
        let url = started.header("location").strip_prefix("http://127.0.0.1:").unwrap();
        let (port, path) = url.split_once('/').unwrap();
        let redirect = http_request(port.parse().unwrap(), &format!("GET /{path}"), "", "");
        let callback = redirect.header("location").strip_prefix("https://tools.example.com");
        callback.unwrap().to_owned()
    }

    fn log_in(&mut self) -> HttpResponse {
        let callback = self.authorize("/");
        self.get(&callback)
    }
}

#[test]
fn each_recipe_logs_in_a_default_account_with_only_its_acls() {
    for heading in ["Keycloak", "Entra ID", "Okta", "Google", "authentik"] {
        let recipe = Recipe::start(heading);
        let console = recipe.start_console("");
        let mut browser = Browser::new(&console);
        browser.log_in().check(303, &[]);
        let denial = format!("User:{} lacks the Read permission", recipe.user);
        browser.get("/topics/t/messages").check(403, &[&denial]);
        assert!(!console.get("/login").text().contains("type=\"password\""));
    }
}

#[test]
fn each_list_admits_its_users_by_only_one_way_of_logging_in() {
    let recipe = Recipe::start("Keycloak");
    let console = recipe.start_console("klamm.console.users=admin\nklamm.console.oidc.read.only.users=sso-carol");
    for user in ["sso-alice", "sso-carol"] {
        set_password(&console, user, "secret");
    }
    User::log_in(&console, "admin")
        .get("/topics/t/messages")
        .check(200, &[]);
    for user in ["sso-alice", "sso-carol"] {
        let response = console.post("/login", "", &format!("user={user}&password=secret"));
        response.check(403, &["not a console user"]);
    }

    console.run("acls --add --allow-principal User:* --operation All --topic t");
    let log_in = |account: &str| {
        recipe
            .provider
            .update(|profile| profile.id_token["preferred_username"] = json!(account));
        let mut browser = Browser::new(&console);
        (browser.log_in(), browser)
    };
    log_in("admin").0.check(
        403,
        &["User:sso-admin is not a console user", "klamm.console.oidc.users"],
    );
    for (account, produce_status) in [("alice", 200), ("carol", 403)] {
        let (_, mut browser) = log_in(account);
        eventually("the ACL applies", || {
            (browser.get("/topics/t").status == 200).then_some(())
        });
        assert_eq!(browser.get("/topics/t/produce").status, produce_status);
        assert_eq!(browser.get("/topics/hidden-topic").status, 403);
    }
}

/// Starts a console without an authorizer from the Keycloak recipe.
fn start_without_authorizer(extra: &str) -> (OidcProvider, ConsoleNode) {
    let Recipe {
        provider, properties, ..
    } = Recipe::start("Keycloak");
    let properties = properties + &extra.replace("PROVIDER", provider.url());
    (provider, ConsoleNode::start(&properties))
}

#[test]
fn a_failed_login_shows_the_reason_and_the_remedy() {
    let (_, console) = start_without_authorizer("klamm.console.oidc.scopes=profile,script");
    let response = Browser::new(&console).log_in();
    response.check(
        403,
        &[
            "invalid_scope",
            "Unknown scope &lt;script&gt;",
            "klamm.console.oidc.scopes",
        ],
    );

    let (provider, console) = start_without_authorizer("klamm.console.oidc.user.claim=email");
    let response = Browser::new(&console).log_in();
    response.check(503, &["email_verified", "such as preferred_username"]);
    provider.update(|profile| profile.client_secret = "rotated".to_owned());
    let response = Browser::new(&console).log_in();
    response.check(
        503,
        &["Client authentication failed", "klamm.console.oidc.client.secret"],
    );
}

#[test]
fn logins_in_several_tabs_all_succeed() {
    let (_, console) = start_without_authorizer("");
    let mut browser = Browser::new(&console);
    let pages = ["/topics", "/groups"];
    let callbacks = pages.map(|page| browser.authorize(page));
    for (page, callback) in pages.iter().zip(callbacks) {
        assert_eq!(browser.get(&callback).header("location"), format!("/kafka{page}"));
    }
    assert_eq!(browser.cookies.len(), 1, "only the session's cookie remains");

    // Proxies commonly reject a header of more than 8 KiB.
    let long_page = format!("/{}", "a".repeat(2000));
    let callbacks = [(); 10].map(|()| browser.authorize(&long_page));
    assert!(browser.cookie_header().len() < 7000);
    browser.get(&callbacks[0]).check(400, &["This login has expired"]);
    for callback in &callbacks[8..] {
        browser.get(callback).check(303, &[]);
    }
}

#[test]
fn thirty_simultaneous_logins_succeed() {
    let (provider, console) = start_without_authorizer("");
    provider.update(|profile| profile.delay = Duration::from_millis(500));
    thread::scope(|scope| {
        for _ in 0..30 {
            scope.spawn(|| Browser::new(&console).log_in().check(303, &[]));
        }
    });
}

#[test]
fn the_discovery_url_applies() {
    let (provider, console) = start_without_authorizer("klamm.console.oidc.discovery.url=PROVIDER/metadata?appid=1");
    provider.update(|profile| profile.discovery_target = Some("/metadata?appid=1"));
    Browser::new(&console).log_in().check(303, &[]);
    provider.update(|profile| profile.issuer_path = "/other".to_owned());
    console.get("/login/oidc").check(503, &["must match it exactly"]);
}

#[test]
fn the_client_authentication_method_applies() {
    let (provider, console) =
        start_without_authorizer("klamm.console.oidc.client.authentication.method=client_secret_post");
    provider.update(|profile| profile.expects_secret_in_form = true);
    Browser::new(&console).log_in().check(303, &[]);
}

#[test]
fn the_clock_skew_applies() {
    let (provider, console) = start_without_authorizer("klamm.console.oidc.clock.skew.seconds=600");
    provider.update(|profile| profile.id_token["nbf"] = json!(now() / 1000 + 500));
    Browser::new(&console).log_in().check(303, &[]);
    provider.update(|profile| profile.id_token["nbf"] = json!(now() / 1000 + 900));
    let response = Browser::new(&console).log_in();
    response.check(503, &["'nbf'", "klamm.console.oidc.clock.skew.seconds"]);
}

#[test]
fn a_token_needs_every_expected_claim() {
    let (provider, console) =
        start_without_authorizer("klamm.console.oidc.expected.claims=hd=a.com,hd=b.com,roles=kafka");
    for (domain, roles, status) in [
        (json!("a.com"), json!("kafka"), 303),
        (json!("b.com"), json!(["other", "kafka"]), 303),
        (json!("c.com"), json!(["kafka"]), 403),
        (json!(null), json!(["kafka"]), 403),
        (json!("a.com"), json!(["kafka-x"]), 403),
    ] {
        provider.update(|profile| {
            profile.id_token["hd"] = domain;
            profile.id_token["roles"] = roles;
        });
        Browser::new(&console).log_in().check(status, &[]);
    }
}
