//! `klamm container validate`: validates a node's properties before a deployment tool gives them to any node.
//!
//! The step runs without the node's Secrets and volumes, so it cannot judge a value that a config provider supplies.

use klamm_config::{ConfigErrors, NodeConfig, Properties};
use klamm_node::unsupported_settings;

pub(super) fn validate(text: &str) -> anyhow::Result<()> {
    let mut properties = Properties::parse(text.as_bytes())?;
    let provided = properties.iter().filter(|property| property.value.contains("${"));
    let provided = Vec::from_iter(provided.map(|property| property.key.clone()));
    loop {
        let mut errors = match NodeConfig::from_properties(&properties, &[]) {
            Ok(config) => {
                let mut errors = unsupported_settings(&config).into_iter();
                return errors
                    .find(|error| !error.to_string().contains("${"))
                    .map_or(Ok(()), |error| Err(error.into()));
            }
            Err(ConfigErrors(errors)) => errors,
        };
        let is_rejected = |key: &&String| errors.iter().any(|error| error.message().contains(key.as_str()));
        if let Some(key) = provided.iter().filter(|key| properties.contains(key)).find(is_rejected) {
            properties.remove(key);
            continue;
        }
        errors.retain(|error| !provided.iter().any(|key| error.message().contains(key.as_str())));
        return if errors.is_empty() {
            Ok(())
        } else {
            Err(ConfigErrors(errors).into())
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_values_are_rejected_and_provided_values_are_skipped() {
        const NODE: &str = "process.roles=broker\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
                            controller.listener.names=CONTROLLER\nnum.partitions=${env:PARTITIONS}\n";
        validate(&format!("{NODE}log.retention.hours=24")).unwrap();
        for (key, value) in [
            ("log.retention.hours", "7d"),
            ("authorizer.class.name", "com.example.Authorizer"),
        ] {
            let error = validate(&format!("{NODE}{key}={value}")).unwrap_err().to_string();
            assert!(error.contains(value), "{error}");
        }
    }
}
