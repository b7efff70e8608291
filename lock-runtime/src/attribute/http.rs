//! HTTP responses to a lock failure (features `axum` and `actix-web`). The guide lists them.

use contract::internal::StoreErrorExt as _;

use crate::error::LockError;

/// The `Retry-After` of a busy lock, in seconds. The end of the holder's lease would be the worst case of a
/// dead holder, and most requests take less than a second.
const RETRY_AFTER: u64 = 1;

/// The HTTP response to a lock failure. The text is for clients, which know nothing of locks; the key and
/// the store belong in logs.
struct ErrorResponse {
    status: u16,
    retry_after: Option<u64>,
    text: &'static str,
}

impl From<&LockError> for ErrorResponse {
    fn from(error: &LockError) -> Self {
        let (status, text) = match error {
            LockError::Busy { .. } => (409, "another request is working on this; try again"),
            LockError::Done { .. } => (409, "this has already been done"),
            LockError::Lost { .. } => (503, "the request was interrupted and may be half done"),
            // A wrong password or a missing permission. Trying again cannot help until an operator has mended it.
            LockError::Unavailable { source, .. } if source.is_refused() => {
                (500, "internal server error")
            }
            LockError::Unavailable { .. }
            | LockError::NotConfigured { .. }
            | LockError::UnfitServer { .. } => (503, "temporarily unavailable; try again later"),
            LockError::InvalidKey { .. } => (400, "a value in this request is missing or too long"),
            LockError::AlreadyHeld { .. }
            | LockError::KeyOccupied { .. }
            | LockError::InvalidOption { .. } => (500, "internal server error"),
        };
        Self { status, retry_after: error.is_busy().then_some(RETRY_AFTER), text }
    }
}

#[cfg(feature = "axum")]
mod axum {
    use std::sync::Arc;

    use axum_core::response::{IntoResponse, IntoResponseParts, Response};
    use http::response::Parts;
    use http::{HeaderValue, StatusCode, header};

    use super::ErrorResponse;
    use crate::attribute::conversion::{Conversion, Convert, Opaque, ToResponse};
    use crate::attribute::hidden_status::OfAxum;
    use crate::attribute::outcome::Outcome;
    use crate::attribute::output_probe::Probe;
    use crate::attribute::success::HasStatus;
    use crate::error::LockError;

    /// The response has the error as an extension, `Arc<LockError>`, for layers that log or replace it.
    impl IntoResponse for LockError {
        fn into_response(self) -> Response {
            let ErrorResponse { status, retry_after, text } = ErrorResponse::from(&self);
            let mut response = text.into_response();
            *response.status_mut() =
                StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            if let Some(seconds) = retry_after {
                response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
            }
            response.extensions_mut().insert(Arc::new(self));
            response
        }
    }

    // Applications cannot convert a `LockError` into types of other crates, so this is done here.

    impl From<LockError> for Response {
        fn from(error: LockError) -> Self {
            error.into_response()
        }
    }

    impl From<LockError> for StatusCode {
        fn from(error: LockError) -> Self {
            error.into_response().status()
        }
    }

    impl From<LockError> for (StatusCode, String) {
        fn from(error: LockError) -> Self {
            let text = ErrorResponse::from(&error).text;
            (error.into(), text.to_owned())
        }
    }

    impl From<LockError> for (StatusCode, &'static str) {
        fn from(error: LockError) -> Self {
            let text = ErrorResponse::from(&error).text;
            (error.into(), text)
        }
    }

    impl Outcome for Response {
        fn failed(error: LockError) -> Self {
            error.into_response()
        }

        fn is_failure(&self) -> bool {
            self.is_error()
        }
    }

    impl HasStatus<StatusCode> for StatusCode {
        fn is_error(&self) -> bool {
            self.is_client_error() || self.is_server_error()
        }
    }

    impl<B> HasStatus<StatusCode> for Response<B> {
        fn is_error(&self) -> bool {
            self.status().is_error()
        }
    }

    impl HasStatus<StatusCode> for Parts {
        fn is_error(&self) -> bool {
            self.status.is_error()
        }
    }

    /// Marks the tuples that have their status at the end.
    #[derive(Debug)]
    pub enum Last {}

    /// Implements [`HasStatus`] for tuples that begin or end with a status, up to the length that axum accepts.
    macro_rules! tuples {
        () => {};
        ($first:ident $($rest:ident)*) => {
            impl<S: HasStatus<StatusCode>, $($rest),*> HasStatus<StatusCode> for (S, $($rest),*) {
                fn is_error(&self) -> bool {
                    self.0.is_error()
                }
            }

            impl<$first: IntoResponseParts, $($rest: IntoResponseParts,)* S: HasStatus<StatusCode>>
                HasStatus<Last> for ($first, $($rest,)* S)
            {
                fn is_error(&self) -> bool {
                    let (.., last) = self;
                    last.is_error()
                }
            }
            tuples!($($rest)*);
        };
    }
    tuples!(A B C D E F G H I J K L M N O P Q R);

    impl<T: IntoResponse, E> OfAxum for Probe<Result<T, E>> {
        fn is_response(self) -> bool {
            true
        }
    }

    /// Converts the value in `Ok` into a response.
    #[derive(Debug)]
    pub enum InOk {}

    impl<T: IntoResponse, E> Convert<Result<T, E>, Result<Response, E>> for InOk {
        fn convert(output: Result<T, E>) -> Result<Response, E> {
            output.map(T::into_response)
        }
    }

    /// The return types that leave the type in `Ok` open.
    pub trait AnyOk {}
    impl AnyOk for Opaque {}
    impl<E> AnyOk for Result<Opaque, E> {}

    impl<Declared: AnyOk, T: IntoResponse, E> ToResponse
        for Conversion<Declared, Result<T, E>, Result<Response, E>, InOk>
    {
    }
}

#[cfg(feature = "actix-web")]
mod actix_web {
    use actix_web::http::{StatusCode, header};
    use actix_web::{HttpResponse, Responder, ResponseError};

    use super::ErrorResponse;
    use crate::attribute::hidden_status::OfActix;
    use crate::attribute::outcome::Outcome;
    use crate::attribute::output_probe::Probe;
    use crate::attribute::success::HasStatus;
    use crate::error::LockError;

    impl ResponseError for LockError {
        fn status_code(&self) -> StatusCode {
            StatusCode::from_u16(ErrorResponse::from(self).status)
                .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
        }

        fn error_response(&self) -> HttpResponse {
            let ErrorResponse { retry_after, text, .. } = ErrorResponse::from(self);
            let mut response = HttpResponse::build(self.status_code());
            if let Some(seconds) = retry_after {
                response.insert_header((header::RETRY_AFTER, seconds));
            }
            response.content_type(header::ContentType::plaintext()).body(text)
        }
    }

    impl From<LockError> for StatusCode {
        fn from(error: LockError) -> Self {
            error.status_code()
        }
    }

    impl Outcome for HttpResponse {
        fn failed(error: LockError) -> Self {
            HttpResponse::from_error(error) // which keeps the error, for middleware
        }

        fn is_failure(&self) -> bool {
            self.is_error()
        }
    }

    impl HasStatus<StatusCode> for StatusCode {
        fn is_error(&self) -> bool {
            self.is_client_error() || self.is_server_error()
        }
    }

    impl<B> HasStatus<StatusCode> for HttpResponse<B> {
        fn is_error(&self) -> bool {
            self.status().is_error()
        }
    }

    impl<R> HasStatus<StatusCode> for (R, StatusCode) {
        fn is_error(&self) -> bool {
            self.1.is_error()
        }
    }

    /// `None` is a 404.
    impl<R: HasStatus<StatusCode>> HasStatus<StatusCode> for Option<R> {
        fn is_error(&self) -> bool {
            self.as_ref().is_none_or(R::is_error)
        }
    }

    // A `Responder` cannot be converted as axum's types are, because that takes the request.
    impl<T: Responder, E> OfActix for Probe<Result<T, E>> {}
}
