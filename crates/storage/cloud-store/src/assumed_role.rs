//! Exchanges AWS credentials for those of a role (STS AssumeRole), which the `object_store` crate lacks.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use klamm_io::{Io, Monotonic};
use object_store::CredentialProvider;
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::HttpClient;
use parking_lot::Mutex;

/// The parameters of AssumeRole.
#[derive(Clone, Debug)]
pub struct AwsRole {
    pub arn: String,
    pub session_name: String,
    pub external_id: Option<String>,
    pub sts_region: String,
    /// The URL of STS, or `None` for the region's.
    pub sts_endpoint: Option<String>,
}

pub(crate) struct AssumedRole {
    pub(crate) io: Io,
    pub(crate) http: HttpClient,
    pub(crate) caller: AwsCredentialProvider,
    pub(crate) role: AwsRole,
    /// The current credentials, and the time of their renewal.
    pub(crate) current: Mutex<Option<(Arc<AwsCredential>, Monotonic)>>,
}

impl AssumedRole {
    async fn request_credentials(&self) -> Result<AwsCredential, Box<dyn std::error::Error + Send + Sync>> {
        let caller = self.caller.get_credential().await?;
        let region = &self.role.sts_region;
        let suffix = if crate::s3::is_in_china(region) { ".cn" } else { "" };
        let regional = format!("https://sts.{region}.amazonaws.com{suffix}");
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("Action", "AssumeRole")
            .append_pair("Version", "2011-06-15")
            .append_pair("RoleArn", &self.role.arn)
            .append_pair("RoleSessionName", &self.role.session_name)
            .extend_pairs(self.role.external_id.iter().map(|id| ("ExternalId", id)))
            .finish();
        let mut request = Request::post(self.role.sts_endpoint.as_ref().unwrap_or(&regional))
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.into())?;
        if request.uri().scheme().is_none() {
            return Err("the STS endpoint must be a URL".into());
        }
        AwsAuthorizer::new(&caller, "sts", region).try_authorize(&mut request, None)?;
        let (head, body) = self.http.execute(request).await?.into_parts();
        let body = body.bytes().await?;
        let body = String::from_utf8_lossy(&body);
        if !head.status.is_success() {
            // The rest of the body may repeat the caller's session token.
            let code = read_element(&body, "Code").unwrap_or_default();
            return Err(format!(
                "STS responded with {} {code}; check the role's trust policy",
                head.status
            )
            .into());
        }
        let read = |name| read_element(&body, name).ok_or_else(|| format!("the response of STS has no {name}"));
        Ok(AwsCredential {
            key_id: read("AccessKeyId")?,
            secret_key: read("SecretAccessKey")?,
            token: Some(read("SessionToken")?),
        })
    }
}

#[async_trait]
impl CredentialProvider for AssumedRole {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let now = self.io.clock.monotonic();
        let current = self.current.lock().clone();
        if let Some((credentials, _)) = current.filter(|(_, renew_at)| now < *renew_at) {
            return Ok(credentials);
        }
        let requested = self.request_credentials().await;
        let credentials = Arc::new(requested.map_err(|reason| object_store::Error::Generic {
            store: "STS",
            source: format!("cannot assume the role {}: {reason}", self.role.arn).into(),
        })?);
        *self.current.lock() = Some((credentials.clone(), now.plus(RENEWAL_INTERVAL)));
        Ok(credentials)
    }
}

/// Omits the credentials.
impl std::fmt::Debug for AssumedRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AssumedRole").finish_non_exhaustive()
    }
}

fn read_element(document: &str, name: &str) -> Option<String> {
    let (text, _) = document.split_once(&format!("<{name}>"))?.1.split_once('<')?;
    Some(quick_xml::escape::unescape(text.trim()).ok()?.into_owned())
}

/// Half of the default duration of a role session.
const RENEWAL_INTERVAL: Duration = Duration::from_mins(30);
