//! [`Grpc`]: gRPC calls on one channel, with the login attached. The timeouts are the caller's job.

use futures_util::stream::{self, StreamExt as _};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::oneshot;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming, client};
use tonic_prost::ProstCodec;

pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(super) const TXN: &str = "/etcdserverpb.KV/Txn";

/// The size of the largest reply. A thousand of the longest keys exceed tonic's default of 4 MiB.
const MAX_REPLY: usize = 128 << 20;

/// A channel to one member, and the login for it.
#[derive(Debug, Clone)]
pub(super) struct Grpc {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl Grpc {
    pub(super) fn new(channel: Channel) -> Self {
        Self { channel, token: None }
    }

    pub(super) fn with_token(&self, mut token: Option<AsciiMetadataValue>) -> Self {
        if let Some(token) = &mut token {
            token.set_sensitive(true); // hides it from `Debug`
        }
        Self { channel: self.channel.clone(), token }
    }

    /// Returns a client with the same login on another channel.
    pub(super) fn on(&self, channel: Channel) -> Self {
        Self { channel, token: self.token.clone() }
    }

    pub(super) async fn unary<Q, R>(&self, path: &'static str, request: Q) -> Result<R, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let (path, codec) = (PathAndQuery::from_static(path), ProstCodec::<Q, R>::default());
        Ok(self.ready().await?.unary(self.request(request), path, codec).await?.into_inner())
    }

    /// Sends requests on a stream, which stays open until the replies are dropped.
    pub(super) async fn stream<Q, R>(
        &self,
        path: &'static str,
        requests: Vec<Q>,
    ) -> Result<Replies<R>, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let (path, codec) = (PathAndQuery::from_static(path), ProstCodec::<Q, R>::default());
        // The stream of requests stays open, because the server ends a keep-alive stream when its requests end. But
        // dropping the replies does not close such a stream, so each finished wait would leak one. Dropping `open` ends
        // the requests.
        let (open, closed) = oneshot::channel();
        let requests =
            self.request(stream::iter(requests).chain(stream::pending()).take_until(closed));
        let replies = self.ready().await?.streaming(requests, path, codec).await?.into_inner();
        Ok(Replies { replies, _open: open })
    }

    async fn ready(&self) -> Result<client::Grpc<Channel>, Status> {
        let mut grpc = client::Grpc::new(self.channel.clone()).max_decoding_message_size(MAX_REPLY);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(grpc)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        // With this header, a member without a leader refuses requests and ends watches. Otherwise, a member that is
        // cut off would keep them waiting, and we would not move to another one.
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

/// The replies on a stream. Dropping this closes it.
pub(super) struct Replies<R> {
    replies: Streaming<R>,
    _open: oneshot::Sender<()>,
}

impl<R> Replies<R> {
    pub(super) async fn next(&mut self) -> Result<R, Status> {
        self.replies.message().await?.ok_or_else(|| Status::unavailable("the stream has ended"))
    }
}
