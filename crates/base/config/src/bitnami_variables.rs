//! Decides whether the `KAFKA_CFG_*` variables apply. Bitnami's image reads them, but Apache Kafka's and Confluent's do not.
//!
//! They apply if they define the node. Otherwise they are probably left over from another image. That cannot be proven, so
//! a variable that affects data or security is neither applied nor ignored: the operator must decide.

use crate::dynamic_listeners::is_security_key;
use crate::environment::property_key;
use crate::error::ConfigError;

pub(crate) const PREFIX: &str = "KAFKA_CFG_";

/// Removes the `KAFKA_CFG_*` variables if they do not define the node, and returns a warning that names them.
pub(crate) fn remove_leftovers(variables: &mut Vec<(String, String)>) -> Result<Option<String>, ConfigError> {
    let is_set = |wanted: &str| variables.iter().any(|(name, _)| name == wanted);
    let defines_node = IDENTITY_SUFFIXES
        .iter()
        .any(|suffix| is_set(&format!("{PREFIX}{suffix}")));
    let names = variables.iter().map(|(name, _)| name.as_str());
    let leftovers: Vec<&str> = names.filter(|name| name.starts_with(PREFIX)).collect();
    if leftovers.is_empty() || defines_node && !is_set("KAFKA_PROCESS_ROLES") {
        return Ok(None);
    }
    let is_ambiguous = |name: &&str| {
        !is_set(&name.replacen(PREFIX, "KAFKA_", 1))
            && property_key(name).is_some_and(|key| affects_data_or_security(&key))
    };
    let ambiguous: Vec<&str> = leftovers.iter().copied().filter(is_ambiguous).collect();
    if !ambiguous.is_empty() {
        return Err(ConfigError::new(format!(
            "{}: only Bitnami's image reads KAFKA_CFG_* variables, but this node is not configured for that image. Applying or \
             ignoring them could delete data or weaken security. Remove them, or remove CFG_ from their names to apply them.",
            ambiguous.join(", ")
        )));
    }
    let warning = format!(
        "{}: ignored, as in Apache Kafka's image, because KAFKA_CFG_* variables do not define this node. To apply such a variable, \
         remove CFG_ from its name.",
        leftovers.join(", ")
    );
    variables.retain(|(name, _)| !name.starts_with(PREFIX));
    Ok(Some(warning))
}

fn affects_data_or_security(key: &str) -> bool {
    is_security_key(key)
        || key
            .split('.')
            .any(|word| CRITICAL_WORDS.split(' ').any(|critical| critical == word))
}

const IDENTITY_SUFFIXES: [&str; 4] = ["BROKER_ID", "NODE_ID", "PROCESS_ROLES", "ZOOKEEPER_CONNECT"];
/// The words that mark a key as relevant to the location, lifetime or durability of data, or to access control.
const CRITICAL_WORDS: &str = "acl authorizer cleaner cleanup delete dir dirs expiration factor flush insync isr klamm listener \
    policy providers quorum remote retention rlmm rsm security token unclean users";
