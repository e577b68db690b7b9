//! Feeds any bytes to the server and client sides of PLAIN, SCRAM and OAUTHBEARER. The byte 0xff separates the messages
//! of an exchange.
//!
//! Checked: nothing panics, SCRAM accepts no client and no server that lacks the key, and PLAIN and OAUTHBEARER accept
//! only a message that contains the password or token.

#![no_main]

use std::collections::BTreeMap;

use klamm_config::{Password, Properties};
use klamm_sasl::{
    BearerRejection, BearerStep, BearerToken, ClientSasl, DelegationTokenCredential, ITERATIONS_MIN, JaasConfiguration,
    Mechanism, ScramMechanism, ServerExchange, Step,
};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let messages: Vec<&[u8]> = data.split(|byte| *byte == 0xff).take(4).collect();
    password_server(Mechanism::Plain, &messages);
    password_server(Mechanism::Scram(ScramMechanism::Sha256), &messages);
    password_server(Mechanism::Scram(ScramMechanism::Sha512), &messages);
    bearer_server(&messages);
    client("PLAIN", "plain.PlainLoginModule", &messages);
    client("OAUTHBEARER", "oauthbearer.OAuthBearerLoginModule", &messages);
    if !requests_many_iterations(data) {
        client("SCRAM-SHA-256", "scram.ScramLoginModule", &messages);
    }
});

fn password_server(mechanism: Mechanism, messages: &[&[u8]]) {
    let users = BTreeMap::from([("alice".to_owned(), Password::new(PASSWORD))]);
    let credential = |mechanism: ScramMechanism| mechanism.credential(b"salt".to_vec(), &[7; 32], ITERATIONS_MIN);
    let mut exchange = ServerExchange::new(mechanism, "server".to_owned());
    for message in messages {
        let scram = |mechanism, user: &str| (user == "alice").then(|| credential(mechanism));
        let delegated = |mechanism, _: &str| {
            Some(DelegationTokenCredential {
                owner: "alice".to_owned(),
                credential: credential(mechanism),
                expires_at_ms: 0,
            })
        };
        if let Ok(Step::Done { user, .. }) = exchange.evaluate(message, &users, scram, delegated) {
            assert_eq!((mechanism, user.as_str()), (Mechanism::Plain, "alice"));
            assert!(message.ends_with(PASSWORD.as_bytes()));
        }
    }
}

fn bearer_server(messages: &[&[u8]]) {
    let mut exchange = ServerExchange::new(Mechanism::OAuthBearer, String::new());
    for message in messages {
        let validate = |token: &str| {
            let valid = BearerToken {
                user: "alice".to_owned(),
                expires_at_ms: 0,
            };
            (token == PASSWORD).then_some(valid).ok_or(BearerRejection {
                status: "invalid_token",
                scope: None,
                reason: String::new(),
            })
        };
        if let Ok(BearerStep::Done(_)) = exchange.evaluate_bearer(message, validate) {
            assert!(String::from_utf8_lossy(message).contains(PASSWORD));
        }
    }
}

fn client(mechanism: &str, module: &str, challenges: &[&[u8]]) {
    let mut properties = Properties::new();
    properties.set("sasl.mechanism", mechanism);
    let entry = format!("org.apache.kafka.common.security.{module} required username=alice password={PASSWORD};");
    properties.set("sasl.jaas.config", entry);
    let sasl = ClientSasl::for_client(&properties, &JaasConfiguration::default()).unwrap();
    let (mut exchange, _) = sasl.start("client".to_owned(), None).unwrap();
    for challenge in challenges {
        // The server's signature depends on the password, so the input cannot complete a SCRAM exchange.
        let is_complete = exchange.evaluate(challenge) == Ok(None);
        assert!(!is_complete || !mechanism.starts_with("SCRAM"));
    }
}

/// Returns whether a SCRAM server demands an iteration count that is valid but would take most of the fuzzer's time.
fn requests_many_iterations(data: &[u8]) -> bool {
    String::from_utf8_lossy(data).split(",i=").skip(1).any(|rest| {
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        digits
            .parse()
            .is_ok_and(|count: i32| (ITERATIONS_MIN + 1..=1 << 20).contains(&count))
    })
}

const PASSWORD: &str = "wonder";
