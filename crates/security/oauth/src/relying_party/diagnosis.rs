//! Tests the settings of single sign-on at the provider, as far as that is possible without a user.

use hyper::StatusCode;
use hyper::header::LOCATION;
use klamm_tls::ClientTls;
use serde_json::Value;

use super::problem::{CLAIM_REMEDY, CLIENT_REMEDY, LoginProblem};
use super::{LoginSecret, RelyingParty};

#[derive(Debug, Default)]
pub struct Diagnosis {
    /// The problems that fail every login.
    pub errors: Vec<LoginProblem>,
    /// The problems that may fail the logins of some accounts.
    pub warnings: Vec<LoginProblem>,
}

impl RelyingParty {
    /// Sends the requests of a login, with an invalid authorization code.
    pub async fn diagnose(&self) -> Diagnosis {
        let mut diagnosis = Diagnosis::default();
        let provider = match self.check_trust_store() {
            Ok(()) => self.discover().await,
            Err(problem) => Err(problem),
        };
        let provider = match provider {
            Ok(provider) => provider,
            Err(problem) => {
                diagnosis.errors.push(problem);
                return diagnosis;
            }
        };
        let secret = LoginSecret::generate(&self.io);
        let results = [
            self.check_signing_keys(&provider).await,
            self.check_authorization(&provider, &secret).await,
            self.check_client(&provider, &secret, &mut diagnosis.warnings).await,
        ];
        diagnosis.errors.extend(results.into_iter().filter_map(Result::err));
        if self.user_claim == "email" {
            check_email_claim(&provider, &self.issuer, &mut diagnosis);
        }
        diagnosis
    }

    /// Reads the configured trust store from disk, if there is one.
    pub fn check_trust_store(&self) -> Result<(), LoginProblem> {
        if !self.has_trust_store {
            return Ok(());
        }
        ClientTls::load(&self.io, &self.tls).map(drop).map_err(|error| {
            LoginProblem::new(
                format!("cannot load the provider's trust store: {error}"),
                "Correct klamm.console.oidc.ssl.truststore.location, .type and .password.",
            )
        })
    }

    async fn check_signing_keys(&self, provider: &Value) -> Result<(), LoginProblem> {
        let algorithms = provider["id_token_signing_alg_values_supported"].as_array();
        let is_hmac = |algorithm: &Value| algorithm.as_str().is_some_and(|name| name.starts_with("HS"));
        if algorithms.is_some_and(|algorithms| algorithms.iter().all(is_hmac))
            || self.fetch_keys(provider).await?.key_count() == 0
        {
            return Err(LoginProblem::new(
                "the provider has no usable public key for ID tokens",
                "Select a signing key for RS256 or ES256 at the provider.",
            ));
        }
        Ok(())
    }

    async fn check_authorization(&self, provider: &Value, secret: &LoginSecret) -> Result<(), LoginProblem> {
        let Ok(uri) = self.build_authorization_url(provider, secret)?.parse() else {
            return Ok(());
        };
        // Only browsers need to reach this endpoint, so a failed connection or another status proves nothing.
        let Ok(response) = self.client(uri).http.get(None).await else {
            return Ok(());
        };
        if response.status() == StatusCode::BAD_REQUEST {
            return Err(LoginProblem::new(
                format!(
                    "the provider rejects the client ID or the redirect URI {}",
                    self.redirect_uri
                ),
                "Register that redirect URI at the provider, or correct klamm.console.url or klamm.console.oidc.client.id.",
            ));
        }
        let location = response.headers().get(LOCATION).and_then(|url| url.to_str().ok());
        let query = location.and_then(|url| url.strip_prefix(&self.redirect_uri)?.strip_prefix('?'));
        let field = |name: &str| {
            let mut fields = form_urlencoded::parse(query?.as_bytes());
            fields.find_map(|(key, value)| (key == name).then_some(value))
        };
        match field("error") {
            Some(error) => Err(LoginProblem::of_redirect(
                &error,
                &field("error_description").unwrap_or_default(),
            )),
            None => Ok(()),
        }
    }

    async fn check_client(
        &self,
        provider: &Value,
        secret: &LoginSecret,
        warnings: &mut Vec<LoginProblem>,
    ) -> Result<(), LoginProblem> {
        match self.request_tokens(provider, "klamm-check", secret).await? {
            Err(rejection) if rejection.remedy == CLIENT_REMEDY => Err(rejection),
            // Only this error shows that the provider has accepted the client.
            Err(rejection) if !rejection.reason.contains("invalid_grant") => {
                let reason = format!(
                    "the client's credentials could not be verified, because of {}",
                    rejection.reason
                );
                warnings.push(LoginProblem::new(reason, CLIENT_REMEDY));
                Ok(())
            }
            Ok(tokens) if !tokens["id_token"].is_string() => Err(LoginProblem::new(
                "the token endpoint reports success, but returns no ID token",
                "Check token_endpoint in the provider's metadata, and any proxy in front of it.",
            )),
            _ => Ok(()),
        }
    }
}

/// Reports a provider that does not verify email addresses by default.
fn check_email_claim(provider: &Value, issuer: &str, diagnosis: &mut Diagnosis) {
    let is_entra_id = provider["msgraph_host"].is_string();
    // authentik announces the claim, but its default value is false.
    let is_authentik = issuer.contains("/application/o/");
    let is_announced = provider["claims_supported"]
        .as_array()
        .is_some_and(|claims| claims.iter().any(|claim| claim == "email_verified"));
    if is_entra_id {
        let reason = "the claim email needs email_verified, which Entra ID does not send";
        diagnosis.errors.push(LoginProblem::new(reason, CLAIM_REMEDY));
    } else if is_authentik || !is_announced {
        let reason =
            "the claim email admits only accounts with email_verified, which this provider may not set by default";
        diagnosis.warnings.push(LoginProblem::new(reason, CLAIM_REMEDY));
    }
}
