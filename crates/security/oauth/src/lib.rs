//! Token validation and retrieval for OAUTHBEARER, and the console's OpenID Connect login ([`RelyingParty`]).
//!
//! [`NodeOAuth`] holds a node's state, [`TokenValidator`] validates client tokens for one listener, and [`TokenSource`]
//! supplies a client's token. `jsonwebtoken` parses JWTs and verifies their signatures. Background tasks refresh keys
//! and tokens. Reads from endpoints and files are limited in size and time. Tokens and secrets are never printed.

mod allowlist;
mod assertion;
mod error;
mod http;
mod key_set;
mod location;
mod msk_iam;
mod node;
mod relying_party;
mod retriever;
mod settings;
mod signed;
mod strimzi;
mod token_source;
mod unsecured;
mod validator;
mod verification_keys;

pub use error::OAuthError;
pub use key_set::KeySet;
pub use msk_iam::AwsCredentials;
pub use node::NodeOAuth;
pub use relying_party::{CALLBACK_PATH, Diagnosis, LoginProblem, LoginSecret, RelyingParty, fuzzing};
pub use token_source::{Token, TokenSource};
pub use validator::TokenValidator;
