//! [`Calls`]: the transport of clients that send each request by itself.

use tokio::sync::oneshot;

use super::{Lane, SendError, Sender, Sent, Transport};
use crate::store::BoxFuture;

/// Runs futures that each make one round trip, `N` at a time.
#[derive(Debug)]
pub(crate) struct Calls<const N: usize>;

impl<const N: usize> Transport for Calls<N> {
    type Request = BoxFuture<'static, ()>;
    type Reply = ();

    const BATCH: usize = 1;
    const IN_FLIGHT: usize = N;

    async fn send(&self, mut batch: Vec<Self::Request>) -> Vec<()> {
        if let Some(call) = batch.pop() {
            call.await;
        }
        vec![()]
    }
}

impl<const N: usize> Sender<Calls<N>> {
    /// Runs a call in its turn. It must send nothing before it is polled.
    pub(crate) async fn call<R: Send + 'static>(
        &self,
        lane: Lane<'_>,
        call: impl Future<Output = R> + Send + 'static,
    ) -> Result<Sent<R>, SendError> {
        let (caller, mut reply) = oneshot::channel();
        let Sent { at, .. } =
            self.send(lane, Box::pin(async { drop(caller.send(call.await)) })).await?;
        Ok(Sent { at, reply: reply.try_recv().map_err(|_| SendError::NoReply)? })
    }
}
