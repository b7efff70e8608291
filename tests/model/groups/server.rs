//! [`Scripts`]: the scripts on a real server, as a function from one state of a lock's keys to the next.

use std::collections::HashMap;
use std::sync::Mutex;

use harness::Server;
use lock_runtime::internals::scripts;
use redis::{Client, Connection, Script};

const KEYS: [&str; 6] = ["lock", "queue", "waiting", "fence", "members", "limits"];

/// The keys of a lock. Tokens are words.
#[derive(Debug, Clone, Default, PartialEq, Hash)]
pub(super) struct Keys {
    snapshot: String,
    /// The token of a word that is not over.
    pub(super) holder: Option<String>,
    /// With the milliseconds that their leases have left.
    pub(super) members: Vec<(String, i64)>,
    pub(super) queue: Vec<String>,
}

impl Keys {
    pub(super) fn admits(&self, token: &String) -> bool {
        self.holder.as_ref() == Some(token)
            || self.members.iter().any(|(member, _)| member == token)
    }
}

/// The first number of a reply, and its "free in".
pub(super) type Reply = (i64, i64);

pub(super) struct Scripts {
    step: Script,
    connection: Mutex<Connection>,
    known: Mutex<HashMap<String, (Reply, Keys)>>,
    _server: Server,
}

impl Scripts {
    /// Starts a server for the scripts, with these texts replaced.
    pub(super) async fn start(mistakes: &[(&str, &str)]) -> Self {
        let mut code = include_str!("step.lua").to_owned();
        let scripts = [
            ("<ACQUIRE>", scripts::ACQUIRE),
            ("<RELEASE>", scripts::RELEASE),
            ("<RENEW>", scripts::RENEW),
            ("<GROUP_ACQUIRE>", scripts::GROUP_ACQUIRE),
            ("<GROUP_RELEASE>", scripts::GROUP_RELEASE),
            ("<GROUP_UNLOCK>", scripts::GROUP_UNLOCK),
            ("<GROUP_RENEW>", scripts::GROUP_RENEW),
        ];
        for (text, replacement) in scripts.iter().chain(mistakes) {
            assert!(code.contains(text), "the scripts lack `{text}`");
            code = code.replace(text, replacement);
        }
        let server = Server::start().await;
        let connection = Client::open(server.url()).unwrap().get_connection().unwrap().into();
        Self { step: Script::new(&code), connection, known: Mutex::default(), _server: server }
    }

    /// Runs a step of `step.lua`, given as its name and its arguments.
    pub(super) fn run(&self, keys: &Keys, dead_inbox: &str, step: &[&str]) -> (Reply, Keys) {
        let args = [&[&keys.snapshot, dead_inbox], step].concat();
        let run = || {
            let mut connection = self.connection.lock().unwrap();
            let (reply, snapshot, holder, members, queue) =
                self.step.key(&KEYS).arg(&args).invoke(&mut *connection).unwrap();
            (reply, Keys { snapshot, holder, members, queue })
        };
        self.known.lock().unwrap().entry(args.join("|")).or_insert_with(run).clone()
    }
}
