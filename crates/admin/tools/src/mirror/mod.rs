//! `klamm mirror`: copies the topics of another cluster with their offsets, and cuts over to the copies.
//!
//! Kafka has no such tool. This module parses and prints, and [`klamm_mirror_runtime::operations`] does the work.

mod args;
mod output;
mod session;
mod settings;
mod status;

use self::args::Action;
use self::session::Session;
use crate::connection::ConnectionArgs;
use crate::failure::Outcome;
use crate::terminal::Terminal;

pub(crate) use self::args::MirrorArgs;

pub(crate) const NOTES: &str = "--bootstrap-server and --profile select the destination.\n\
                                Exits with 0 on success, with 2 if the result is unknown or unproven, and with 1 otherwise.";

pub(crate) async fn run(args: &MirrorArgs, connection: &ConnectionArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let cluster = connection.resolve(terminal)?;
    if !matches!(args.action, Action::Status(_) | Action::Verify { .. }) {
        connection.name_cluster(&cluster, terminal)?;
    }
    let session = Session::open(args, &cluster, terminal)?;
    let (name, outcome) = match &args.action {
        Action::Status(query) => return Box::pin(status::run(&session, query, terminal)).await,
        Action::Verify { target, source } => {
            let verification = Box::pin(session.verify(target, source, terminal)).await;
            return output::print_verification(&target.name, &verification, args, terminal);
        }
        Action::Create(create) => (&create.settings.name, Box::pin(session.create(create)).await),
        Action::Update(update) => (&update.settings.name, Box::pin(session.update(update)).await),
        Action::Pause(target) => (
            &target.name,
            session.operator(&target.name).pause(&target.selection()).await,
        ),
        Action::Resume(target) => (&target.name, Box::pin(session.resume(target)).await),
        Action::Promote(promote) => (&promote.target.name, Box::pin(session.promote(promote, terminal)).await),
        Action::Failover { target, .. } => (&target.name, Box::pin(session.fail_over(target)).await),
        Action::Delete { name } => (name, session.operator(name).delete().await),
    };
    output::print_change(name, &outcome.unwrap_or_else(session::reject), args, terminal)
}
