//! The `tracing` span of a request. Its fields follow OpenTelemetry's conventions for database clients.

use futures_util::TryFutureExt;
use tracing::field::{Empty, display};
use tracing::{Instrument, Span};

use crate::{Client, Command, Error};

/// The longest command name in a span, in characters.
const NAME_CHARS_MAX: usize = 32;

impl Client {
    /// Returns the span of one command. It has no key and no value, which may be private.
    pub(crate) fn command_span(&self, command: &Command) -> Span {
        self.span(|| command.name().chars().take(NAME_CHARS_MAX).collect(), None)
    }

    /// Returns the span of a pipeline or a transaction, whose `operation` is `PIPELINE` or `MULTI`.
    pub(crate) fn batch_span(&self, operation: &str, commands: &[Command]) -> Span {
        self.span(|| operation.to_owned(), Some(commands.len()))
    }

    /// The macro evaluates the fields only if a subscriber wants the span.
    fn span(&self, operation: impl Fn() -> String, commands: Option<usize>) -> Span {
        tracing::debug_span!(
            target: "annulet_client",
            "request",
            otel.name = operation(),
            otel.kind = "client",
            otel.status_code = Empty,
            db.system.name = "redis",
            db.namespace = self.shared.options.database,
            db.operation.name = operation(),
            db.operation.batch.size = commands,
            "error.type" = Empty,
        )
    }
}

/// Runs `request` in `span`, and marks the span if the request fails.
pub(crate) fn traced<T>(
    span: Span,
    request: impl Future<Output = Result<T, Error>>,
) -> impl Future<Output = Result<T, Error>> {
    // The future of an `async fn` would have room for the request twice.
    request.instrument(span.clone()).inspect_err(move |error| record_error(&span, error))
}

/// Marks a span as failed. It gets only the code of the error, because the text may quote an argument.
pub(crate) fn record_error(span: &Span, error: &Error) {
    span.record("error.type", display(error.code())).record("otel.status_code", "ERROR");
}
