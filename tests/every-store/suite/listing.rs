//! The list of records. A custom store need not have one, so this is not among the portable tests.

use crate::{DAY, SOON, Store};

/// Lists the records below a prefix with wildcards in it, and neither forgotten records nor held locks.
pub async fn lists_records(store: &dyn Store) {
    let (locks, others) = (store.connect_extended().await, store.connect_extended().await);
    let wanted = ["done*_%:%2F", "done*_%:a/b", "done*_%:{tag}:x", "done*_%:é"];
    let unwanted = ["done-_%:a", "done*-%:a", "done*_-:a", "a}:done*_%:a", "done*_%:forgotten"];
    for key in wanted.into_iter().rev().chain(unwanted) {
        let guard = locks.lock(key).once(DAY).await.unwrap();
        guard.mark_done();
        guard.release().await.unwrap();
    }
    assert!(locks.forget("done*_%:forgotten").await.unwrap());
    let held = locks.lock("done*_%:held").once(DAY).await.unwrap();

    let listed = others.records("done*_%:").await.unwrap();

    assert_eq!(listed.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), wanted);
    for (key, left) in listed {
        assert!(left + SOON * 6 > DAY && left < DAY + DAY / 50, "{key}: {left:?}");
    }
    assert_eq!(others.records("done*_%:none").await.unwrap(), []);
    held.release().await.unwrap();
}
