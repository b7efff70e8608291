//! The commands of the guide, in a shell.

use std::env;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::{Child, Server};

const PAGE: &str = include_str!("../../docs/operations.md");

/// Replaces tokens, numbers and gaps, which differ each time.
fn pattern(line: &str) -> String {
    let is_number =
        |word: &str| word.bytes().any(|byte| byte.is_ascii_digit()) && !word.starts_with("order:");
    let words = line.split_whitespace().map(|word| if is_number(word) { "#" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn commands_print_what_the_guide_shows() {
    let redis = Server::start().await;
    let (_, block) = PAGE.split_once("```console\n").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    let (commands, output): (Vec<_>, Vec<_>) =
        block.lines().partition(|line| line.starts_with("$ "));
    let script = commands.iter().map(|line| &line[2..]).collect::<Vec<_>>().join("\n");
    let tools = Path::new(env!("CARGO_BIN_EXE_lockctl")).parent().unwrap();
    let path = format!("{}:{}", tools.display(), env::var("PATH").unwrap());

    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("{script}\nkill $!\nwait")]).env("PATH", path);
    let shell = Child::spawn(shell.env("LOCK_URL", redis.url()));
    shell.exited(Duration::from_secs(30)).await;

    // Only newer servers know the process.
    let printed = shell.lines().into_iter().filter(|line| !line.starts_with("process "));
    let printed: Vec<_> = printed.map(|line| pattern(&line)).collect();
    assert_eq!(printed, output.iter().map(|line| pattern(line)).collect::<Vec<_>>());
}
