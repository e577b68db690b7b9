//! The overview of `klamm --help`, which fits a screen of 80 by 24 characters, and the list of Kafka's tools.

use klamm_tools::TOOLS;

pub(crate) const OVERVIEW: &str = "\
Klamm is an Apache Kafka cluster in one binary. Usage: klamm COMMAND [--help]

Run      dev, server       Run a development node, or a configured one
         check             Check a Kafka node's configuration and data
Use      produce, consume  Write and read records
         copy              Copy or replay records to another topic
         topic, group      Manage topics, and groups with their offsets
         schema            Register and check schemas
         user, acl, quota  Manage users, their permissions and their quotas
Operate  status, lag, top  Show health, consumer lag, and the busiest clients
         balance, brokers  Spread the load; drain or decommission brokers
         export, import    Back up and restore everything but records
         mirror            Copy another cluster, and cut over to the copy
         remote, quorum    Recover from tiered storage, or a lost quorum
Set up   profile           Save and select a cluster (default: localhost:9092)
         completions       Print a completion script for bash, zsh or fish
Kafka    tools             List Kafka's own tools, which keep their options

Examples:
  klamm dev
  echo hello | klamm produce orders
  klamm consume orders --tail 10
  klamm profile create prod -b kafka:9093 --tls --user admin
";

pub(crate) fn format_tools() -> String {
    let mut text = "Each of Kafka's tools runs as klamm NAME or as kafka-NAME.sh, with Kafka's options:\n\n".to_owned();
    let tools = TOOLS.iter().filter(|tool| tool.is_included);
    text.extend(tools.map(|tool| format!("  {:27}{}\n", tool.name, tool.about)));
    text + "\nAll take --profile. Without an address, klamm NAME uses the selected profile, and a script fails.\n"
}
