//! `/login` and `/logout`.

use axum::Extension;
use axum::extract::{Form, Query, State};
use axum::http::HeaderMap;
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use serde::Deserialize;

use super::{ConsoleState, Page, Section};
use crate::failure::Failure;
use crate::guard::Peer;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Login {
    user: String,
    password: String,
    /// The page to redirect to after the login.
    next: String,
}

pub(crate) async fn page(State(console): ConsoleState, Query(login): Query<Login>) -> Response {
    if console.sessions.requires_login() {
        form(&login, None).into_response()
    } else {
        Redirect::to("/").into_response()
    }
}

pub(crate) async fn submit(
    State(console): ConsoleState,
    Extension(peer): Extension<Peer>,
    Form(mut login): Form<Login>,
) -> Response {
    match console
        .sessions
        .log_in(peer, &login.user, std::mem::take(&mut login.password))
        .await
    {
        Ok(cookie) => ([(SET_COOKIE, cookie)], Redirect::to(local_path(&login.next))).into_response(),
        Err(failure) => form(&login, Some(&failure)).into_response(),
    }
}

pub(crate) async fn log_out(State(console): ConsoleState, headers: HeaderMap) -> Response {
    (
        [(SET_COOKIE, console.sessions.log_out(&headers))],
        Redirect::to("/login"),
    )
        .into_response()
}

/// Returns `next` if it is a local path, or else `/`, which prevents an open redirect.
fn local_path(next: &str) -> &str {
    let is_plain = next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && next.starts_with('/') && !next.starts_with("//") {
        next
    } else {
        "/"
    }
}

fn form(login: &Login, failure: Option<&Failure>) -> Page {
    let body = html! {
        h1 { "Log in" }
        @if let Some(failure) = failure { (failure) }
        form.column method="post" action="/login" {
            input type="hidden" name="next" value=(local_path(&login.next));
            label { span { "User" } input name="user" value=(login.user) autocomplete="username" autocapitalize="off" required; }
            label { span { "Password" } input name="password" type="password" autocomplete="current-password" required; }
            button.first { "Log in" }
        }
        p.faint { "Log in with your SCRAM password. An administrator must list you as a console user." }
    };
    Page::new(Section::None, "Log in", body).failed(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_never_redirects_to_another_site() {
        assert_eq!(local_path("/group?id=a%2Fb"), "/group?id=a%2Fb");
        for external in [
            "",
            "https://example.com",
            "//example.com",
            "/\\example.com",
            "/\t/example.com",
            "/a\r\nb: c",
        ] {
            assert_eq!(local_path(external), "/");
        }
    }
}
