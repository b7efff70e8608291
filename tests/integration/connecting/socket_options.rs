//! Kernels that lack options of TCP, as WSL 1 does. A preloaded library imitates them.

use std::env;

use harness::{Child, Etcd, Postgres, Server, c_library};

use crate::support::{PATIENCE, connect, take_turn};

const URLS: &str = "SOCKET_OPTIONS_TEST_URLS";

const LIBRARY: &str = "
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/syscall.h>
#include <unistd.h>

int setsockopt(int socket, int level, int name, const void *value, socklen_t length) {
    if (level == IPPROTO_TCP && name != TCP_NODELAY) {
        errno = ENOPROTOOPT;
        return -1;
    }
    return syscall(SYS_setsockopt, socket, level, name, value, length);
}
";

#[tokio::test]
async fn connects_without_user_timeout_and_keep_alive() {
    if let Ok(urls) = env::var(URLS) {
        // In the process with the library.
        for url in urls.lines() {
            take_turn(connect(url).await.lock("k")).await;
        }
        return;
    }
    let (postgres, etcd, redis) =
        tokio::join!(Postgres::start(), Etcd::start_alone(&[]), Server::start());
    let urls = [postgres.url(), etcd.url(), redis.url()].join("\n");
    let child = Child::this_test(&[(URLS, &urls), ("LD_PRELOAD", &c_library(LIBRARY))]);
    child.line_matching("test result: ok. 1 passed", PATIENCE).await;
}
