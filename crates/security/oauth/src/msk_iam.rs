//! Generates the OAUTHBEARER tokens of IAM authentication to Amazon MSK.
//!
//! A token is a URL that is presigned with AWS Signature Version 4, in unpadded base64url. The client never requests that
//! URL. Signing is cheap, so each authentication gets a new token.

use std::fmt;
use std::pin::Pin;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use klamm_config::Password;
use klamm_io::Io;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};

use crate::error::OAuthError;

#[derive(Clone, Debug)]
pub struct AwsCredentials {
    pub access_key_id: String,
    pub secret_access_key: Password,
    pub session_token: Option<Password>,
}

pub(crate) struct MskSigner {
    pub(crate) io: Io,
    pub(crate) region: String,
    pub(crate) load_credentials: Box<dyn Fn() -> PendingCredentials + Send + Sync>,
}

type PendingCredentials = Pin<Box<dyn Future<Output = Result<AwsCredentials, String>> + Send>>;

impl MskSigner {
    /// Returns a token and its expiry time in milliseconds since the Unix epoch.
    pub(crate) async fn generate_token(&self) -> Result<(Password, i64), OAuthError> {
        let credentials = (self.load_credentials)().await;
        let credentials =
            credentials.map_err(|reason| OAuthError::new(format!("cannot load AWS credentials: {reason}")))?;
        let now_ms = self.io.clock.wall().0;
        let now = jiff::Timestamp::from_millisecond(now_ms).map_err(|error| OAuthError::new(error.to_string()))?;
        let url = format!(
            "{}&User-Agent=klamm%2F{}",
            presign(&self.region, &credentials, now),
            env!("CARGO_PKG_VERSION")
        );
        let token = URL_SAFE_NO_PAD.encode(url);
        Ok((Password::new(&token), now_ms + LIFETIME_SECONDS * 1000))
    }
}

impl fmt::Debug for MskSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MskSigner({})", self.region)
    }
}

fn presign(region: &str, credentials: &AwsCredentials, now: jiff::Timestamp) -> String {
    let host = format!("kafka.{region}.amazonaws.com");
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/{region}/kafka-cluster/aws4_request", now.strftime("%Y%m%d"));
    let escape = |text: &str| utf8_percent_encode(text, RESERVED).to_string();
    let credential = escape(&format!("{}/{scope}", credentials.access_key_id));
    let session = credentials.session_token.as_ref();
    let session = session.map_or_else(String::new, |token| {
        format!("&X-Amz-Security-Token={}", escape(token.value()))
    });
    // The signature covers the parameters in sorted order.
    let query = format!(
        "Action=kafka-cluster%3AConnect&X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={credential}&X-Amz-Date={time}\
         &X-Amz-Expires={LIFETIME_SECONDS}{session}&X-Amz-SignedHeaders=host"
    );
    let request = format!(
        "GET\n/\n{query}\nhost:{host}\n\nhost\n{}",
        const_hex::encode(Sha256::digest(b""))
    );
    let message = format!(
        "{ALGORITHM}\n{time}\n{scope}\n{}",
        const_hex::encode(Sha256::digest(request))
    );
    let secret = format!("AWS4{}", credentials.secret_access_key.value()).into_bytes();
    let key = scope.split('/').fold(secret, |key, part| sign(&key, part));
    format!(
        "https://{host}/?{query}&X-Amz-Signature={}",
        const_hex::encode(sign(&key, &message))
    )
}

fn sign(key: &[u8], message: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts a key of any length");
    mac.update(message.as_bytes());
    mac.finalize().into_bytes().to_vec()
}

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const LIFETIME_SECONDS: i64 = 900;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[cfg(test)]
mod tests {
    use super::*;

    /// aws-msk-iam-sasl-signer-python 1.0.2 generated the signatures, with the same credentials and time.
    #[test]
    fn signatures_equal_those_of_the_aws_signer() {
        for (session_token, signature) in [
            (None, "8c0fddebcef7b90c15238fafcadeba5d171fe2b1b658445f6047e147401e5f2e"),
            (
                Some("a+b/c=~*d"),
                "94ad8bfdd7d1e5b943d7291bb0a517261385f80bb4f6238b2c0b7b1c56d61087",
            ),
        ] {
            let credentials = AwsCredentials {
                access_key_id: "TESTKEYID".to_owned(),
                secret_access_key: Password::new("test/secret+key"),
                session_token: session_token.map(Password::new),
            };
            let url = presign(
                "eu-west-1",
                &credentials,
                jiff::Timestamp::from_second(1_700_000_000).unwrap(),
            );
            assert!(url.starts_with("https://kafka.eu-west-1.amazonaws.com/?Action=kafka-cluster%3AConnect&"));
            assert!(url.ends_with(&format!("&X-Amz-Signature={signature}")), "{url}");
        }
    }
}
