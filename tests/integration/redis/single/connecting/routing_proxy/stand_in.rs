//! [`RoutingProxy`]: a stand-in for Envoy, and for the proxies of hosted services.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use harness::Server;
use redis::Value;
use redis::aio::MultiplexedConnection;
use tokio::io::{self, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// What the proxy forwards; it replies to `PING` itself.
const FORWARDED: [&str; 4] = ["SET", "GET", "EVAL", "EVALSHA"];

/// Sends each command to the server of its first key.
#[derive(Debug, Default)]
pub(super) struct RoutingProxy {
    pub(super) refuses_scripts: AtomicBool,
    /// Whether the proxy goes by slots, and the keys of a script have to share a server.
    pub(super) checks_keys: bool,
    /// Whether scripts may name keys only as in `KEYS[1]`.
    pub(super) needs_literal_keys: bool,
    /// The proxy's own reply to a further command.
    pub(super) imitates: Option<(&'static str, &'static str)>,
    /// How many scripts clients have sent.
    pub(super) scripts: AtomicUsize,
    /// The names of the commands that were refused.
    pub(super) refused: Mutex<Vec<String>>,
}

impl RoutingProxy {
    /// Starts a proxy in front of these servers, and returns its URL.
    pub(super) async fn start(self: &Arc<Self>, servers: &[&Server]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (this, addr) = (Arc::clone(self), listener.local_addr().unwrap());
        let shards = join_all(servers.iter().map(|server| server.connection())).await;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (this, shards) = (Arc::clone(&this), shards.clone());
                tokio::spawn(async move { this.serve(stream, &shards).await });
            }
        });
        format!("redis://{addr}")
    }

    async fn serve(&self, stream: TcpStream, shards: &[MultiplexedConnection]) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(stream);
        loop {
            let command = read_command(&mut stream).await?;
            let reply = match self.route(&command, shards.len()) {
                Ok(shard) => forward(&command, shards[shard].clone()).await,
                Err(reply) => format!("{reply}\r\n").into(),
            };
            stream.write_all(&reply).await?;
        }
    }

    /// Returns the server for a command, or else the proxy's own reply.
    fn route(&self, command: &[String], shards: usize) -> Result<usize, String> {
        let name = command[0].to_uppercase();
        let is_script = name.starts_with("EVAL");
        self.scripts.fetch_add(is_script.into(), Ordering::Relaxed);
        let mut own = self.imitates.into_iter().chain([("PING", "+PONG")]);
        if let Some((_, reply)) = own.find(|(known, _)| *known == name) {
            return Err(reply.into());
        }
        let refuses_scripts = self.refuses_scripts.load(Ordering::Relaxed);
        if !FORWARDED.contains(&&*name) || is_script && refuses_scripts {
            self.refused.lock().unwrap().push(name.clone());
            return Err(format!("-unsupported command '{name}'"));
        }
        if self.needs_literal_keys && name == "EVAL" && computes_keys(&command[1]) {
            return Err(
                "-ERR bad lua script for redis cluster, all the keys that the script uses \
                        should be passed using the KEYS array"
                    .into(),
            );
        }
        let keys =
            if is_script { &command[3..][..command[2].parse().unwrap()] } else { &command[1..2] };
        let mut owners = keys.iter().map(|key| self.hash(key) % shards);
        let first = owners.next().ok_or("-ERR wrong number of arguments for 'eval' command")?;
        if self.checks_keys && owners.any(|owner| owner != first) {
            return Err("-CROSSSLOT Keys in request don't hash to the same slot".into());
        }
        Ok(first)
    }

    fn hash(&self, key: &str) -> usize {
        let tag = key.split(['{', '}']).nth(1).unwrap_or(key).bytes();
        if self.checks_keys { crc16(tag).into() } else { tag.map(usize::from).sum() }
    }
}

/// Whether a script reads a key that it does not name literally.
fn computes_keys(script: &str) -> bool {
    script.split("call('GET', ").skip(1).any(|key| !key.starts_with("KEYS["))
}

/// The hash of Redis Cluster.
fn crc16(bytes: impl Iterator<Item = u8>) -> u16 {
    let shift = |crc: u16, _| (crc << 1) ^ ((crc >> 15) * 0x1021);
    bytes.fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(byte) << 8), shift))
}

async fn forward(command: &[String], mut server: MultiplexedConnection) -> Vec<u8> {
    let reply = server.send_packed_command(redis::Cmd::new().arg(command)).await;
    reply.and_then(Value::extract_error).map_or_else(
        |error| {
            let code = error.code().unwrap_or("ERR");
            format!("-{code} {}\r\n", error.detail().unwrap_or_default()).into()
        },
        encode,
    )
}

async fn read_command(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<String>> {
    let mut args = Vec::new();
    for _ in 0..read_number(stream).await? {
        let mut arg = vec![0; read_number(stream).await? + 2];
        stream.read_exact(&mut arg).await?;
        arg.truncate(arg.len() - 2);
        args.push(String::from_utf8(arg).unwrap());
    }
    Ok(args)
}

/// Reads a line such as `*3` or `$5`.
async fn read_number(stream: &mut BufReader<TcpStream>) -> io::Result<usize> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    line.get(1..).and_then(|number| number.trim().parse().ok()).ok_or(io::ErrorKind::Other.into())
}

fn encode(value: Value) -> Vec<u8> {
    match value {
        Value::Nil => b"$-1\r\n".into(),
        Value::Okay => b"+OK\r\n".into(),
        Value::SimpleString(text) => format!("+{text}\r\n").into(),
        Value::Int(number) => format!(":{number}\r\n").into(),
        Value::BulkString(text) => {
            [format!("${}\r\n", text.len()).as_bytes(), &text, b"\r\n"].concat()
        }
        Value::Array(values) => {
            let head = format!("*{}\r\n", values.len()).into_bytes();
            [head].into_iter().chain(values.into_iter().map(encode)).flatten().collect()
        }
        other => panic!("{other:?}"),
    }
}
