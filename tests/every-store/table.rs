//! The table in `docs/reference/which-one.md`: where stores differ in the suite.

use std::path::Path;
use std::{env, fs};

use every_store::Backend;
use every_store::backends::{Cluster, Etcd, Memory, Postgres, Redis, Redlock, Sentinel, ZooKeeper};

const BEGIN: &str =
    "<!-- written by `UPDATE=1 cargo test -p every-store --features all table` -->\n";
const END: &str = "<!-- end -->";
const NO_SERVER: &str = "there is no server, and other processes do not see the locks";

/// The row of a store, if it differs from the others.
fn row<B: Backend>() -> Option<String> {
    let cases = crate::cases::standard::<B>();
    for (name, _) in B::EXCEPTIONS {
        let mut all = cases.side_by_side.iter().chain(&cases.last);
        assert!(all.any(|case| case.name == *name), "the exception {name} is not a case");
    }
    let mut differences: Vec<_> = B::EXCEPTIONS.iter().map(|(_, instead)| *instead).collect();
    differences.dedup();
    differences.extend((!B::HAS_SERVERS).then_some(NO_SERVER));
    let refusal = format!("refuses `{}`", B::REFUSED.join("`, `"));
    differences.extend((!B::REFUSED.is_empty()).then_some(&*refusal));
    (!differences.is_empty())
        .then(|| format!("| `{}://` | {} |\n", B::SCHEME, differences.join("; ")))
}

fn table() -> String {
    let rows = [
        row::<Memory>(),
        row::<Redis>(),
        row::<Sentinel>(),
        row::<Cluster>(),
        row::<Redlock>(),
        row::<Postgres>(),
        row::<Etcd>(),
        row::<ZooKeeper>(),
    ];
    format!(
        "| store | difference |\n| --- | --- |\n{}",
        rows.into_iter().flatten().collect::<String>()
    )
}

#[test]
fn is_up_to_date_in_the_documentation() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/which-one.md");
    let text = fs::read_to_string(&page).unwrap();
    let (before, rest) = text.split_once(BEGIN).unwrap();
    let (written, after) = rest.split_once(END).unwrap();
    if env::var_os("UPDATE").is_some() {
        fs::write(&page, [before, BEGIN, &table(), END, after].concat()).unwrap();
    } else {
        assert_eq!(
            written,
            table(),
            "run `UPDATE=1 cargo test -p every-store --features all table`"
        );
    }
}
