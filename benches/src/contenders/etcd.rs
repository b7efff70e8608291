//! Locks in etcd by hand.

use anyhow::{Context as _, Result, ensure};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::lock::{Body, Call, Lock, token};

pub(super) struct Raw {
    channel: Channel,
    lease: i64,
}

impl Raw {
    pub(super) async fn connect(url: &str) -> Result<Self> {
        let host = url.trim_start_matches("etcd://").split(',').next().context("no host")?;
        let channel =
            Endpoint::from_shared(format!("http://{host}"))?.tcp_nodelay(true).connect().await?;
        let raw = Self { channel, lease: std::process::id().into() };
        // The lease is not renewed, so it has to last for longer than the measurement.
        let grant = GrantRequest { ttl: 3_600, id: raw.lease };
        let () = raw.call("/etcdserverpb.Lease/LeaseGrant", grant).await?;
        Ok(raw)
    }

    async fn call<Q, R>(&self, path: &'static str, request: Q) -> Result<R>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await?;
        let (path, codec) = (PathAndQuery::from_static(path), ProstCodec::<Q, R>::default());
        Ok(grpc.unary(Request::new(request), path, codec).await?.into_inner())
    }
}

impl Lock for Raw {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move {
            let key = format!("by-hand/{key}").into_bytes();
            let put =
                PutRequest { key: key.clone(), value: token()?.into_bytes(), lease: self.lease };
            let compare = Compare { target: 1, key: key.clone(), create_revision: Some(0) };
            let request = TxnRequest { compare, success: Operation { put } };
            let reply: TxnResponse = self.call("/etcdserverpb.KV/Txn", request).await?;
            ensure!(reply.succeeded, "the lock is busy");
            body.await;
            let deleted: DeleteResponse =
                self.call("/etcdserverpb.KV/DeleteRange", DeleteRequest { key }).await?;
            ensure!(deleted.deleted == 1, "the lock was lost");
            Ok(())
        })
    }
}

// The fields of etcd's messages that this lock needs.

#[derive(Message)]
struct GrantRequest {
    #[prost(int64, tag = "1")]
    ttl: i64,
    #[prost(int64, tag = "2")]
    id: i64,
}

#[derive(Message)]
struct TxnRequest {
    #[prost(message, required, tag = "1")]
    compare: Compare,
    #[prost(message, required, tag = "2")]
    success: Operation,
}

#[derive(Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(int64, optional, tag = "5")]
    create_revision: Option<i64>,
}

#[derive(Message)]
struct Operation {
    #[prost(message, required, tag = "2")]
    put: PutRequest,
}

#[derive(Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
    #[prost(int64, tag = "3")]
    lease: i64,
}

#[derive(Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

#[derive(Message)]
struct DeleteRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Message)]
struct DeleteResponse {
    #[prost(int64, tag = "2")]
    deleted: i64,
}
