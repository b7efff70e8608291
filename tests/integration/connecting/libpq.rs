//! The URLs of libpq's manual, given to `psql` and to a holder. Each names a port, because the default one may
//! belong to another server.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{Certificates, Child, Postgres, Proxy, program};
use lock_runtime::LockManager;
use tokio_postgres::{Client, NoTls};

use crate::support::{
    Capture, PATIENCE, SHORTLY, assert_fails, connect, patient, take_turn, wait_until,
};

/// Server, database, user, encryption and client certificate of connections.
const CONNECTIONS: &str = "SELECT DISTINCT concat_ws(' ', current_setting('port'), datname, usename, \
    version, client_dn) FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) \
    WHERE backend_type = 'client backend'";
const USERS: &str = "CREATE USER app SUPERUSER PASSWORD 's3cret:#+'; CREATE USER \"a@b\" SUPERUSER; \
    CREATE USER client SUPERUSER; CREATE USER tls SUPERUSER; CREATE USER plain SUPERUSER";
const RULES: &str = "local all all trust
host all app all scram-sha-256
hostssl all client all cert
hostssl all plain all reject
hostnossl all tls,client all reject
host all,replication all all trust";

/// Servers, and the values of the placeholders in a case.
pub(super) struct Setup {
    servers: Vec<(Postgres, Client)>,
    pub(super) certificates: Certificates,
    values: Vec<(&'static str, String)>,
}

impl Setup {
    /// Starts a server with TLS, after running these `openssl` commands on its certificates.
    pub(super) async fn start(commands: &[&str]) -> Self {
        let (mut server, certificates) = (Postgres::start().await, Certificates::generate());
        let files = certificates.authority().with_file_name("");
        for command in commands {
            let made =
                program("openssl", "openssl").args(command.split(' ')).current_dir(&files).output();
            assert!(made.unwrap().status.success(), "{command}");
        }
        let (data, read) = (server.dir().join("data"), |name| fs::read(files.join(name)).unwrap());
        write(&data.join("server.crt"), read("server.pem"));
        write(&data.join("server.key"), read("server.key"));
        write(&data.join("ca.pem"), read("ca.pem"));
        write(&data.join("pg_hba.conf"), RULES);
        write(&data.join("postgresql.auto.conf"), "ssl = on\nssl_ca_file = 'ca.pem'\n");
        server.restart().await;
        let socket = server.dir().display().to_string();
        let values = vec![
            ("{port}", server.addr().port().to_string()),
            ("{files}/", files.display().to_string()),
            ("{encoded_socket}", socket.replace('/', "%2F")),
            ("{socket}", socket),
        ];
        let mut setup = Self { servers: Vec::new(), certificates, values };
        setup.add("{db}", server).await;
        setup.servers[0].1.batch_execute(USERS).await.unwrap();
        setup
    }

    async fn add(&mut self, name: &'static str, server: Postgres) {
        let (observer, connection) = tokio_postgres::connect(&server.url(), NoTls).await.unwrap();
        tokio::spawn(connection);
        self.values.push((name, server.addr().to_string()));
        self.servers.push((server, observer));
    }

    pub(super) fn addr(&self) -> SocketAddr {
        self.servers[0].0.addr()
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.certificates.authority().with_file_name(name)
    }

    /// Runs the cases, one in a line: variables, a URL, and then nothing if both make the same connection,
    /// `! cause` if both fail, or `~ cause` if only the holder fails.
    async fn compare(&self, cases: &str) {
        let fill = |text: String, (name, value): &(&str, String)| text.replace(name, value);
        let mut differences = Vec::new();
        for line in self.values.iter().fold(cases.to_owned(), fill).lines().map(str::trim) {
            let (case, problem) = line.split_once(['!', '~']).unwrap_or((line, ""));
            let (theirs, ours) = (self.psql(case), self.holder(case).await);
            let is_expected = match &ours {
                Ok(_) => problem.is_empty() && ours == theirs,
                Err(error) => {
                    let is_named = !problem.is_empty() && error.contains(problem.trim());
                    is_named && !error.contains("s3cret") && theirs.is_ok() == line.contains('~')
                }
            };
            if !is_expected {
                differences.push(format!("{line}\n  psql: {theirs:?}\n  ours: {ours:?}"));
            }
        }
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }

    /// Returns a command with the URL of a case, and no other settings than its variables.
    fn command(&self, arguments: &[&str], case: &str) -> Command {
        let mut words = case.split_whitespace();
        let url = words.next_back().unwrap();
        let mut command = Command::new("env");
        command.arg("-i").arg(format!("PATH={}", std::env::var("PATH").unwrap()));
        command.arg(format!("HOME={}", self.file("").display()));
        command.args(words).args(arguments).arg(url);
        command
    }

    fn psql(&self, case: &str) -> Result<String, String> {
        let query = format!("{CONNECTIONS} AND pid = pg_backend_pid()");
        // Debian's `psql` on the `PATH` is a Perl script, which takes longer than the query.
        let initdb = fs::canonicalize(program("initdb", "postgresql").get_program()).unwrap();
        let psql = initdb.with_file_name("psql");
        let output =
            self.command(&[psql.to_str().unwrap(), "-XAtwc", &query], case).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap().trim().to_owned();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    async fn holder(&self, case: &str) -> Result<String, String> {
        wait_until("earlier clients have left", async || self.clients().await.is_empty()).await;
        let mut command = self.command(&[env!("CARGO_BIN_EXE_holder")], case);
        let key = fastrand::u64(..).to_string();
        let holder = Child::spawn(command.args([&key, "hold=60000", "wait=5000"]));
        if holder.line_matching("", PATIENCE).await != "ready" {
            holder.exited(PATIENCE).await;
            return Err(holder.lines().join(" "));
        }
        holder.line_matching("held", PATIENCE).await;
        // A host that is only being tried has a connection for a moment.
        let mut clients = Vec::new();
        let are_alike = async || {
            clients = self.clients().await;
            clients.len() == 1
        };
        wait_until("all connections are alike", are_alike).await;
        Ok(clients.remove(0))
    }

    async fn clients(&self) -> Vec<String> {
        let (query, mut clients) =
            (format!("{CONNECTIONS} AND pid <> pg_backend_pid()"), Vec::new());
        for (_, observer) in &self.servers {
            let rows = observer.query(&query, &[]).await.unwrap();
            clients.extend(rows.iter().map(|row| row.get::<_, String>(0)));
        }
        clients
    }
}

/// Writes a file that only the owner of its folder may read.
pub(super) fn write(path: &Path, content: impl AsRef<[u8]>) {
    let folder = path.parent().unwrap();
    fs::create_dir_all(folder).unwrap();
    fs::write(path, content).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    chown(path, Some(folder.metadata().unwrap().uid()), None).unwrap();
}

#[tokio::test]
async fn reads_the_parts_of_a_url_as_psql() {
    let setup = Setup::start(&[]).await;
    let owner = &setup.servers[0].1;
    owner.batch_execute("CREATE DATABASE \"my db#1\"").await.unwrap();
    let me = String::from_utf8(Command::new("whoami").output().unwrap().stdout).unwrap();
    if me.trim() != "postgres" {
        owner.batch_execute(&format!("CREATE USER \"{}\" SUPERUSER", me.trim())).await.unwrap();
    }
    let cases = "postgresql://localhost:{port}/postgres
        postgresql://postgres@{db}
        postgres://postgres@{db}/my%20db#1
        postgres://postgres@[::ffff:127.0.0.1]:{port}/?
        postgres://app:s3cret%3A%23%2B@{db}/postgres
        postgres://app:s3cret:#+@{db}/postgres
        postgres://other:wrong@{db}/other?user=app&password=s3cret:#+&dbname=postgres
        postgres://{db}/postgres?user=a@b
        postgres:///postgres?host=localhost&port={port}&%75ser=postgres
        postgres://postgres@localhost/?port={port}
        postgres://postgres@:{port}/?host=localhost
        postgres://postgres@/?hostaddr=127.0.0.1&port={port}
        postgres://postgres@/?host={socket}&port={port}&sslmode=require
        postgres://postgres@{encoded_socket}:{port}/postgres
        postgres://postgres@{db}?connect_timeout=10&application_name=it%27s%5C
        postgres://postgres@{db}?options=-c%20synchronous_commit%3Doff
        postgres://postgres@{db}?gssencmode=disable&client_encoding=UTF8&sslcompression=0&sslsni=0
        postgres://postgres@{db}?keepalives=1&keepalives_count=3&fallback_application_name=a
        PGHOST={socket} postgresql://postgres@?port={port} ~ names no host
        postgres://postgres@{db}?sslmod=require ! unknown option `sslmod`
        postgres://postgres@{db}?sslmode=required ! `sslmode`
        PGSSLMODE=verify-full postgres://postgres@{db}?sslmode= ! `sslmode` is empty
        postgres://postgres@{db}?channel_binding= ! `channel_binding` is empty
        postgres://postgres@{db}?target_session_attrs= ! `target_session_attrs` is empty
        postgres://postgres@{db}/postgres&password=s3cret ! no `?`
        postgres://{db}?user=app;password=s3cret ! contains `password=`
        postgres://postgres@{db}?dbname=postgres%20Password=s3cret ! contains `password=`
        postgres://postgres@{db}?connect_timeout=soon ! `connect_timeout`
        postgres://postgres@{db}?gssencmode=require ! `gssencmode`
        postgres://postgres@{db}?service=shop ! `service`";
    setup.compare(cases).await;
}

#[tokio::test]
async fn chooses_a_host_as_psql() {
    let mut setup = Setup::start(&[]).await;
    let standby = setup.servers[0].0.start_standby().await;
    let down = Proxy::start(standby.addr());
    down.refuse();
    setup.values.push(("{closed}", down.addr().port().to_string()));
    setup.add("{standby}", standby).await;
    setup.add("{no_tls}", Postgres::start().await).await;
    let cases = "postgres://postgres@{standby}?target_session_attrs=standby ~ is a standby
        postgres://postgres@{db},{standby}?target_session_attrs=read-only ~ is a standby
        postgres://postgres@{db}?target_session_attrs=prefer-standby
        postgres://postgres@{standby},{db}?target_session_attrs=primary
        postgres://postgres@{standby},{db}?target_session_attrs=read-write
        postgres://postgres@{standby}?target_session_attrs=primary ! does not allow writes
        postgres://postgres@127.0.0.1:{closed},{no_tls}?target_session_attrs=any
        postgres://postgres@?host=127.0.0.1,localhost&port={closed},{port}
        postgres://postgres@127.0.0.1:{closed}?host={socket}&port={port} ~ different hosts
        postgres://postgres@{no_tls}?host={socket}&port={port} ~ different hosts
        postgres://postgres@{db}?host=127.0.0.1
        postgres://postgres@{no_tls}?ssl=true ! does not support TLS
        PGSSLCERT={files}/client.pem postgres://postgres@{no_tls}
        PGSSLROOTCERT=/dev/null postgres://postgres@{no_tls}
        PGREQUIRESSL=1 postgres://postgres@{no_tls} ! does not support TLS
        PGREQUIRESSL=1 PGSSLMODE=prefer postgres://postgres@{no_tls}
        PGSSLMODE=require postgres://postgres@{no_tls} ! does not support TLS";
    setup.compare(cases).await;
}

#[tokio::test]
async fn encrypts_and_verifies_as_psql() {
    let mut setup = Setup::start(&[]).await;
    write(&setup.file("other.pem"), Certificates::generate().root());
    write(&setup.file("home/.postgresql/root.crt"), setup.certificates.root());
    fs::create_dir_all(setup.file("unreadable/.postgresql/root.crt")).unwrap();
    let port = setup.servers[0].0.addr().port();
    setup.values.push(("{alias}", format!("alias.invalid:{port}?hostaddr=127.0.0.1")));
    let cases = "postgres://postgres@{db}?sslmode=disable
        postgres://postgres@{db}?sslmode=allow
        postgres://tls@{db}/postgres?sslmode=allow
        postgres://postgres@{db}?sslmode=prefer
        postgres://plain@{db}/postgres?sslmode=prefer
        postgres://plain@{db}/postgres?sslmode=require ! pg_hba.conf
        postgres://postgres@{db}?sslmode=require&ssl_max_protocol_version=TLSv1.2
        postgres://app:s3cret:#+@{db}/postgres?sslmode=require&channel_binding=require
        postgres://postgres@{alias}&sslmode=require&sslrootcert={files}/ca.pem
        postgres://postgres@{db}?sslmode=require&sslrootcert={files}/other.pem ! `sslrootcert`
        postgres://postgres@{db}?sslrootcert={files}/other.pem ~ `sslrootcert`
        postgres://postgres@{db}?sslmode=require&sslrootcert={files}/missing ~ cannot be read
        postgres://postgres@{db}?sslmode=verify-ca ! `sslrootcert`
        postgres://postgres@{alias}&sslmode=verify-ca&sslrootcert={files}/ca.pem
        postgres://postgres@{alias}&sslmode=verify-full&sslrootcert={files}/ca.pem ! `verify-ca`
        postgres://postgres@{db}?sslmode=verify-full&sslrootcert={files}/ca.pem
        postgres://postgres@{db}?sslmode=verify-full&sslrootcert=system ! UnknownIssuer
        postgres://client@{db}/postgres?sslcert={files}/client.pem&sslkey={files}/client.key
        postgres://client@{db}/postgres ! client certificate
        PGSSLCERT={files}/client.pem PGSSLKEY={files}/client.key postgres://client@{db}/postgres
        PGSSLMODE=verify-full PGSSLROOTCERT={files}/ca.pem postgres://postgres@{db}
        PGSSLMODE=require postgres://postgres@{db}?sslmode=disable
        PGSSLMODE=verify-full PGSSLROOTCERT={files}/missing postgres://postgres@{encoded_socket}:{port}
        PGSSLMODE=require PGSSLCERT={files}/client.pem postgres://postgres@{encoded_socket}:{port}
        PGSSLMINPROTOCOLVERSION=tlsv1.2 postgres://postgres@{db}
        HOME={files}/unreadable postgres://postgres@{db}?sslmode=require ! root.crt` cannot be read
        HOME={files}/unreadable postgres://postgres@{db}?sslmode=verify-full ! set `sslrootcert` to the file
        HOME={files}/home postgres://postgres@{alias}&sslmode=verify-ca";
    setup.compare(cases).await;
}

#[tokio::test]
async fn accepts_the_certificates_of_the_manual_as_psql() {
    let self_signed = "req -x509 -subj /CN=localhost -key server.key -out server.pem";
    let cases = "postgres://postgres@{db}?sslmode=verify-ca&sslrootcert={files}/server.pem
        postgres://postgres@{db}?sslmode=verify-full&sslrootcert={files}/server.pem ! `verify-ca`
        postgres://postgres@{db}?sslmode=verify-ca&sslrootcert={files}/ca.pem ! `sslrootcert`";
    Setup::start(&[self_signed]).await.compare(cases).await;
    let version_1 = "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -out server.pem";
    Setup::start(&[version_1]).await.compare("postgres://postgres@{db}").await;
}

#[tokio::test]
async fn sends_a_client_certificate_of_version_1_as_psql() {
    let setup = Setup::start(&[]).await;
    write(&setup.file("old.pem"), setup.certificates.client_of_version_1());
    let cases = "postgres://client@{db}/postgres?sslcert={files}/old.pem&sslkey={files}/client.key
        postgres://client@{db}/postgres?sslcert={files}/client.pem&sslkey={files}/server.key ! does not belong";
    setup.compare(cases).await;
}

/// Ends the connections of a manager, and checks that it connects again.
async fn assert_reconnects(setup: &Setup, locks: &LockManager) {
    let end =
        "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename <> 'postgres'";
    setup.servers[0].1.batch_execute(end).await.unwrap();
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

#[tokio::test]
async fn reads_renewed_certificates_for_each_connection() {
    let mut setup = Setup::start(&[]).await;
    let (pem, key) = (setup.file("client.pem"), setup.file("client.key"));
    let files = format!("sslmode=require&sslcert={}&sslkey={}", pem.display(), key.display());
    let url = format!("postgres://client@{}/postgres?{files}", setup.servers[0].0.addr());
    let locks = connect(url).await;

    // In the middle of a renewal, the key does not fit the certificate.
    let renewed = Certificates::generate();
    write(&key, renewed.client().1);
    assert_reconnects(&setup, &locks).await;

    // From here on, the server accepts only the new certificate.
    write(&pem, renewed.client().0);
    let server = &mut setup.servers[0].0;
    write(&server.dir().join("data/ca.pem"), renewed.root());
    server.shut_down().await;
    server.restart().await;
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

/// In the default mode `prefer`, a new manager would go without these files.
#[tokio::test]
async fn keeps_certificates_whose_files_have_vanished() {
    if !harness::in_own_process().await {
        return;
    }
    let events = Capture::install();
    let mut setup = Setup::start(&[]).await;
    let files = ["ca.pem", "client.pem", "client.key"].map(|name| setup.file(name));
    let [ca, pem, key] = files.each_ref().map(|file| file.display());
    let address = setup.servers[0].0.addr();
    let url =
        format!("postgres://client@{address}/postgres?sslrootcert={ca}&sslcert={pem}&sslkey={key}");
    let locks = connect(url).await;
    let content = fs::read(&files[1]).unwrap();
    fs::remove_file(&files[1]).unwrap();
    assert_reconnects(&setup, &locks).await;
    assert_reconnects(&setup, &locks).await;
    assert_eq!(events.containing("using the previous certificates").len(), 1);

    write(&files[1], content);
    fs::remove_file(&files[0]).unwrap();
    let (stranger, server) = (Certificates::generate().client(), &mut setup.servers[0].0);
    write(&server.dir().join("data/server.crt"), stranger.0);
    write(&server.dir().join("data/server.key"), stranger.1);
    server.shut_down().await;
    server.restart().await;
    assert_fails(locks.lock("k").wait(SHORTLY).await, "invalid peer certificate");
}

#[tokio::test]
async fn reads_the_password_file_for_each_connection() {
    let setup = Setup::start(&[]).await;
    let (server, owner) = &setup.servers[0];
    let file = setup.file("passwords");
    write(&file, "*:*:*:app:s3cret\\:#+");
    let url = format!("postgres://app@{}/postgres?passfile={}", server.addr(), file.display());
    let locks = connect(url).await;
    owner.batch_execute("ALTER USER app PASSWORD 'new'").await.unwrap();
    write(&file, "*:*:*:app:new");
    assert_reconnects(&setup, &locks).await;
    fs::remove_file(file).unwrap();
    assert_reconnects(&setup, &locks).await;
}

#[tokio::test]
async fn finds_the_password_as_psql() {
    let setup = Setup::start(&[]).await;
    let lines = "# comment\n*:*:*:other:wrong\n127.0.0.1:*:postgres:app:s3cret\\:#+\n*:*:*:*:wrong";
    write(&setup.file("home/.pgpass"), lines);
    write(&setup.file("public"), lines);
    fs::set_permissions(setup.file("public"), Permissions::from_mode(0o644)).unwrap();
    let cases = "postgres://app@{db}/postgres ! password missing
        PGPASSWORD=s3cret:#+ postgres://app@{db}/postgres
        PGPASSWORD=wrong postgres://app:s3cret:#+@{db}/postgres
        HOME={files}/home postgres://app@{db}/postgres
        HOME={files}/home postgres://app@localhost:{port}/postgres ! authentication failed
        HOME={files}/home PGPASSWORD=wrong postgres://app@{db}/postgres ! authentication failed
        PGPASSFILE={files}/home/.pgpass postgres://app@{db}/postgres
        postgres://app@{db}/postgres?passfile={files}/home/.pgpass
        postgres://app@{db}/postgres?passfile={files}/public ! password missing";
    setup.compare(cases).await;
}

#[tokio::test]
async fn names_the_source_of_a_wrong_password_or_authority() {
    let setup = Setup::start(&[]).await;
    write(&setup.file("home/.pgpass"), "*:*:postgres:app:wrong");
    write(&setup.file("home/.postgresql/root.crt"), "");
    write(&setup.file("other.pem"), Certificates::generate().root());
    let cases = "postgres://app@{db}/postgres?passfile={files}/home/.pgpass ! password in {files}/home/.pgpass
        HOME={files}/home postgres://app@{db}/postgres ! password in {files}/home/.pgpass
        HOME={files}/home postgres://app@{db}/other ! no password was found in {files}/home/.pgpass
        HOME={files}/home postgres://app:wrong@{db}/postgres ! password of the URL
        HOME={files}/home PGPASSWORD=wrong postgres://app@{db}/postgres ! password in `PGPASSWORD`
        PGPASSWORD=wrong postgres://app@{db}/postgres?password=wrong ! password of the URL
        HOME={files}/home postgres://postgres@{db}?sslmode=require ! root.crt is empty
        postgres://postgres@{db}?sslrootcert=/dev/null ~ /dev/null (`sslrootcert`) is empty
        postgres://postgres@{db}?sslmode=require&sslrootcert={files}/other.pem ! other.pem (`sslrootcert`) has no";
    setup.compare(cases).await;
}

#[tokio::test]
async fn goes_beyond_psql_with_roots_and_options() {
    let setup = Setup::start(&[]).await;
    let (url, port) = (setup.servers[0].0.url(), setup.servers[0].0.addr().port());
    let with_root = |root| {
        let builder = patient().root_certificates(root);
        builder.connect(format!("{url}?sslmode=require"))
    };
    assert_fails(with_root(Certificates::generate().root()).await, "invalid peer certificate");
    let system = format!("SSL_CERT_FILE={}", setup.file("ca.pem").display());
    for case in [
        format!("{system} {url}?sslrootcert=system"),
        format!("{system} {url}?sslmode=verify-full"),
        format!("'{url}?supa=base-pooler.x&pgbouncer=true&schema=a&statement-cache-capacity=0'"),
        format!("PGDATABASE=template1 postgres://postgres@localhost:{port}"),
    ] {
        assert_eq!(setup.holder(&case).await, setup.psql(&url), "{case}");
    }
    let alias = format!("postgres://postgres@alias.invalid:{port}?hostaddr=127.0.0.1");
    let error = setup.holder(&format!("{system} {alias}&sslmode=verify-ca")).await.unwrap_err();
    assert!(error.contains("not valid for name"), "{error}");
    with_root(setup.certificates.root()).await.unwrap();
}
