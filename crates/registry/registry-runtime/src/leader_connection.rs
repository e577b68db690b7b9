//! One connection to the leader of `_schemas`, which never reconnects.
//!
//! Apache Kafka can replace Klamm at the same address at any time. The leader's version therefore holds only for the batches
//! that use the connection on which it was reported.

use klamm_client::{BrokerSender, ClientError, Connection, read_software_version, software_version_request};
use klamm_protocol::Request;

pub(crate) struct LeaderConnection(pub(crate) Connection);

impl LeaderConnection {
    /// Returns whether the leader rejects a change that another producer's record has overtaken.
    pub(crate) async fn rejects_overtaken_changes(&self) -> Result<bool, ClientError> {
        let response = self.0.send(&software_version_request()).await?;
        ClientError::check(response.error_code, None)?;
        Ok(read_software_version(&response).is_some_and(has_conditional_append))
    }
}

impl BrokerSender for LeaderConnection {
    async fn send_request<R: Request + Sync>(
        &self,
        _broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        self.0.send_with_max_version(request, version_max).await
    }
}

fn has_conditional_append(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
    let release = numbers.next().zip(numbers.next());
    release.is_some_and(|release| release >= FIRST_RELEASE_WITH_CONDITIONAL_APPEND)
}

const FIRST_RELEASE_WITH_CONDITIONAL_APPEND: (u32, u32) = (0, 3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_unknown_versions_have_no_conditional_append() {
        for (version, expected) in [
            (env!("CARGO_PKG_VERSION"), true),
            ("0.10.0", true),
            ("1.0.0-rc.1", true),
            ("0.2.0", false),
            ("x.4.0", false),
            ("", false),
        ] {
            assert_eq!(has_conditional_append(version), expected, "{version}");
        }
    }
}
