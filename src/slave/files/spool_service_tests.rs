use super::*;
use crate::sample::{Store, now};

const P: PartitionId = PartitionId(1);

fn bytes(count: usize) -> Bytes {
    vec![7; count].into()
}

#[actix_rt::test]
async fn a_file_that_the_store_refuses_outlives_the_process_and_moves_later() {
    let (folder, mut store) = (tempfile::tempdir().expect("a folder"), Store::new());
    let open = || Spool::open(folder.path(), SpoolLimits { waiting: 100, cached: 0 }).expect("it opens");
    let name: Arc<str> = "orders/1-1.parquet".into();
    store.is_away = true;
    open().before(&store).put_file(P, name.clone(), bytes(60)).await.expect("the disk takes it");
    let spool = open();
    assert!(spool.has_files_of(P) && !spool.has_files_of(PartitionId(0)));
    assert_eq!(spool.before(&store).file_part(P, name.clone(), 5..9).await, Ok(Some(bytes(4))));
    let refused = spool.before(&store).put_file(P, "orders/1-2.parquet".into(), bytes(60)).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("spool_bytes")));
    assert!(spool.move_some(&store).await.is_err() && spool.has_files_of(P));
    store.is_away = false;
    assert_eq!(spool.move_some(&store).await, Ok(1));
    assert_eq!((store.file(P, name).await, open().waiting_bytes()), (Ok(Some(bytes(60))), 0));
}

#[test]
fn a_waiting_file_that_is_removed_does_not_reach_the_store() {
    let (spool, mut store) = (Spool::in_memory(SpoolLimits { waiting: 100, cached: 0 }), Store::new());
    store.is_away = true;
    now(spool.before(&store).put_file(P, "orders/1-1.parquet".into(), bytes(9))).expect("the disk takes it");
    store.is_away = false;
    now(spool.before(&store).remove_files(P, vec!["orders/1-1.parquet".into()])).expect("it is there");
    assert_eq!((now(spool.move_some(&store)), now(store.files(P, "".into()))), (Ok(0), Ok(Vec::new())));
}

#[test]
fn the_key_files_used_last_are_read_without_the_store() {
    let (spool, mut store) = (Spool::in_memory(SpoolLimits { waiting: 0, cached: 100 }), Store::new());
    let names: [Arc<str>; 4] = ["t/1-1-0.latest", "t/1-2-0.latest", "t/1-3-0.latest", "t/1-4.parquet"].map(Arc::from);
    let read = |store: &Store, name: &Arc<str>| now(spool.before(store).file_part(P, name.clone(), 0..1)).is_ok();
    for name in &names {
        now(spool.before(&store).put_file(P, name.clone(), bytes(40))).expect("the store takes it");
        assert!(read(&store, &names[0]));
    }
    store.is_away = true;
    assert_eq!(names.each_ref().map(|name| read(&store, name)), [true, false, true, false]);
    now(spool.release(P));
    assert!(!names.iter().any(|name| read(&store, name)));
}
