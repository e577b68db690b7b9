//! Runs a tool by name and converts its outcome to an exit code.

use std::io::{BufReader, BufWriter, IsTerminal, Write, stderr, stdin, stdout};
use std::process::ExitCode;

use klamm_config_loader::LocalSource;
use klamm_io::{Io, LocalBoxFuture};

use crate::catalog::{CommandLine, command_line_of, dispatch};
use crate::connection::tool_arguments::supply_cluster;
use crate::failure::Failure;
use crate::options::{Opt, help_table};
use crate::terminal::Terminal;
use crate::{java, verbs};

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
        target: None,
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
pub fn execute<'a>(tool: &'a str, args: &'a [String], terminal: &'a mut Terminal<'_>) -> LocalBoxFuture<'a, u8> {
    Box::pin(execute_and_report(tool, args, terminal))
}

async fn execute_and_report(tool: &str, args: &[String], terminal: &mut Terminal<'_>) -> u8 {
    let Some(tool) = verbs::select_tool(tool, args, terminal) else {
        return match Box::pin(verbs::run(tool, args, terminal)).await {
            Ok(()) => 0,
            // A verb has no table of options.
            Err(Failure::Usage(text)) => report_failure(&Failure::Message(text), &[], terminal),
            Err(failure) => report_failure(&failure, &[], terminal),
        };
    };
    let args = &match supply_cluster(tool, args, terminal) {
        Ok(args) => args,
        Err(failure) => return report_failure(&failure, &[], terminal),
    };
    let outcome = dispatch(tool, args, terminal).await;
    let table: &[Opt] = match command_line_of(tool) {
        Some(CommandLine::Options(table)) => table,
        _ => &[],
    };
    outcome.map_or_else(|failure| report_failure(&failure, table, terminal), |()| 0)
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
