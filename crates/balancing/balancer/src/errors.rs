//! Classifies and combines the errors of the balancer's requests.

use klamm_client::ClientError;
use klamm_types::ErrorCode;

/// Returns whether a later attempt can succeed without an operator's help.
pub(crate) fn is_transient(error: &ClientError) -> bool {
    error.is_retriable() || matches!(error, ClientError::Timeout(_))
}

/// Combines the errors of independent requests. Permanent errors take precedence, because a retry cannot resolve them.
pub(crate) fn combine_errors(errors: Vec<ClientError>) -> Result<(), ClientError> {
    let (transient, permanent): (Vec<_>, Vec<_>) = errors.into_iter().partition(is_transient);
    if let [first, _, ..] = &permanent[..] {
        let mut lines: Vec<String> = permanent
            .iter()
            .take(ERRORS_SHOWN_MAX)
            .map(ToString::to_string)
            .collect();
        if permanent.len() > ERRORS_SHOWN_MAX {
            lines.push(format!("... and {} more errors", permanent.len() - ERRORS_SHOWN_MAX));
        }
        return Err(ClientError::Code {
            code: first.code().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR),
            message: Some(lines.join("\n")),
        });
    }
    permanent.into_iter().chain(transient).next().map_or(Ok(()), Err)
}

const ERRORS_SHOWN_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transient_error_hides_no_permanent_error() {
        let rejection = |text: &str| ClientError::check(ErrorCode::INVALID_REQUEST.0, Some(text)).unwrap_err();
        let error = combine_errors(vec![ClientError::UnknownNode(1), rejection("a"), rejection("b")]).unwrap_err();
        assert_eq!((is_transient(&error), error.to_string().as_str()), (false, "a\nb"));
        assert!(is_transient(
            &combine_errors(vec![ClientError::UnknownNode(1); 2]).unwrap_err()
        ));
        assert!(combine_errors(Vec::new()).is_ok());
    }
}
