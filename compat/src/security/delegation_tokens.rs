//! Tests delegation tokens with the tools of both implementations: creation, use, modification and rejection. Also
//! checks that tokens stay valid when the node is replaced by the other implementation.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::case::CaseContext;
use crate::external_tools::apache_kafka;
use crate::identities::{AUTHORIZER, PLAIN, SCRAM};
use crate::node::Implementation::{self, Kafka, Klamm};
use crate::node::{Node, Properties};
use crate::scenario;
use crate::swap::dump_log;

const SCENARIO: &str = "delegation-tokens";
const USERS: [&str; 4] = ["admin", "alice", "bob", "carol"];
const LISTENER: &str = "SASL_PLAINTEXT";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    scenario::run_with_both_toolsets(SCENARIO, context, |name| {
        let properties = properties()
            .with(AUTHORIZER.0, AUTHORIZER.1)
            .with("super.users", "User:ANONYMOUS;User:admin");
        let mut node = format(context.implementation, &context.directory.join(name), &properties)?;
        node.start()?;
        Ok(node)
    })
}

fn properties() -> Properties {
    let users = USERS.map(|user| format!(" user_{user}=\"{user}-secret\"")).concat();
    Properties::default()
        .with_listener(LISTENER)
        .with("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512")
        .with(
            "listener.name.sasl_plaintext.plain.sasl.jaas.config",
            &format!("{PLAIN}{users};"),
        )
        .with(
            "listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config",
            &format!("{SCRAM};"),
        )
        .with("delegation.token.secret.key", "the secret of the nodes")
}

/// Formats a node. Also writes client properties for each user, and a script that turns the output of `--create` into
/// client properties.
fn format(implementation: Implementation, directory: &Path, properties: &Properties) -> Result<Node> {
    let node = Node::format(implementation, directory, properties)?;
    for user in USERS {
        let text = client_properties(
            "PLAIN",
            &format!("{PLAIN} username=\"{user}\" password=\"{user}-secret\""),
        );
        fs::write(directory.join(user), text)?;
    }
    fs::write(directory.join("nobody"), "security.protocol=PLAINTEXT\n")?;
    let token_properties = client_properties(
        "SCRAM-SHA-512",
        &format!("{SCRAM} username=\"%s\" password=\"%s\" tokenauth=\"true\""),
    );
    let script =
        format!("read -r id hmac _ <<< \"$(tail -n 1 \"$1\")\"\nprintf '{token_properties}' \"$id\" \"$hmac\"\n");
    fs::write(directory.join("login"), script)?;
    // Masks the values that differ between tokens.
    let mask = "s/[A-Za-z0-9+/]{86}==/HMAC/g\ns/20[0-9-]+T[0-9:]+/DATE/g\n";
    fs::write(directory.join("mask"), mask)?;
    Ok(node)
}

fn client_properties(mechanism: &str, module: &str) -> String {
    format!("security.protocol={LISTENER}\nsasl.mechanism={mechanism}\nsasl.jaas.config={module};\n")
}

/// Runs Apache Kafka and Klamm alternately on one log directory. Each implementation must find all tokens that were created
/// earlier.
pub(crate) fn swapped(context: &CaseContext<'_>) -> Result<()> {
    let mut node = format(Kafka, context.directory, &properties())?;
    let mut tokens = Vec::new();
    for (turn, implementation) in [Kafka, Klamm, Kafka, Klamm].into_iter().enumerate() {
        run_turn(&mut node, implementation, &mut tokens)
            .with_context(|| format!("turn {} of {implementation}", turn + 1))?;
    }
    Ok(())
}

fn run_turn(node: &mut Node, implementation: Implementation, tokens: &mut Vec<Token>) -> Result<()> {
    node.switch_implementation(implementation);
    node.start()?;
    let described = run_tool(
        node,
        "delegation-tokens",
        "alice",
        &["--describe", "--owner-principal", "User:alice"],
    )?;
    for token in &*tokens {
        ensure!(described.contains(&token.hmac), "{} is not in {described}", token.id);
        token.authenticate(node)?;
        let renewal = ["--renew", "--renew-time-period", "-1", "--hmac", &token.hmac];
        run_tool(node, "delegation-tokens", "alice", &renewal)?;
    }
    let creation = ["--create", "--max-life-time-period", "-1"];
    let created = run_tool(node, "delegation-tokens", "alice", &creation)?;
    let token = Token::parse(&created, node, tokens.len())?;
    token.authenticate(node)?;
    tokens.push(token);
    node.stop()?;
    let indexes = dump_log::Indexes::after_clean_shutdown(implementation);
    dump_log::check(&node.log_directory(), indexes)
}

struct Token {
    id: String,
    hmac: String,
    /// Client properties that authenticate with this token.
    file: PathBuf,
}

impl Token {
    fn parse(created: &str, node: &Node, number: usize) -> Result<Self> {
        let row = created.lines().last().context("no output")?;
        let mut words = row.split_whitespace().map(str::to_owned);
        let (id, hmac) = words.next().zip(words.next()).with_context(|| created.to_owned())?;
        let module = format!("{SCRAM} username=\"{id}\" password=\"{hmac}\" tokenauth=\"true\"");
        let file = node.directory.join(format!("token-{number}"));
        fs::write(&file, client_properties("SCRAM-SHA-512", &module))?;
        Ok(Self { id, hmac, file })
    }

    fn authenticate(&self, node: &Node) -> Result<()> {
        let file = self.file.display().to_string();
        run_tool(node, "topics", &file, &["--list"])
            .with_context(|| format!("authenticate with the token {}", self.id))?;
        Ok(())
    }
}

/// Runs an Apache Kafka tool with the client properties in `file` and returns its stdout.
fn run_tool(node: &Node, name: &str, file: &str, arguments: &[&str]) -> Result<String> {
    let address = node.extra_listeners.iter().find(|(protocol, _)| *protocol == LISTENER);
    let (_, address) = address.context("no listener with SASL")?;
    let file = node.directory.join(file).display().to_string();
    let common = ["--bootstrap-server", address, "--command-config", &file];
    Ok(apache_kafka::tool(name, &common)?
        .arguments(arguments)
        .run_checked()?
        .stdout)
}
