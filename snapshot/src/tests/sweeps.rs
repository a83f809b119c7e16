//! Sweeps of the log: which folders they look at.

use object_store::{ObjectStoreExt as _, memory::InMemory, path::Path};
use tako_types::Version;

use super::*;
use crate::writer_name;

#[tokio::test]
async fn a_sweep_skips_a_young_folder_but_not_one_that_is_named_by_the_future() {
    for (started_micros, deletes) in [(250, 0), (1 << 50, 1)] {
        let writer = writer_name(&NodeId::new("n1"), Version { micros: started_micros, origin: 1 });
        let objects = Arc::new(InMemory::new());
        let path = Path::from(format!("log/{writer}/flushes/000000000000-100"));
        objects.put(&path, "old".into()).await.expect("written");
        let store = Store::new(objects, Path::default(), false);
        let node = Snapshots::new(store.clone(), options(), Arc::<Moved>::default(), merge);
        node.await.expect("open").sweep_log(300, 200).own(&writer, &[]).await.expect("swept");
        assert_eq!(store.counts().deletes, deletes);
    }
}
