//! The console's public address, which can have a path behind a reverse proxy, and the cookies that are scoped to it.
//!
//! Routes and pages use paths from the root. The base path is removed from each request and added to each response here.

use axum::http::header::{COOKIE, ORIGIN};
use axum::http::{HeaderMap, Uri};
use cookie::{Cookie, SameSite, time};
use klamm_config::{BaseUrl, NodeConfig};

use crate::guard::Peer;

#[derive(Clone)]
pub(crate) struct Site(Option<BaseUrl>);

impl Site {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self(BaseUrl::of_console(config))
    }

    pub(crate) fn base_path(&self) -> &str {
        self.0.as_ref().map_or("", |url| &url.path)
    }

    /// Returns the absolute URL of a route, or `None` if `klamm.console.url` is not set.
    pub(crate) fn public_url(&self, route: &str) -> Option<String> {
        self.0.as_ref().map(|url| format!("{}{route}", url.text))
    }

    /// Returns whether a request comes from a page at the public URL. A proxy may have replaced the `Host` header.
    pub(crate) fn is_origin_of(&self, headers: &HeaderMap) -> bool {
        self.0
            .as_ref()
            .zip(headers.get(ORIGIN))
            .is_some_and(|(url, origin)| *origin == url.origin)
    }

    /// Returns the target without the base path, or `None` if it has none, for example because the proxy has removed it.
    pub(crate) fn strip_base_path(&self, target: &Uri) -> Option<Uri> {
        let rest = target.path_and_query()?.as_str().strip_prefix(self.base_path())?;
        match rest.chars().next() {
            Some('/') => rest.parse().ok(),
            Some('?') | None => format!("/{rest}").parse().ok(),
            Some(_) => None,
        }
    }

    /// Adds the base path to the links of a page. Text and attribute values never match, because their quotes are escaped.
    pub(crate) fn add_base_path(&self, mut html: String) -> String {
        let base = self.base_path();
        if !base.is_empty() {
            for attribute in ["href", "src", "action", "formaction"] {
                html = html.replace(&format!(" {attribute}=\"/"), &format!(" {attribute}=\"{base}/"));
            }
        }
        html
    }

    /// Returns a `Set-Cookie` value. Without `seconds`, the cookie expires when the browser exits.
    pub(crate) fn set_cookie(&self, peer: Peer, name: &str, value: &str, seconds: Option<u32>) -> String {
        let path = Some(self.base_path()).filter(|path| !path.is_empty()).unwrap_or("/");
        let has_tls = self.0.as_ref().map_or(peer.has_tls, |url| url.has_tls);
        let mut cookie = Cookie::new(name, value);
        cookie.set_path(path);
        cookie.set_http_only(true);
        cookie.set_same_site(SameSite::Lax);
        cookie.set_secure(has_tls);
        cookie.set_max_age(seconds.map(|seconds| time::Duration::seconds(seconds.into())));
        cookie.to_string()
    }
}

/// Returns the value of a request's cookie.
pub(crate) fn read_cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    read_cookies(headers).find_map(|(other, value)| (other == name).then_some(value))
}

/// Returns the names and values of a request's cookies. Other programs on the host may have set cookies that are not UTF-8.
pub(crate) fn read_cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let lines = headers.get_all(COOKIE).into_iter();
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let cookies = cookies.filter_map(|bytes| Cookie::parse(str::from_utf8(bytes).ok()?).ok());
    cookies.filter_map(|cookie| cookie.name_raw().zip(cookie.value_raw()))
}
