//! `lockctl run` in containers and sandboxes, which lack some of what Linux offers.

#[path = "support/choices.rs"]
mod choices;

use choices::with_choices;
use harness::{Child, PATIENCE, Postgres, Server, c_program};

/// The options of `prctl` that `run` needs, by number and by name.
const OPTIONS: [(&str, &str); 2] = [("36", "PR_SET_CHILD_SUBREAPER"), ("1", "PR_SET_PDEATHSIG")];
const PID_NAMESPACE: [&str; 4] = ["unshare", "--pid", "--fork", "--mount-proc"];

fn refuse() -> String {
    c_program(include_str!("support/refuse.c"))
}

/// Runs a command that exits with 3 under a lock, inside `wrapper`. Returns the exit code and the output.
async fn run_in(wrapper: &[&str]) -> (Option<i32>, String) {
    let redis = Server::start().await;
    let mut command = with_choices(wrapper[0]);
    command.args(&wrapper[1..]).arg(env!("CARGO_BIN_EXE_lockctl"));
    command.args(["run", "--key", "k", "--", "sh", "-c", "exit 3"]);
    let process = Child::spawn(command.env("LOCK_URL", redis.url()));
    (process.exited(PATIENCE).await.code(), process.lines().join("\n"))
}

#[tokio::test]
async fn names_an_option_that_the_system_refuses() {
    for ((option, name), expected) in OPTIONS.into_iter().zip([1, 70]) {
        let (code, output) = run_in(&[&refuse(), option]).await;
        assert!(code == Some(expected) && output.contains(name), "{code:?}: {output}");
    }
}

/// The process group has no number there.
#[tokio::test]
async fn runs_in_a_pid_namespace() {
    assert_eq!(run_in(&PID_NAMESPACE).await, (Some(3), String::new()));
}

/// In a PID namespace, the script can choose the id of the next process.
#[tokio::test]
async fn spares_the_heir_of_the_killers_id_in_a_pid_namespace() {
    let script = r#"
        folder=$(mktemp -d) && mkfifo "$folder/end"
        "$1" run --key k -- sh -c 'touch "$0/began"; cat "$0/end"' "$folder" & tool=$!
        until [ -e "$folder/began" ]; do sleep 0.05; done
        killer=$(pgrep -P $tool -f kill-orphans) && kill -9 $killer
        while [ -e /proc/$killer ]; do sleep 0.05; done
        echo $((killer - 1)) >/proc/sys/kernel/ns_last_pid
        sleep 600 & heir=$!
        : >"$folder/end"; wait $tool; rm -r "$folder"
        kill $heir; wait $heir 2>/dev/null
        echo "status $? $((heir - killer))""#;
    let (_, output) = run_in(&[&PID_NAMESPACE[..], &["sh", "-c", script, "sh"]].concat()).await;
    assert!(output.ends_with("status 143 0"), "{output}");
}

/// The first process adopts all orphans anyway, and its end kills all others.
#[tokio::test]
async fn runs_without_the_options_in_a_pid_namespace() {
    for (option, _) in OPTIONS {
        let outcome = run_in(&[&PID_NAMESPACE[..], &[&refuse(), option]].concat()).await;
        assert_eq!(outcome, (Some(3), String::new()));
    }
}

#[tokio::test]
async fn names_a_missing_proc_in_a_mount_namespace() {
    let hide = r#"mount -t tmpfs none /proc && exec "$@""#;
    let (code, output) = run_in(&["unshare", "--mount", "sh", "-c", hide, "sh"]).await;
    assert!(code == Some(1) && output.contains("`/proc`"), "{code:?}: {output}");
}

/// An image that is built from scratch has no `/etc/passwd`.
#[tokio::test]
async fn asks_for_a_user_without_passwd_in_a_mount_namespace() {
    let server = Postgres::start().await;
    let hide = r#"mount -t tmpfs none /etc && exec "$@""#;
    let mut command = with_choices("unshare");
    command.args(["--mount", "sh", "-c", hide, "sh", env!("CARGO_BIN_EXE_lockctl"), "list"]);

    let process = Child::spawn(command.env("LOCK_URL", format!("postgres://{}", server.addr())));

    process.line_matching("put a user into the URL", PATIENCE).await;
}
