//! A group coordinator over a log that commits nothing, as with too few replicas in sync.

use std::sync::atomic::AtomicBool;

use ottla_os::TokioEnv;
use ottla_protocol::messages::offset_commit_value::OffsetCommitValue;

use super::*;
use crate::group::tests::CONFIG;
use crate::group::{Groups, record};

/// It has one record of an earlier leader, an offset of the group "g".
#[derive(Default)]
struct StalledLog {
    appended: AtomicU64,
    is_epoch_over: AtomicBool,
}

impl Log for Arc<StalledLog> {
    fn epoch(&self) -> LeaderEpoch {
        LeaderEpoch(1)
    }

    fn leads_alone(&self) -> bool {
        false
    }

    fn range(&self) -> (Offset, Offset) {
        (Offset(0), Offset(1 + self.appended.load(Ordering::Relaxed) as i64))
    }

    fn high_watermark(&self) -> Option<Offset> {
        (!self.is_epoch_over.load(Ordering::Relaxed)).then_some(Offset(0))
    }

    fn append(&self, _: &Bytes, _: Option<VerificationGuard>) -> Result<Offset, WriteError> {
        self.appended.fetch_add(1, Ordering::Relaxed);
        Ok(self.range().1)
    }

    fn append_marker(&self, _: &TxnMarker) -> Result<Offset, WriteError> {
        unreachable!("there are no transactions here")
    }

    async fn committed(&self, end: Offset) -> Result<(), WriteError> {
        if end > Offset(0) { std::future::pending().await } else { Ok(()) }
    }

    async fn read(&self, _: Offset, _: u32) -> io::Result<Bytes> {
        let value = OffsetCommitValue { offset: 7, ..OffsetCommitValue::default() };
        let Record { key, value } = record::offset(&"g".into(), &"t".into(), 0, &value).unwrap();
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(NewRecord { key: Some(key), value, ..NewRecord::default() });
        Ok(batch.build())
    }
}

#[tokio::test]
async fn groups_are_loaded_and_read_while_nothing_can_be_committed() {
    let options = Options {
        topic: "offsets",
        machine: CONFIG,
        compression: BatchOptions::default().compression,
        commit_timeout: Duration::from_millis(1),
        load_bytes: 1000,
        memory_bytes_max: 1 << 20,
    };
    let (env, log) = (
        DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current())),
        Arc::new(StalledLog::default()),
    );
    let coordinator: Coordinator<Groups, _> = Coordinator::new(&env, options);
    let visible = || {
        coordinator.read(Some(0), |groups, high_watermark| {
            groups.visible_offsets("g", high_watermark).get("t", 0).map(|it| it.offset)
        })
    };
    let loading = coordinator.lead(0, log.clone());
    assert_eq!(visible(), Err(CoordinatorError::Loading));
    coordinator.load(loading, Arc::default).await;
    assert_eq!(visible(), Ok(Some(7)));

    let deletion = coordinator.decide(Some(0), |groups, ctx| groups.on_delete(&"g".into(), ctx));
    assert_eq!(deletion.await, Err(WriteError::TimedOut.into()));
    assert_eq!(visible(), Ok(Some(7)));
    log.is_epoch_over.store(true, Ordering::Relaxed);
    assert_eq!(visible(), Err(CoordinatorError::NotCoordinator));
}
