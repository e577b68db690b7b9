//! Runs a tool by name and converts its outcome to an exit code.

use std::io::{BufReader, BufWriter, IsTerminal, Write, stderr, stdin, stdout};
use std::process::ExitCode;

use klamm_io::Io;
use klamm_lifecycle::LocalSource;

use crate::backup::{export, import};
use crate::catalog::Tool;
use crate::failure::{Failure, Outcome};
use crate::options::{Opt, Options, help_table};
use crate::terminal::Terminal;
use crate::{
    acls, broker_api_versions, cluster, configs, console_consumer, console_producer, console_share_consumer,
    consumer_groups, delegation_tokens, delete_records, dump_log, features, get_offsets, groups, java, lag,
    leader_election, log_dirs, metadata_quorum, metadata_shell, producer_perf_test, reassign_partitions,
    replica_verification, share_consumer_perf_test, share_groups, storage, streams_application_reset, streams_groups,
    topics, transactions, verifiable_producer, verifiable_share_consumer,
};
use crate::{balance, brokers, status};
use crate::{client_metrics, consumer_perf_test, e2e_latency, verifiable_consumer};

/// Runs a tool on the process's own streams.
pub fn run(tool: &str, args: &[String]) -> ExitCode {
    let io = match Io::real(1) {
        Ok(io) => io,
        Err(error) => {
            let _ = writeln!(stderr(), "{error}");
            return ExitCode::FAILURE;
        }
    };
    let mut out = BufWriter::new(stdout());
    let mut err = stderr();
    let mut terminal = Terminal {
        out: &mut out,
        err: &mut err,
        input: Box::new(BufReader::with_capacity(64 << 10, stdin())),
        is_interactive: stdin().is_terminal() && stdout().is_terminal(),
        handles_signals: true,
        io,
    };
    if let Some(warning) = LocalSource::new(&terminal.io).unsupported_jvm_options().warning {
        // A closed standard error does not stop the tool.
        let _ = terminal.error_line(format!("WARN {warning}"));
    }
    let code = klamm_io::block_on(execute(tool, args, &mut terminal)).unwrap_or(1);
    // Ignore a flush error, because the exit code reports the result even if standard output is closed.
    let _ = out.flush();
    ExitCode::from(code)
}

/// Runs a tool on the given streams and returns its exit code, which is 1 for an unknown tool.
pub async fn execute(tool: &str, args: &[String], terminal: &mut Terminal<'_>) -> u8 {
    macro_rules! with_options {
        ($tool:ident) => {
            ($tool::OPTIONS, $tool::run(args, terminal).await)
        };
    }
    let (table, outcome): (&[Opt], Outcome) = match tool {
        "acls" => (acls::options(args), acls::run(args, terminal).await),
        "balance" => (balance::OPTIONS, Box::pin(balance::run(args, terminal)).await),
        "broker-api-versions" => with_options!(broker_api_versions),
        "brokers" => (brokers::OPTIONS, Box::pin(brokers::run(args, terminal)).await),
        "cluster" => (&[], cluster::run(args, terminal).await),
        "client-metrics" => with_options!(client_metrics),
        "configs" => with_options!(configs),
        "console-consumer" => with_options!(console_consumer),
        "console-producer" => with_options!(console_producer),
        "console-share-consumer" => with_options!(console_share_consumer),
        "consumer-groups" => with_options!(consumer_groups),
        "consumer-perf-test" => with_options!(consumer_perf_test),
        "delegation-tokens" => with_options!(delegation_tokens),
        "delete-records" => with_options!(delete_records),
        "dump-log" => with_options!(dump_log),
        "e2e-latency" => with_options!(e2e_latency),
        "export" => with_options!(export),
        "features" => (&[], features::run(args, terminal).await),
        "get-offsets" => with_options!(get_offsets),
        "groups" => with_options!(groups),
        "import" => with_options!(import),
        "lag" => with_options!(lag),
        "leader-election" => with_options!(leader_election),
        "log-dirs" => with_options!(log_dirs),
        "metadata-quorum" => (&[], metadata_quorum::run(args, terminal).await),
        "metadata-shell" => (&[], metadata_shell::run(args, terminal).await),
        "producer-perf-test" => (&[], producer_perf_test::run(args, terminal).await),
        "reassign-partitions" => with_options!(reassign_partitions),
        "replica-verification" => with_options!(replica_verification),
        "share-consumer-perf-test" => with_options!(share_consumer_perf_test),
        "share-groups" => with_options!(share_groups),
        "status" => with_options!(status),
        "storage" => (&[], storage::run(args, terminal).await),
        "streams-application-reset" => with_options!(streams_application_reset),
        "streams-groups" => with_options!(streams_groups),
        "topics" => with_options!(topics),
        "transactions" => (&[], transactions::run(args, terminal).await),
        "verifiable-consumer" => (&[], verifiable_consumer::run(args, terminal).await),
        "verifiable-producer" => (&[], verifiable_producer::run(args, terminal).await),
        "verifiable-share-consumer" => (&[], verifiable_share_consumer::run(args, terminal).await),
        _ => {
            let message = Tool::find(tool).map_or_else(|| format!("unknown tool {tool}"), Tool::unavailable_message);
            (&[], Err(Failure::message(message)))
        }
    };
    let Err(failure) = outcome else { return 0 };
    if let Failure::Usage(text) = &failure
        && is_own_help_request(tool, table, args)
    {
        return u8::from(write!(terminal.out, "{text}\n{}", help_table(table)).is_err());
    }
    report_failure(&failure, table, terminal)
}

/// Returns whether the arguments request the help of a tool that Kafka does not have. Kafka's tools treat `--help` as an error.
fn is_own_help_request(tool: &str, table: &'static [Opt], args: &[String]) -> bool {
    Tool::find(tool).is_some_and(|tool| tool.script_name().is_none())
        && Options::parse(table, args).is_ok_and(|options| options.has("help"))
}

/// Prints a failure and returns its exit code.
fn report_failure(failure: &Failure, table: &[Opt], terminal: &mut Terminal<'_>) -> u8 {
    // Flush standard output first, so that earlier output precedes the error if both streams share a destination. A flush
    // error is ignored, because standard output may be closed.
    let _ = terminal.out.flush();
    let printed = match failure {
        Failure::Done => return 0,
        Failure::Reported => return 1,
        Failure::Exit(code) => return *code,
        Failure::Usage(text) => write!(terminal.err, "{text}\n{}", help_table(table)),
        Failure::Client(error) => terminal.error_line(java::error_message(error)),
        failure => terminal.error_line(failure),
    };
    // If standard error is closed, only the exit code reports the failure.
    let _ = printed;
    1
}
