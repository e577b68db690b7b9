//! Tests the choice of a cluster on a simulated host, without connecting to it.

use std::path::Path;

use clap::FromArgMatches;
use klamm_io::{ProcessEnvironment, sim};

use super::ConnectionArgs;
use super::tool_arguments::supply_cluster;
use crate::failure::Failure;
use crate::terminal::Terminal;
use crate::verbs::{select_tool, verb_commands};

/// Sets the terminal's target for a tool or a verb. Returns the tool's completed arguments, or the verb's address.
fn select_cluster(words: &[String], terminal: &mut Terminal<'_>) -> Result<Vec<String>, Failure> {
    if let Some(tool) = select_tool(&words[0], &words[1..], terminal) {
        return supply_cluster(tool, &words[1..], terminal);
    }
    let matches = verb_commands().no_binary_name(true).try_get_matches_from(words);
    let matches = matches.map_err(|error| Failure::message(error.to_string()))?;
    let connection = ConnectionArgs::from_arg_matches(matches.subcommand().unwrap().1).unwrap();
    let target = connection.resolve(terminal)?;
    Ok(vec![format!("@{}", terminal.target.insert(target).servers)])
}

/// Returns the completed arguments, followed by the secrets that the tool would use, or the error.
fn resolve(variables: &str, line: &str) -> String {
    sim::run(1, |simulation| async move {
        let mut io = simulation.host("h").io();
        let variables = variables.split(' ').filter_map(|pair| pair.split_once('='));
        io.environment = ProcessEnvironment::new(variables.chain([("XDG_CONFIG_HOME", "/c")]));
        io.disk.create_dir_all(Path::new("/c/klamm/profiles")).unwrap();
        for (name, text) in FILES {
            io.disk.replace(&Path::new("/c").join(name), text.as_bytes()).unwrap();
        }
        let mut out = Vec::new();
        let mut err = Vec::new();
        let mut terminal = Terminal::in_memory(&mut out, &mut err, io);
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let mut result = match select_cluster(&words, &mut terminal) {
            Ok(args) => args,
            Err(failure) => return failure.to_string(),
        };
        let properties = terminal.target.unwrap_or_default().properties;
        result.extend(
            properties
                .iter()
                .map(|entry| entry.value.clone())
                .filter(|value| value.starts_with('+')),
        );
        result.join(" ").replace("--bootstrap-server=", "@")
    })
}

#[test]
fn the_most_specific_source_selects_the_cluster() {
    for (variables, line, expected) in [
        ("", "status", "@p:1 +sasl +basic"),
        ("", "acls --list", "@p:1 --list +sasl +basic"),
        ("KLAMM_CONFIG_DIR=/none", "topics --list", "@localhost:9092 --list"),
        ("KLAMM_PROFILE=test", "features describe", "@t:1 describe"),
        ("KLAMM_PROFILE=test", "log-dirs --broker-list 1", "@t:1 --broker-list 1"),
        ("KLAMM_PROFILE=test", "cluster cluster-id", "cluster-id @t:1"),
        ("KLAMM_PROFILE=prod", "mirror status --profile=test", "@t:1"),
        ("KLAMM_BOOTSTRAP_SERVER=e:1", "lag", "@e:1"),
        ("KLAMM_BOOTSTRAP_SERVER=e:1", "lag --profile test", "@t:1"),
        ("KLAMM_PROFILE=prod", "lag -b o:1", "@o:1"),
        ("", "lag -X a=+a --command-property=b=+b", "@p:1 +sasl +basic +a +b"),
        ("", "status -X bootstrap.servers=o:1", "@o:1"),
        (
            "KLAMM_PROFILE=test",
            "lag -X controller.quorum.bootstrap.servers=o:1",
            "@t:1",
        ),
        ("", "lag --command-config=/c/other", "@f:1"),
        ("", "acls --command-config=/c/other", "@f:1 --command-config=/c/other"),
        ("", "lag --command-config /c/url", "@p:1 +sasl"),
        ("KLAMM_KAFKA_SCRIPT=1 KLAMM_PROFILE=prod", "topics --list", "--list"),
        ("KLAMM_KAFKA_SCRIPT=1", "topics --list --profile test", "@t:1 --list"),
        ("KLAMM_PROFILE=missing", "topics --help", "--help"),
        ("KLAMM_PROFILE=missing", "storage random-uuid", "random-uuid"),
    ] {
        assert_eq!(resolve(variables, line), expected, "{variables} {line}");
    }
}

#[test]
fn no_form_of_an_address_receives_the_credentials_of_a_profile() {
    for line in [
        "topics --list --bootstrap-server o:1",
        "topics --list -bootstrap-server=o:1",
        "configs --bootstrap-controller o:1",
        "transactions --boot o:1 list",
        "cluster cluster-id -bo:1",
        "replica-verification --broker-list o:1",
        "e2e-latency o:1 t 1 all 1",
        "producer-perf-test --producer-props acks=1 bootstrap.servers=o:1",
    ] {
        assert_eq!(resolve("", line), line.split_once(' ').unwrap().1);
        assert_eq!(
            resolve("", &format!("{line} --profile prod")),
            super::PROFILE_WITH_ADDRESS
        );
    }
}

#[test]
fn a_wrong_profile_never_falls_back_to_another_cluster() {
    for (variables, line, expected) in [
        ("KLAMM_PROFILE=prdo", "status", "Did you mean 'prod'?"),
        ("KLAMM_PROFILE=prod KLAMM_BOOTSTRAP_SERVER=e:1", "status", "Unset one"),
        ("", "status --profile empty", "Add bootstrap.servers"),
        ("", "status --profile ../other", "not a valid profile name"),
        ("", "status --profile=", "not a valid profile name"),
        ("", "status --profile", "a value is required"),
        ("", "status --profile prod --profile test", "multiple times"),
        ("", "topics --list --profile", "requires a value"),
        ("", "topics --list --profile prod --profile test", "only once"),
        ("", "status -X brokers=o:1", "Use -b"),
        ("", "status -X metadata.broker.list=o:1", "Use -b"),
        ("", "status -X bootstrap.server=o:1", "Use -b"),
        ("", "status -X boostrap.servers=o:1", "Use -b"),
        ("", "status -X bootstrap.controllers=o:1", "Use -b"),
        ("", "status -X spring.kafka.bootstrap-servers=o:1", "Use -b"),
        ("", "status -X KAFKA_BOOTSTRAP_SERVERS=o:1", "Use -b"),
        ("", "status -X user=alice", "--user NAME"),
    ] {
        let message = resolve(variables, line);
        assert!(message.contains(expected), "{line}: {message}");
    }
}

const FILES: [(&str, &str); 6] = [
    ("klamm/selected-profile", "\u{feff}prod\r\n"),
    (
        "klamm/profiles/prod.properties",
        "\u{feff}bootstrap.servers=p:1 \r\nsasl.jaas.config=+sasl\r\nbasic.auth.user.info=+basic\r\n",
    ),
    ("klamm/profiles/test.properties", "bootstrap.servers=t:1"),
    ("klamm/profiles/empty.properties", ""),
    ("other", "bootstrap.servers=f:1"),
    ("url", "schema.registry.url=http://other"),
];
