//! Reads some configs of every broker that responds, so that a broker that has just crashed blocks no command.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_client::{Client, ClientError, Target, requests, resource_type};
use klamm_io::time;
use klamm_types::ErrorCode;

pub(crate) struct BrokerConfigs {
    pub(crate) host: String,
    /// The keys that have a value.
    pub(crate) values: BTreeMap<String, String>,
}

/// Returns the configs of at least one broker.
pub(crate) async fn read(client: &Client, keys: &[&str]) -> Result<Vec<BrokerConfigs>, ClientError> {
    let mut retry = client.retry();
    loop {
        let nodes = client.nodes().await?;
        let reads = nodes.iter().map(|node| async move {
            let host = node.endpoint.host.clone();
            let values = read_broker(client, node.id, keys).await?;
            Ok::<_, ClientError>(BrokerConfigs { host, values })
        });
        let results = join_all(reads).await;
        if results.iter().any(Result::is_ok) {
            return Ok(results.into_iter().flatten().collect());
        }
        let errors = results.into_iter().filter_map(Result::err);
        match errors.max_by_key(|error| error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED)) {
            Some(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => return Err(error),
            error => {
                retry
                    .backoff_after(error.unwrap_or(ClientError::UnknownNode(-1)))
                    .await?
            }
        }
    }
}

async fn read_broker(client: &Client, broker: i32, keys: &[&str]) -> Result<BTreeMap<String, String>, ClientError> {
    let request = requests::describe_configs(resource_type::BROKER, &[&broker.to_string()], Some(keys));
    let response = time::timeout(BROKER_TIMEOUT, client.send_once(Target::Node(broker), &request)).await;
    let response = response.map_err(|_| ClientError::from_code(ErrorCode::REQUEST_TIMED_OUT))??;
    let mut values = BTreeMap::new();
    for result in response.results {
        ClientError::check(result.error_code, result.error_message.as_deref())?;
        let entries = result.configs.into_iter();
        values.extend(entries.filter_map(|entry| Some((entry.name, entry.value?.trim().to_owned()))));
    }
    Ok(values)
}

const BROKER_TIMEOUT: Duration = Duration::from_secs(3);
