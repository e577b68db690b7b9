//! The retry state of one call: its deadline and its backoff.

use klamm_io::{Backoff, BoxFuture, Monotonic};
use klamm_types::ErrorCode;

use crate::{Client, ClientError, sasl_probe};

/// The retry state of one call.
#[derive(Debug)]
pub struct Retry {
    client: Client,
    deadline: Monotonic,
    backoff: Backoff,
}

impl Retry {
    pub(crate) fn new(client: Client) -> Self {
        let deadline = client.io().clock.monotonic().plus(client.config().call_timeout);
        Self {
            deadline,
            backoff: client.backoff(),
            client,
        }
    }

    /// Backs off before a retry. Returns `error` if it is not retriable, or a timeout error if the deadline has passed.
    pub fn backoff_after(&mut self, error: ClientError) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            if !error.is_retriable() {
                return Err(error);
            }
            if self.client.config().detects_missing_sasl
                && let Some(error) = sasl_probe::diagnose(&self.client, &error).await
            {
                return Err(error);
            }
            if self.client.io().clock.monotonic() >= self.deadline {
                return Err(ClientError::Timeout(error.to_string()));
            }
            tracing::debug!(%error, "the request failed; retrying");
            self.client.invalidate_metadata(&error);
            self.backoff.wait().await;
            Ok(())
        })
    }

    /// Calls `attempt` until it gets a response or the call times out. `error_code` extracts the error code of a response,
    /// and a retriable code causes a retry.
    pub(crate) async fn until_response<R, Attempt: Future<Output = Result<R, ClientError>>>(
        mut self,
        attempt: impl Fn() -> Attempt,
        error_code: impl Fn(&R) -> ErrorCode,
    ) -> Result<R, ClientError> {
        loop {
            let (error, response) = match attempt().await {
                Ok(response) => match error_code(&response) {
                    code if code.is_retriable() => (ClientError::Code { code, message: None }, Some(response)),
                    _ => return Ok(response),
                },
                Err(error) => (error, None),
            };
            if let Err(error) = self.backoff_after(error).await {
                // When retrying stops, return the last response if there is one, even if that response contains an error
                // code.
                return response.ok_or(error);
            }
        }
    }
}
