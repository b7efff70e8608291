//! [`Optional`]: lets a URL without TLS work in a process that has no crypto provider.
//!
//! The driver wants a TLS connector for every connection, and rustls cannot make one without a provider.

use std::future::{Ready, ready};
use std::io;

use futures_util::future::Either;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};

/// A connector, or `None` if the driver will never use it.
#[derive(Clone)]
pub(crate) struct Optional<T>(pub(super) Option<T>);

impl<S, T: MakeTlsConnect<S, TlsConnect: TlsConnect<S, Error = io::Error>>> MakeTlsConnect<S>
    for Optional<T>
{
    type Stream = T::Stream;
    type TlsConnect = Optional<T::TlsConnect>;
    type Error = T::Error;

    fn make_tls_connect(&mut self, host: &str) -> Result<Self::TlsConnect, T::Error> {
        self.0.as_mut().map(|tls| tls.make_tls_connect(host)).transpose().map(Optional)
    }
}

impl<S, T: TlsConnect<S, Error = io::Error>> TlsConnect<S> for Optional<T> {
    type Stream = T::Stream;
    type Error = io::Error;
    type Future = Either<T::Future, Ready<io::Result<T::Stream>>>;

    fn connect(self, stream: S) -> Self::Future {
        match self.0 {
            Some(tls) => Either::Left(tls.connect(stream)),
            None => Either::Right(ready(Err(io::ErrorKind::Unsupported.into()))),
        }
    }
}
