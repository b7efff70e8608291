//! A connection pooler in front of a PostgreSQL server.

use std::fs;
use std::net::SocketAddr;

use tempfile::TempDir;

use crate::eventually::SERVER_LIMIT;
use crate::postgres::{command, give_to_postgres};
use crate::{Certificates, Child, Postgres, port};

/// A running PgBouncer in transaction mode: each transaction may get another connection to the server.
#[derive(Debug)]
pub struct PgBouncer {
    child: Child,
    addr: SocketAddr,
    _dir: TempDir,
}

impl PgBouncer {
    /// Starts a pooler for the database of `server`.
    ///
    /// # Panics
    ///
    /// If PgBouncer is not installed or does not start.
    pub async fn start(server: &Postgres) -> Self {
        Self::start_for(server.addr()).await
    }

    /// Starts a pooler for the database at this address.
    ///
    /// # Panics
    ///
    /// If PgBouncer is not installed or does not start.
    pub async fn start_for(server: SocketAddr) -> Self {
        Self::spawn(server, &["*"], "trust", &[("postgres", "")], None).await
    }

    /// Starts a pooler for the database at this address, which offers TLS to its clients.
    ///
    /// # Panics
    ///
    /// If PgBouncer is not installed or does not start.
    pub async fn start_with_tls(server: SocketAddr, certificates: &Certificates) -> Self {
        Self::spawn(server, &["*"], "trust", &[("postgres", "")], Some(certificates)).await
    }

    /// Starts a pooler that knows only these databases, and these users with their passwords.
    ///
    /// # Panics
    ///
    /// If PgBouncer is not installed or does not start.
    pub async fn start_with_logins(
        server: &Postgres,
        databases: &[&str],
        logins: &[(&str, &str)],
    ) -> Self {
        Self::spawn(server.addr(), databases, "md5", logins, None).await
    }

    async fn spawn(
        server: SocketAddr,
        databases: &[&str],
        auth_type: &str,
        logins: &[(&str, &str)],
        certificates: Option<&Certificates>,
    ) -> Self {
        let database = |name| format!("{name} = host=127.0.0.1 port={}\n", server.port());
        let login = |(user, password): &(&str, &str)| format!("\"{user}\" \"{password}\"\n");
        let dir = TempDir::with_prefix("pgbouncer-").expect("a folder can be created");
        let (addr, users) = (port::free(), dir.path().join("users"));
        // By default, clients get errors for 15 seconds after a connection to the server was cut during the login.
        let mut settings = format!(
            "[databases]\n{}\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\nunix_socket_dir =\n\
             pool_mode = transaction\nserver_login_retry = 0.1\nauth_type = {auth_type}\nauth_file = {}\n\
             admin_users = postgres\n",
            databases.iter().map(database).collect::<String>(),
            addr.port(),
            users.display()
        );
        if let Some(certificates) = certificates {
            // Copies, because the user `postgres` may not read the originals.
            for name in ["server.pem", "server.key"] {
                fs::copy(certificates.file(name), dir.path().join(name))
                    .expect("the folder is writable");
            }
            settings += "client_tls_sslmode = allow\n\
                         client_tls_cert_file = server.pem\nclient_tls_key_file = server.key\n";
        }
        let file = dir.path().join("pgbouncer.ini");
        fs::write(&users, logins.iter().map(login).collect::<String>())
            .expect("the folder is writable");
        fs::write(&file, settings).expect("the folder is writable");
        give_to_postgres(dir.path());
        let mut pgbouncer = command("pgbouncer", dir.path());
        let child = Child::spawn(pgbouncer.arg(&file));
        child.line_matching("process up", SERVER_LIMIT).await;
        Self { child, addr, _dir: dir }
    }

    /// Returns the process, whose output is the log of the pooler.
    #[must_use]
    pub fn process(&self) -> &Child {
        &self.child
    }

    /// Returns the address that it listens on.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the URL of the database, through the pooler.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://postgres@{}/postgres", self.addr)
    }

    /// Returns the URL of the admin console, which takes commands such as `PAUSE`.
    #[must_use]
    pub fn console_url(&self) -> String {
        format!("postgres://postgres@{}/pgbouncer", self.addr)
    }
}
