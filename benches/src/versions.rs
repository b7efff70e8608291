//! The versions of servers and crates.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result};
use tokio_postgres::NoTls;

use crate::contenders::connect_raw;
use crate::info::Info;

/// The versions of all packages in this build.
const LOCK_FILE: &str = include_str!("../Cargo.lock");

/// Returns the name and the version of the server at `url`.
pub(crate) async fn server(url: &str) -> Result<String> {
    let (name, text) = match url.split_once("://") {
        Some(("postgres", _)) => {
            let (_, connection) = tokio_postgres::connect(url, NoTls).await?;
            ("PostgreSQL", connection.parameter("server_version").context("no version")?.to_owned())
        }
        Some(("etcd", host)) => {
            ("etcd", reply_after(host, "GET /version HTTP/1.0\r\n\r\n", "etcdserver\":\"")?)
        }
        Some(("zookeeper", host)) => ("ZooKeeper", reply_after(host, "srvr", "version: ")?),
        _ => {
            let info = Info::read(&mut connect_raw(url).await?).await?;
            match info.field("valkey_version") {
                Ok(version) => ("Valkey", version.to_owned()),
                Err(_) => ("Redis", info.field("redis_version")?.to_owned()),
            }
        }
    };
    let version: String = text.chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect();
    Ok(format!("{name} {version}"))
}

/// Sends a request, and returns the part of the reply after `mark`.
fn reply_after(host: &str, request: &str, mark: &str) -> Result<String> {
    let (mut stream, mut reply) = (TcpStream::connect(host)?, String::new());
    stream.write_all(request.as_bytes())?;
    stream.read_to_string(&mut reply)?;
    Ok(reply.split_once(mark).context("no version")?.1.to_owned())
}

/// Returns the name and the version of a package.
pub(crate) fn package(name: &str) -> String {
    // Of several versions, the newest comes last.
    let found = LOCK_FILE.rsplit_once(&format!("name = \"{name}\"\nversion = \""));
    let version = found.and_then(|(_, rest)| rest.split('"').next());
    format!("{name} {}", version.unwrap_or("(unknown version)"))
}
