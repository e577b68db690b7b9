//! The clap value parsers that several commands share.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};

/// Parses the name of one of `choices`. The help and the shell completion list the names.
pub(crate) fn one_of<T: Copy + Send + Sync + 'static, const N: usize>(
    choices: [(&'static str, T); N],
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(choices.map(|(name, _)| name)).try_map(move |given| {
        let found = choices.into_iter().find(|(name, _)| *name == given);
        found.map(|(_, value)| value).ok_or("unknown name")
    })
}

pub(crate) fn seconds() -> impl TypedValueParser<Value = Duration> {
    clap::value_parser!(u32).map(|seconds| Duration::from_secs(seconds.into()))
}
