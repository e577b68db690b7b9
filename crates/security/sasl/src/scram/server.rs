//! The SCRAM server, which sends the salt and then verifies the client's proof.

use subtle::ConstantTimeEq;

use super::message::{ClientFinal, ClientFirst, ServerFirst, server_final};
use super::{ITERATIONS_MIN, ScramCredential, ScramMechanism, xor};
use crate::delegation_token::DelegationTokenCredential;
use crate::exchange::{ExchangeError, REPEATED_NONCE, Step};

#[derive(Debug)]
pub(crate) struct ScramServer {
    mechanism: ScramMechanism,
    state: ScramServerState,
    /// The expiry time of the client's delegation token, if it uses one.
    token_expires_at_ms: Option<i64>,
    /// Whether the final message may have the client's nonce before the complete nonce.
    pub(crate) allows_repeated_nonce: bool,
}

#[derive(Debug)]
enum ScramServerState {
    /// Holds the server's part of the nonce.
    First(String),
    Final(Box<PendingChallenge>),
    Finished,
}

/// The state after a challenge, against which the client's response is verified.
#[derive(Debug)]
struct PendingChallenge {
    user: String,
    credential: ScramCredential,
    client_nonce: String,
    nonce: String,
    /// The part of the signed text (the RFC's `AuthMessage`) that precedes the client-final message.
    signed: String,
}

impl ScramServer {
    pub(crate) fn new(mechanism: ScramMechanism, nonce: String) -> Self {
        Self {
            mechanism,
            state: ScramServerState::First(nonce),
            token_expires_at_ms: None,
            allows_repeated_nonce: false,
        }
    }

    pub(crate) fn evaluate(
        &mut self,
        token: &[u8],
        find: impl FnOnce(ScramMechanism, &str) -> Option<ScramCredential>,
        find_token: impl FnOnce(ScramMechanism, &str) -> Option<DelegationTokenCredential>,
    ) -> Result<Step, ExchangeError> {
        match std::mem::replace(&mut self.state, ScramServerState::Finished) {
            ScramServerState::First(nonce) => {
                let first = ClientFirst::parse(token)
                    .ok_or_else(|| undisclosed("Invalid SCRAM client first message format"))?;
                let (user, credential) = if first.is_token_auth {
                    self.look_up_token(&first.name, find_token)?
                } else {
                    let credential = find(self.mechanism, &first.name);
                    let unknown = || undisclosed("Authentication failed: Invalid user credentials");
                    (first.name.clone(), credential.ok_or_else(unknown)?)
                };
                let (pending, challenge) = challenge(first, nonce, user, credential)?;
                self.state = ScramServerState::Final(Box::new(pending));
                Ok(Step::Challenge(challenge.into_bytes()))
            }
            ScramServerState::Final(pending) => {
                let last = ClientFinal::parse(token)
                    .ok_or_else(|| undisclosed("Invalid SCRAM client final message format"))?;
                self.verify_proof(*pending, &last)
            }
            ScramServerState::Finished => Err(undisclosed("Unexpected challenge in Sasl server state")),
        }
    }

    /// Looks up a delegation token and returns its owner and credential.
    fn look_up_token(
        &mut self,
        id: &str,
        find: impl FnOnce(ScramMechanism, &str) -> Option<DelegationTokenCredential>,
    ) -> Result<(String, ScramCredential), ExchangeError> {
        let found = find(self.mechanism, id);
        let unknown = || undisclosed("Token Authentication failed: there is no delegation token with this id");
        let found = found.ok_or_else(unknown)?;
        self.token_expires_at_ms = Some(found.expires_at_ms);
        Ok((found.owner, found.credential))
    }

    pub(crate) fn token_expires_at_ms(&self) -> Option<i64> {
        self.token_expires_at_ms
    }

    fn verify_proof(&self, pending: PendingChallenge, last: &ClientFinal) -> Result<Step, ExchangeError> {
        let PendingChallenge {
            user,
            credential,
            client_nonce,
            nonce,
            signed,
        } = pending;
        let is_nonce = |text: &str| bool::from(text.as_bytes().ct_eq(nonce.as_bytes()));
        let is_repeated = last.nonce.strip_prefix(client_nonce.as_str()).is_some_and(is_nonce);
        if is_repeated && !self.allows_repeated_nonce {
            return Err(undisclosed(REPEATED_NONCE));
        }
        if !is_repeated && !is_nonce(&last.nonce) {
            return Err(undisclosed("Invalid client nonce in the final client message."));
        }
        let signed = format!("{signed},{}", last.without_proof);
        let client_signature = self.mechanism.hmac(&credential.stored_key, signed.as_bytes());
        let client_key = xor(&client_signature, &last.proof);
        let is_valid = last.proof.len() == client_signature.len()
            && bool::from(self.mechanism.hash(&client_key).ct_eq(&credential.stored_key));
        if !is_valid {
            return Err(undisclosed("Invalid client credentials"));
        }
        let signature = self.mechanism.hmac(&credential.server_key, signed.as_bytes());
        let token = server_final(&signature);
        Ok(Step::Done { token, user })
    }
}

/// Builds the challenge for a client that claims to be `user`, and the state for verifying its response.
fn challenge(
    first: ClientFirst,
    server_nonce: String,
    user: String,
    credential: ScramCredential,
) -> Result<(PendingChallenge, String), ExchangeError> {
    if first.authorization_id.as_ref().is_some_and(|id| *id != first.name) {
        return Err(ExchangeError::Disclosed(
            "Authentication failed: Client requested an authorization id that is different from username".to_owned(),
        ));
    }
    if credential.iterations < ITERATIONS_MIN {
        return Err(undisclosed("the credential has too few iterations"));
    }
    let server_first = ServerFirst {
        nonce: format!("{}{server_nonce}", first.nonce),
        salt: credential.salt.to_vec(),
        iterations: credential.iterations,
    };
    let challenge = server_first.to_text();
    let pending = PendingChallenge {
        user,
        credential,
        client_nonce: first.nonce,
        nonce: server_first.nonce,
        signed: format!("{},{challenge}", first.bare),
    };
    Ok((pending, challenge))
}

fn undisclosed(reason: &str) -> ExchangeError {
    ExchangeError::Undisclosed(reason.to_owned())
}
