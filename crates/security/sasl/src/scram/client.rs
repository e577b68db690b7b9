//! The SCRAM client, which proves that it knows the password and verifies the server's signature.

use klamm_config::Password;
use subtle::ConstantTimeEq;

use super::message::{ServerFirst, client_final, encoded_name, parse_server_final};
use super::{ITERATIONS_MIN, ScramMechanism, xor};

#[derive(Debug)]
pub(crate) struct ScramClient {
    mechanism: ScramMechanism,
    state: ScramClientState,
}

enum ScramClientState {
    First {
        password: Password,
        nonce: String,
        /// The client-first message without its header, which is the form that the signatures cover.
        bare: String,
    },
    /// Holds the expected server signature, which only a server that has the credential can compute.
    Final(Vec<u8>),
    Finished,
}

impl ScramClient {
    /// Starts an exchange. If `is_token_auth` is set, `name` and `password` belong to a delegation token.
    pub(crate) fn start(
        mechanism: ScramMechanism,
        name: &str,
        password: Password,
        is_token_auth: bool,
        nonce: String,
    ) -> (Self, Vec<u8>) {
        let extension = if is_token_auth { ",tokenauth=true" } else { "" };
        let bare = format!("n={},r={nonce}{extension}", encoded_name(name));
        let token = format!("n,,{bare}").into_bytes();
        let state = ScramClientState::First { password, nonce, bare };
        (Self { mechanism, state }, token)
    }

    /// Returns the response to a server message, or `None` after the server-final message.
    pub(crate) fn evaluate(&mut self, challenge: &[u8]) -> Result<Option<Vec<u8>>, String> {
        match std::mem::replace(&mut self.state, ScramClientState::Finished) {
            ScramClientState::First { password, nonce, bare } => {
                let first = ServerFirst::parse(challenge).ok_or("Invalid SCRAM server first message format")?;
                if !first.nonce.starts_with(&nonce) || first.nonce.len() == nonce.len() {
                    return Err("Invalid server nonce: does not start with client nonce".to_owned());
                }
                if !(ITERATIONS_MIN..=SERVER_ITERATIONS_MAX).contains(&first.iterations) {
                    return Err(format!(
                        "Requested iterations {} is less than the minimum {ITERATIONS_MIN} for {}, or exceeds the \
                         maximum {SERVER_ITERATIONS_MAX}",
                        first.iterations,
                        self.mechanism.name()
                    ));
                }
                let salted = self
                    .mechanism
                    .salt_password(password.value(), &first.salt, first.iterations);
                let (token, signature) = self.prove(&salted, &bare, challenge, &first.nonce);
                self.state = ScramClientState::Final(signature);
                Ok(Some(token))
            }
            ScramClientState::Final(expected) => match parse_server_final(challenge) {
                None => Err("Invalid SCRAM server final message format".to_owned()),
                Some(Err(error)) => Err(format!(
                    "Sasl authentication using {} failed with error: {error}",
                    self.mechanism.name()
                )),
                Some(Ok(signature)) if bool::from(signature.ct_eq(&expected)) => Ok(None),
                Some(Ok(_)) => Err("Invalid server signature in server final message".to_owned()),
            },
            ScramClientState::Finished => Err("Unexpected challenge in Sasl client state".to_owned()),
        }
    }

    /// Returns the client-final message and the expected server signature.
    fn prove(&self, salted: &[u8], bare: &str, challenge: &[u8], nonce: &str) -> (Vec<u8>, Vec<u8>) {
        let without_proof = format!("c={NO_CHANNEL_BINDING},r={nonce}");
        let signed = format!("{bare},{},{without_proof}", String::from_utf8_lossy(challenge));
        let client_key = self.mechanism.client_key(salted);
        let client_signature = self
            .mechanism
            .hmac(&self.mechanism.hash(&client_key), signed.as_bytes());
        let proof = xor(&client_key, &client_signature);
        let token = client_final(&without_proof, &proof);
        let signature = self
            .mechanism
            .hmac(&self.mechanism.server_key(salted), signed.as_bytes());
        (token, signature)
    }
}

/// Formats the state without the password.
impl std::fmt::Debug for ScramClientState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::First { .. } => "First",
            Self::Final(_) => "Final",
            Self::Finished => "Finished",
        })
    }
}

/// `n,,` in Base64, which means no channel binding.
const NO_CHANNEL_BINDING: &str = "biws";
/// The maximum iteration count accepted from a server. Billions of iterations would keep a client busy for hours.
const SERVER_ITERATIONS_MAX: i32 = 1 << 20;
