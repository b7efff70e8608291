//! The table in `docs/which-one.md`: what every store does, and the exceptions.

use std::path::Path;
use std::{env, fs};

use stores::backends::{Cluster, Etcd, Memory, Postgres, Redis, Redlock, Sentinel, ZooKeeper};
use stores::{BEHAVIOUR, Backend};

const BEGIN: &str = "<!-- written by `UPDATE=1 cargo test -p stores table` -->\n";
const END: &str = "<!-- end -->";

/// The column of a store.
fn column<B: Backend>() -> (&'static str, &'static [(&'static str, &'static str)]) {
    (B::SCHEME, B::EXCEPTIONS)
}

fn table() -> String {
    let columns = [
        column::<Memory>(),
        column::<Redis>(),
        column::<Sentinel>(),
        column::<Cluster>(),
        column::<Redlock>(),
        column::<Postgres>(),
        column::<Etcd>(),
        column::<ZooKeeper>(),
    ];
    let row = |cells: Vec<String>| format!("| {} |\n", cells.join(" | "));
    let head = columns.iter().map(|(scheme, _)| format!("`{scheme}://`"));
    let mut text = row([String::new()].into_iter().chain(head).collect());
    text += &row(vec!["---".to_owned(); columns.len() + 1]);
    for (test, what) in BEHAVIOUR {
        let cells = columns.iter().map(|(_, exceptions)| {
            let exception = exceptions.iter().find(|(name, _)| name == test);
            exception.map_or("yes", |(_, instead)| instead).to_owned()
        });
        text += &row([(*what).to_owned()].into_iter().chain(cells).collect());
    }
    text
}

#[test]
fn is_up_to_date_in_the_documentation() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/which-one.md");
    let text = fs::read_to_string(&page).unwrap();
    let (before, rest) = text.split_once(BEGIN).unwrap();
    let (written, after) = rest.split_once(END).unwrap();
    if env::var_os("UPDATE").is_some() {
        fs::write(&page, [before, BEGIN, &table(), END, after].concat()).unwrap();
    } else {
        assert_eq!(written, table(), "run `UPDATE=1 cargo test -p stores table`");
    }
}
