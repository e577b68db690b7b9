//! Tests the findings about the console's single sign-on, against mock providers.

use klamm_testkit::failure_output;
use serde_json::json;

use super::{TestNode, report};
use crate::assertions::AssertText;
use crate::console::Recipe;
use crate::process::klamm;

/// Checks a recipe with `changes`, in which `~` stands for `klamm.console.oidc.`.
#[track_caller]
fn check(node: &TestNode, recipe: &Recipe, changes: &str, obstacles: &[&str]) -> String {
    node.configure(&format!(
        "klamm.console.listeners=:{}\n{}{}",
        node.port + 2,
        recipe.properties,
        changes.replace('~', "klamm.console.oidc.")
    ));
    report(&mut node.check(), obstacles)
}

#[test]
fn each_recipe_passes() {
    let node = TestNode::formatted();
    for heading in ["Keycloak", "Entra ID", "Okta", "Google", "authentik"] {
        check(&node, &Recipe::start(heading), "", &[]).assert_lacks("klamm.console");
    }
}

#[test]
fn single_sign_on_that_grants_more_than_its_lists_is_an_obstacle_and_stops_the_node() {
    const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                              super.users=User:ANONYMOUS\n";
    let node = TestNode::formatted();
    let recipe = Recipe::start("Keycloak");
    for (changes, remedy) in [
        ("~users=\nklamm.console.users=sso-alice", "List its users there"),
        (
            "~users=\n~user.prefix=\nklamm.console.acl.users=*",
            "List its users there",
        ),
        ("~users=*\n~user.prefix=", "Set klamm.console.oidc.user.prefix"),
        (
            "~users=*\nallow.everyone.if.no.acl.found=true",
            "Remove allow.everyone.if.no.acl.found",
        ),
        ("klamm.console.users=sso-alice", "Remove them from klamm.console.users"),
        (
            "~users=*\nklamm.console.read.only.users=sso-eve",
            "users sso-eve could also log in",
        ),
    ] {
        check(&node, &recipe, &format!("{AUTHORIZER}{changes}"), &[remedy]);
        failure_output(&klamm().arg("server").arg(node.file()).output().unwrap()).assert_contains(remedy);
    }
    for changes in [
        "~users=*",
        "klamm.console.users=admin",
        "~required=true\nklamm.console.users=sso-alice",
    ] {
        check(&node, &recipe, &format!("{AUTHORIZER}{changes}"), &[]);
    }
}

#[test]
fn a_login_from_other_machines_without_tls_needs_an_explicit_scheme() {
    let node = TestNode::formatted();
    let address = format!("0.0.0.0:{}", node.port + 2);
    for (key, login) in [
        ("klamm.console.listeners", "klamm.console.users=alice"),
        (
            "klamm.schema.registry.listeners",
            "klamm.schema.registry.authentication=required",
        ),
    ] {
        let check = |scheme: &str| {
            node.configure(&format!("{key}={scheme}{address}\n{login}"));
            String::from_utf8(node.check().output().unwrap().stdout).unwrap()
        };
        let remedy = format!("Write https://{address}, or http://{address} if");
        check("http://").assert_lacks(&remedy);
        check("").assert_contains(&remedy);
        failure_output(&klamm().arg("server").arg(node.file()).output().unwrap()).assert_contains(&remedy);
    }
}

#[test]
fn a_list_entry_with_a_pattern_or_a_semicolon_causes_a_warning() {
    let node = TestNode::formatted();
    let recipe = Recipe::start("Keycloak");
    for entry in ["sso-*", "sso-alice;sso-bob"] {
        let text = check(&node, &recipe, &format!("~read.only.users={entry}"), &[]);
        text.assert_contains(&format!("{entry} in klamm.console.oidc.read.only.users"));
    }
}

#[test]
fn a_token_endpoint_that_returns_no_token_is_an_obstacle() {
    let node = TestNode::formatted();
    let recipe = Recipe::start("Keycloak");
    let metadata = json!({"token_endpoint": format!("{}/keys", recipe.provider.url())});
    recipe.provider.update(|profile| profile.metadata = metadata);
    check(&node, &recipe, "", &["token endpoint"]);
}

#[test]
fn a_missing_trust_store_is_an_obstacle() {
    let node = TestNode::formatted();
    let missing = node.path("missing.pem");
    let changes = format!(
        "~ssl.truststore.type=PEM\n~ssl.truststore.location={}",
        missing.display()
    );
    check(&node, &Recipe::start("Keycloak"), &changes, &["missing.pem"])
        .assert_contains("klamm.console.oidc.ssl.truststore.location");
}

#[test]
fn settings_that_the_provider_rejects_are_obstacles() {
    let node = TestNode::formatted();
    let recipe = Recipe::start("Keycloak");
    let other_realm = format!("~issuer={}/realms/other", recipe.provider.url());
    for (changes, obstacle, key) in [
        ("~scopes=groups", "Unknown scope <groups>", "oidc.scopes"),
        (
            "~client.secret=canary",
            "Client authentication failed",
            "oidc.client.secret",
        ),
        (
            "klamm.console.url=https://other",
            "https://other/login/oidc/callback",
            "oidc.client.id",
        ),
        (&other_realm, "404", "oidc.issuer"),
    ] {
        check(&node, &recipe, changes, &[obstacle]).assert_contains(&format!("klamm.console.{key}"));
    }
    let algorithms = json!({"id_token_signing_alg_values_supported": ["HS256"]});
    recipe.provider.update(|profile| profile.metadata = algorithms);
    check(&node, &recipe, "", &["public key"]).assert_contains("RS256");
}

#[test]
fn the_email_claim_needs_a_provider_that_verifies_addresses() {
    let node = TestNode::formatted();
    let check = |heading, obstacles: &[&str]| check(&node, &Recipe::start(heading), "~user.claim=email", obstacles);
    check("Entra ID", &["email_verified"]).assert_contains("oid");
    for heading in ["Keycloak", "authentik"] {
        check(heading, &[]).assert_contains("email_verified");
    }
    for heading in ["Okta", "Google"] {
        check(heading, &[]).assert_lacks("email_verified");
    }
}

#[test]
fn a_missing_trust_store_for_an_external_schema_registry_is_an_obstacle() {
    let node = TestNode::formatted();
    node.configure(&format!(
        "klamm.console.listeners=:{}\nklamm.console.schema.registry.url=https://127.0.0.1:{}\n\
         klamm.console.schema.registry.ssl.truststore.location={}",
        node.port + 2,
        node.port + 3,
        node.path("missing.jks").display()
    ));
    report(&mut node.check(), &["missing.jks"]).assert_contains("klamm.console.schema.registry.ssl");
}
