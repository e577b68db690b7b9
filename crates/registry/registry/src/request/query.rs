//! The query parameters of a request, and the context of its path prefix.

use std::borrow::Cow;

use crate::error::{ApiError, ApiResult, code};
use crate::subject::{ALL_CONTEXTS, DEFAULT_CONTEXT, qualify_subject};

#[derive(Clone, Debug)]
pub(crate) struct Query {
    /// The context of the path prefix `/contexts/C`.
    pub(crate) context: Option<String>,
    parameters: Vec<(String, String)>,
}

impl Query {
    pub(super) fn parse(context: Option<String>, text: &str) -> ApiResult<Self> {
        let parameters = form_urlencoded::parse(text.as_bytes()).into_owned();
        let parameters: Vec<_> = parameters.take(PARAMETERS_MAX + 1).collect();
        if parameters.len() > PARAMETERS_MAX {
            return Err(ApiError::new(
                code::BAD_REQUEST,
                format!("The query has more than {PARAMETERS_MAX} parameters"),
            ));
        }
        Ok(Self { context, parameters })
    }

    pub(crate) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.parameters
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    pub(crate) fn flag(&self, name: &'static str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub(crate) fn number(&self, name: &'static str) -> ApiResult<Option<i32>> {
        let number = self
            .get(name)
            .filter(|text| !text.is_empty())
            .map(str::parse)
            .transpose();
        number.map_err(|_| ApiError::new(code::BAD_REQUEST, format!("The parameter '{name}' must be an integer")))
    }

    pub(crate) fn format(&self) -> Option<&str> {
        self.get("format").filter(|format| !format.is_empty())
    }

    /// Returns whether `deleted` and `deletedOnly` select an item.
    pub(crate) fn selects(&self, is_live: bool) -> bool {
        if self.flag("deletedOnly") {
            !is_live
        } else {
            is_live || self.flag("deleted")
        }
    }

    /// Applies `offset` and `limit`. A limit that is not positive means none.
    pub(crate) fn page<T>(&self, items: impl IntoIterator<Item = T>) -> ApiResult<Vec<T>> {
        let positive = |number: i32| usize::try_from(number).ok().filter(|number| *number > 0);
        let offset = self.number("offset")?.and_then(positive).unwrap_or(0);
        let limit = self.number("limit")?.and_then(positive).unwrap_or(usize::MAX);
        Ok(items.into_iter().skip(offset).take(limit).collect())
    }

    pub(crate) fn qualify<'a>(&self, subject: &'a str) -> Cow<'a, str> {
        qualify_subject(self.context.as_deref().unwrap_or(DEFAULT_CONTEXT), subject)
    }

    /// Returns the qualified `subjectPrefix`. A context in the path replaces the wildcard.
    pub(crate) fn subject_prefix(&self, default: &'static str) -> Cow<'_, str> {
        let prefix = self.get("subjectPrefix").unwrap_or(default);
        self.qualify(
            prefix
                .strip_prefix(ALL_CONTEXTS)
                .filter(|_| self.context.is_some())
                .unwrap_or(prefix),
        )
    }
}

const PARAMETERS_MAX: usize = 100;
