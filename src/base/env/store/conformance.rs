//! The promises of `env/store` as one test, for the simulated store, S3 and a directory.

use bytes::Bytes;

use super::PutCondition::{Always, IfAbsent, IfVersion};
use super::StoreError::{NotFound, PreconditionFailed};
use super::{Store, StoreError};

/// Panics if an empty store without faults breaks a promise. `many` objects fill more than a page.
pub async fn check(store: &dyn Store, many: usize) -> Result<(), StoreError> {
    assert_eq!(store.get("a/b/c", None).await, Err(NotFound));
    assert!(names(store, "a").await?.is_empty());
    store.put("a/b/c", vec!["0123".into(), "456789".into()], Always).await?;
    assert_eq!(store.get("a/b/c", None).await?.0, "0123456789");
    assert_eq!(store.get("a/b/c", Some(2..6)).await?.0, "2345");
    assert_eq!(store.get("a/b/c", Some(8..12)).await?.0, "89");
    assert_eq!(store.get("a/b/c", Some(11..12)).await?.0, "");
    store.put("a/b/c", body("short"), Always).await?;
    assert_eq!(store.get("a/b/c", None).await?.0, "short");
    check_conditions(store).await?;
    store.put("ab/c", body("beside"), Always).await?;
    assert_eq!(names(store, "a").await?, ["b", "swapped"]);
    for _ in 0..2 {
        store.delete("a/b/c").await?;
        assert_eq!(store.get("a/b/c", Some(0..1)).await, Err(NotFound));
    }
    assert!(names(store, "a/b").await?.is_empty(), "a deleted object is not listed");
    let all: Vec<String> = (0..many).map(|number| format!("{number:05}")).collect();
    for name in &all {
        store.put(&format!("many/{name}"), body(name), Always).await?;
    }
    assert!(store.list("many", None).await?.next.is_some(), "a page is bounded");
    assert_eq!(names(store, "many").await?, all);
    Ok(())
}

async fn check_conditions(store: &dyn Store) -> Result<(), StoreError> {
    let key = "a/swapped";
    let mut version = store.put(key, body("first"), IfAbsent).await?;
    assert_eq!(store.put(key, body("second"), IfAbsent).await, Err(PreconditionFailed));
    assert_eq!(store.get(key, None).await?, ("first".into(), version.clone()));
    for round in 0..20 {
        let texts = [format!("one {round}"), format!("other {round}")];
        let swap = |text: &str| store.put(key, body(text), IfVersion(version.clone()));
        let (text, next) = match tokio::join!(swap(&texts[0]), swap(&texts[1])) {
            (Ok(next), Err(_)) => (&texts[0], next),
            (Err(_), Ok(next)) => (&texts[1], next),
            both => panic!("one of two writers wins: {both:?}"),
        };
        assert_eq!(swap("late").await, Err(PreconditionFailed));
        assert_eq!(store.get(key, None).await?, (text.clone().into(), next.clone()));
        version = next;
    }
    Ok(())
}

fn body(text: &str) -> Vec<Bytes> {
    vec![text.to_owned().into()]
}

async fn names(store: &dyn Store, folder: &str) -> Result<Vec<String>, StoreError> {
    let mut all = store.list(folder, None).await?;
    while let Some(next) = all.next {
        let page = store.list(folder, Some(next)).await?;
        all.names.extend(page.names);
        all.next = page.next;
    }
    all.names.sort();
    Ok(all.names)
}
