//! `/login`, the two steps of single sign-on, and `/logout`.

use axum::Extension;
use axum::extract::{Form, Query, State};
use axum::http::HeaderMap;
use axum::http::header::SET_COOKIE;
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use maud::html;
use serde::Deserialize;

use super::{ConsoleState, FormResult, Page, Section};
use crate::console::Console;
use crate::failure::Failure;
use crate::guard::Peer;
use crate::render::url;
use crate::single_sign_on::{Callback, PendingLogin, START_PATH, SingleSignOn};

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
        form(&console, &login, None).into_response()
    } else {
        Redirect::to("/").into_response()
    }
}

pub(crate) async fn submit(
    State(console): ConsoleState,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
    Form(mut login): Form<Login>,
) -> Response {
    match console
        .sessions
        .log_in(peer, &login.user, std::mem::take(&mut login.password))
        .await
    {
        Ok(cookie) => replace_session(&console, peer, &headers, cookie, &login),
        Err(failure) => form(&console, &login, Some(&failure)).into_response(),
    }
}

pub(crate) async fn start_single_sign_on(
    State(console): ConsoleState,
    Extension(peer): Extension<Peer>,
    Query(login): Query<Login>,
    headers: HeaderMap,
) -> FormResult {
    let started = single_sign_on(&console)?.start(peer, &headers, local_path(&login.next));
    Ok(match started.await {
        Ok((cookies, url)) => {
            let cookies = cookies.into_iter().map(|cookie| (SET_COOKIE, cookie));
            (AppendHeaders(cookies), Redirect::to(&url)).into_response()
        }
        Err(failure) => form(&console, &login, Some(&failure)).into_response(),
    })
}

pub(crate) async fn finish_single_sign_on(
    State(console): ConsoleState,
    Extension(peer): Extension<Peer>,
    Query(callback): Query<Callback>,
    headers: HeaderMap,
) -> FormResult {
    let flow = single_sign_on(&console)?;
    let Some(pending) = PendingLogin::of_callback(&headers, &callback) else {
        let failure = Failure::invalid("This login has expired, or was not started in this browser. Log in again.");
        return Ok(form(&console, &Login::default(), Some(&failure)).into_response());
    };
    let user = flow.finish(&pending, &callback).await;
    let cleared = flow.clear_cookie(peer, &pending);
    let login = Login {
        next: pending.next,
        ..Login::default()
    };
    let response = match console.sessions.admit(peer, user) {
        Ok(cookie) => replace_session(&console, peer, &headers, cookie, &login),
        Err(failure) => form(&console, &login, Some(&failure)).into_response(),
    };
    Ok((AppendHeaders([(SET_COOKIE, cleared)]), response).into_response())
}

pub(crate) async fn log_out(
    State(console): ConsoleState,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
) -> Response {
    (
        [(SET_COOKIE, console.sessions.log_out(peer, &headers))],
        Redirect::to("/login"),
    )
        .into_response()
}

/// Ends the browser's previous session, whose cookie the new one replaces.
fn replace_session(console: &Console, peer: Peer, headers: &HeaderMap, cookie: String, login: &Login) -> Response {
    console.sessions.log_out(peer, headers);
    ([(SET_COOKIE, cookie)], Redirect::to(local_path(&login.next))).into_response()
}

fn single_sign_on(console: &Console) -> Result<&SingleSignOn, Failure> {
    let missing = || Failure::not_found("This console has no single sign-on. Log in with a password.");
    console.single_sign_on.as_ref().ok_or_else(missing)
}

/// Returns `next` if it is a local path, or else `/`, which prevents an open redirect.
pub(super) fn local_path(next: &str) -> &str {
    let is_plain = next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && next.starts_with('/') && !next.starts_with("//") {
        next
    } else {
        "/"
    }
}

fn form(console: &Console, login: &Login, failure: Option<&Failure>) -> Page {
    let next = local_path(&login.next);
    // The link is absolute, because the login's cookie must belong to the host to which the provider redirects.
    let start = console.single_sign_on.as_ref().and(console.site.public_url(START_PATH));
    let body = html! {
        div.login {
            h1 { "Log in" }
            @if let Some(failure) = failure { (failure) }
            @if let Some(start) = &start { a.button.first href=(url(start, &[("next", next)])) { "Log in with single sign-on" } }
            @if console.sessions.accepts_passwords {
                form.column method="post" action="/login" {
                    input type="hidden" name="next" value=(next);
                    label { span { "User" } input name="user" value=(login.user) autocomplete="username" autocapitalize="off" required; }
                    label { span { "Password" } input name="password" type="password" autocomplete="current-password" required; }
                    button.first[start.is_none()] { "Log in" }
                }
                p.faint { "Log in with your SCRAM password. An administrator must list you as a console user." }
            }
        }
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
