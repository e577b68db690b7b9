//! Gives each submitted form its effect once, and the same response for every repetition.
//!
//! Each form carries a random token. A change runs as a task of its own, because a double click makes the browser drop its first
//! request, and the second request then waits for that task. A request without a token comes from a script, and always runs.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use klamm_io::metrics::{Gauge, Metric};
use klamm_io::{Io, TaskKind, watch};
use maud::html;
use parking_lot::Mutex;

use crate::failure::Failure;
use crate::pages::{Page, Section};

pub(crate) struct Submissions {
    io: Io,
    /// The start of every token. After a restart, the console does not know whether an older form has had its effect.
    run_id: String,
    recent: Arc<Mutex<Recent>>,
    _limit: Gauge,
}

struct Recent {
    /// The running and the successful submissions by their hash, oldest first.
    entries: VecDeque<(u64, Outcome)>,
    count: Gauge,
}

/// The response to a form has no body before it gets its layout.
type Outcome = watch::Receiver<Option<Response<()>>>;

/// The URL-encoded fields of a submitted form.
pub(crate) struct Submission<'a>(pub(crate) &'a [u8]);

impl Submissions {
    pub(crate) fn new(io: &Io) -> Self {
        let [count, limit] = [&SUBMISSIONS, &SUBMISSIONS_LIMIT].map(|metric| io.metrics.gauge(metric, Vec::new()));
        limit.set(SUBMISSIONS_MAX as i64);
        let entries = VecDeque::new();
        Self {
            io: io.clone(),
            run_id: io.random.uuid().to_string(),
            recent: Arc::new(Mutex::new(Recent { entries, count })),
            _limit: limit,
        }
    }

    /// Adds a token to each form of a page that changes something. Text never matches, because it is escaped.
    pub(crate) fn add_tokens(&self, html: &str) -> String {
        let add = |piece: &str| {
            let tag = piece.rfind("<form").and_then(|start| piece[start..].split_once('>'));
            match piece.strip_suffix(FORM_END) {
                Some(form) if tag.is_some_and(|(tag, _)| tag.contains(" method=\"post\"")) => {
                    let token = format!("{}{}", self.run_id, self.io.random.uuid());
                    format!("{form}<input type=\"hidden\" name=\"{TOKEN_FIELD}\" value=\"{token}\">{FORM_END}")
                }
                _ => piece.to_owned(),
            }
        };
        html.split_inclusive(FORM_END).map(add).collect()
    }

    /// Runs `change`, unless the same user has already sent this form with the same fields. A rejected form can be repeated.
    pub(crate) async fn run(
        &self,
        user_and_target: (Option<&str>, &str),
        submission: Submission<'_>,
        change: impl Future<Output = Response> + Send + 'static,
    ) -> Response {
        let Some(token) = submission.token() else {
            return change.await;
        };
        if !token.starts_with(&self.run_id) {
            return submission.offer_again(StatusCode::CONFLICT, RESTARTED).into_response();
        }
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((user_and_target, submission.0));
        let (mut outcome, sender) = self.recent.lock().find_or_add(hash);
        if let Some(sender) = sender {
            let recent = self.recent.clone();
            self.io.tasks.spawn(TaskKind::Http, async move {
                let response = change.await.map(drop);
                if !response.status().is_redirection() {
                    recent.lock().remove(hash);
                }
                sender.send_replace(Some(response));
            });
        }
        // The wait fails only if the task was aborted.
        let _ = outcome.wait_for(Option::is_some).await;
        let response = outcome.borrow().clone();
        let interrupted = || Failure::unavailable("The change was interrupted. Check its result before you repeat it.");
        response.map_or_else(
            || interrupted().into_response(),
            |response| response.map(|()| Body::empty()),
        )
    }
}

impl Recent {
    /// Also returns the sender if the submission is new.
    fn find_or_add(&mut self, hash: u64) -> (Outcome, Option<watch::Sender<Option<Response<()>>>>) {
        if let Some((_, outcome)) = self.entries.iter().find(|(other, _)| *other == hash) {
            return (outcome.clone(), None);
        }
        if self.entries.len() == SUBMISSIONS_MAX {
            self.entries.pop_front();
        }
        let (sender, outcome) = watch::channel(None);
        self.entries.push_back((hash, outcome.clone()));
        self.count.set(self.entries.len() as i64);
        (outcome, Some(sender))
    }

    fn remove(&mut self, hash: u64) {
        self.entries.retain(|(other, _)| *other != hash);
        self.count.set(self.entries.len() as i64);
    }
}

impl Submission<'_> {
    pub(crate) fn token(&self) -> Option<String> {
        form_urlencoded::parse(self.0).find_map(|(name, value)| (name == TOKEN_FIELD).then(|| value.into_owned()))
    }

    /// Returns a page that keeps the fields of a form that was not applied, apart from its passwords.
    pub(crate) fn offer_again(&self, status: StatusCode, reason: &str) -> Page {
        let failure = Failure::new(status, reason);
        let fields = form_urlencoded::parse(self.0);
        let body = html! {
            h1 { "The form was not applied" }
            (failure)
            form.row method="post" {
                @for (name, value) in fields.filter(|(name, _)| ![TOKEN_FIELD, "password", "repeated"].contains(&&**name)) {
                    input type="hidden" name=(name) value=(value);
                }
                a.button href="/" target="_blank" { "Open a new tab" }
                button.first { "Send the form again" }
            }
        };
        Page::new(Section::None, "The form was not applied", body).failed(Some(&failure))
    }
}

static SUBMISSIONS: Metric = Metric {
    name: "klamm_console_submissions",
    mbean: None,
    help: "Number of submitted forms whose repetition the console recognizes",
};
static SUBMISSIONS_LIMIT: Metric = Metric {
    name: "klamm_console_submissions_max",
    mbean: None,
    help: "Maximum number of submitted forms that the console remembers; a further one replaces the oldest",
};

const SUBMISSIONS_MAX: usize = 1000;
const TOKEN_FIELD: &str = "form-token";
const FORM_END: &str = "</form>";
const RESTARTED: &str = "The broker has restarted since this form was loaded. If you had already sent the form, check in a new \
                         tab whether it took effect.";
