//! Starts the servers of the PostgreSQL layouts.

use std::fs;

use super::DeploymentBuilder;
use crate::eventually::SERVER_LIMIT;
use crate::{Child, Disk, PgBouncer, Postgres, program};

/// Starts the primary, and a chain of standbys.
pub(super) async fn start(options: &DeploymentBuilder, disks: &[Disk]) -> Vec<Postgres> {
    let primary = match disks.first() {
        Some(disk) => Postgres::start_on(disk, &options.settings).await,
        None => Postgres::start_with(&options.settings).await,
    };
    if options.is_production {
        add_user(&primary).await;
    }
    let mut servers = vec![primary];
    for previous in 0..options.size - 1 {
        servers.push(servers[previous].start_standby().await);
    }
    servers
}

/// Adds the user `app`, which has to log in with SCRAM.
async fn add_user(server: &Postgres) {
    let file = server.dir().join("data/pg_hba.conf");
    let rules = fs::read_to_string(&file).expect("the file is readable");
    fs::write(file, format!("host all app all scram-sha-256\n{rules}")).expect("it is writable");
    psql(&server.url(), "CREATE USER app SUPERUSER PASSWORD 'pw'; SELECT pg_reload_conf()").await;
}

pub(super) async fn start_pooler(options: &DeploymentBuilder, server: &Postgres) -> PgBouncer {
    if !options.is_production {
        return PgBouncer::start(server).await;
    }
    let logins = [("app", "pw"), ("postgres", "pw")];
    let pooler = PgBouncer::start_with_logins(server, &["postgres"], &logins).await;
    let console = pooler.console_url().replace('@', ":pw@");
    psql(&console, "SET server_login_retry = 15").await;
    psql(&console, "SET max_client_conn = 400").await;
    pooler
}

async fn psql(url: &str, command: &str) {
    let psql = Child::spawn(program("psql", "postgresql").args(["-X", "-d", url, "-c", command]));
    assert!(psql.exited(SERVER_LIMIT).await.success(), "{command}:\n{}", psql.lines().join("\n"));
}
